//! IKE_SA_INIT as responder (RFC 7296 §1.2, §2.6). When a cookie is required, no state is kept
//! until it is returned. IKE_SESSION_RESUME differs only in where the keys come from (RFC
//! 5723 §4.3.2).

use super::{
    Env, Failure, Mismatch,
    auth::{certificate_requests, methods, ppk, ppk_intermediate, transcript},
    context::{find_notify, header, notify, only},
    nat, redirect,
    resumption::accept_ticket,
};
use crate::{
    crypto::{Group, IkeKeys, IkeSuite, NoncesAndSpis, Prf},
    env::Entropy,
    policy::{Childless, Connection, Fragmentation, Policy},
    proposal::{self, Chosen},
    record::{
        AuthRounds, HalfOpen, InboundWindow, Intermediates, Negotiated, OutboundWindow, Path,
        Phase, Record, Role,
    },
    signature::Hash,
    wire::{
        self, ExchangeType, Header, KeyExchange, MAX_INIT, Message, NotifyType, ParseError, Payload,
    },
};
use evergate_model::{Endpoints, GatewayId, SaId, Secret, UnixMillis};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use subtle::ConstantTimeEq;

/// Length of our nonces: enough for every PRF (RFC 7296 §2.10).
pub(super) const NONCE_LEN: usize = 32;

/// The outcome of an IKE_SA_INIT request. `S` represents the half-open SA.
#[derive(Debug)]
pub enum InitAnswer<S = Box<Record>> {
    /// Send this and keep nothing: a cookie request or an error notify.
    Stateless {
        /// The message.
        datagram: Vec<u8>,
        /// The failure to report, if any; `None` for a cookie request.
        failure: Option<Failure>,
    },
    /// A half-open SA: replicate the record, then send the response, which is in its `inbound`.
    HalfOpen(S),
    /// Drop the request.
    Silent(Failure),
}

/// Cluster-wide secrets of stateless cookies (RFC 7296 §2.6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CookieSecrets {
    /// The secret for new cookies.
    pub current: Secret,
    /// The previous secret, still accepted.
    pub previous: Secret,
}

impl CookieSecrets {
    /// Computes the cookie for a request, including its creation time.
    pub(super) fn cookie(
        secret: &Secret,
        made: UnixMillis,
        remote: SocketAddr,
        spi_i: u64,
        nonce_i: &[u8],
    ) -> Vec<u8> {
        let ip = match remote.ip() {
            IpAddr::V4(v4) => v4.to_ipv6_mapped(),
            IpAddr::V6(v6) => v6,
        };
        // Fixed-length fields go first, so that the concatenation is unambiguous.
        let made = made.0.to_be_bytes();
        let code = Prf::HmacSha256.compute(
            secret.expose(),
            &[&made, &ip.octets(), &spi_i.to_be_bytes(), nonce_i],
        );
        [&made, code.expose()].concat()
    }

    /// The cookie's creation time, if it is valid for this request.
    pub(super) fn made(
        &self,
        cookie: &[u8],
        remote: SocketAddr,
        spi_i: u64,
        nonce_i: &[u8],
    ) -> Option<UnixMillis> {
        let made = UnixMillis(u64::from_be_bytes(*cookie.first_chunk()?));
        let is_ours = |secret: &&Secret| {
            let ours = Self::cookie(secret, made, remote, spi_i, nonce_i);
            ours.ct_eq(cookie).into()
        };
        let secrets = [&self.current, &self.previous];
        secrets.iter().any(is_ours).then_some(made)
    }
}

/// A parsed first request.
struct InitRequest<'a> {
    header: Header,
    payloads: &'a [Payload],
    offer: InitOffer<'a>,
    nonce_i: &'a [u8],
    ends: Endpoints,
}

/// The initiator's offered input to key derivation.
#[derive(Clone, Copy)]
enum InitOffer<'a> {
    KeyExchange(&'a [wire::Proposal], &'a KeyExchange),
    Ticket(&'a [u8]),
}

/// An offer that has passed the cheap checks.
enum ScreenedOffer<'m, 'p> {
    KeyExchange(&'p Connection, Chosen<IkeSuite>, &'m KeyExchange),
    Ticket(&'m [u8]),
}

/// The keys of a new SA, and the payloads from which the initiator derives them.
struct KeyAgreement<'p> {
    id: SaId,
    connection: &'p Connection,
    negotiated: Negotiated,
    payloads: Vec<Payload>,
}

/// Runs the cheap checks on an IKE_SA_INIT request. [`answer_init`] does the rest, starting with
/// the key exchange.
///
/// When `under_load`, requires a cookie (RFC 7296 §2.6), then a cheaper group if there is one
/// ([`proposal::cheaper_group`]). The cookie embeds the time `asked`, and a retransmitted request
/// must get the same cookie. If the request qualifies for a half-open SA, returns the time from its
/// cookie, or `asked` if it has none.
pub fn screen_init(
    bytes: &[u8],
    ends: Endpoints,
    under_load: bool,
    cookies: &CookieSecrets,
    policy: &Policy,
    asked: UnixMillis,
) -> InitAnswer<UnixMillis> {
    let considered = parse(bytes).and_then(|message| {
        let considered = consider(&message, ends, under_load, cookies, policy, asked);
        considered.map(|(request, ..)| {
            let returned = request.cookie_made(cookies);
            InitAnswer::HalfOpen(returned.unwrap_or(asked))
        })
    });
    considered.unwrap_or_else(|answer| answer)
}

/// Answers an IKE_SA_INIT request (RFC 7296 §1.2). `under_load` is as for [`screen_init`].
/// `patience` is how long the half-open SA waits for IKE_AUTH.
pub fn answer_init(
    bytes: &[u8],
    ends: Endpoints,
    gateway: GatewayId,
    under_load: bool,
    patience: Duration,
    cookies: &CookieSecrets,
    env: &mut Env<'_>,
) -> InitAnswer {
    let message = match parse(bytes) {
        Ok(message) => message,
        Err(answer) => return answer,
    };
    let (request, offer) = match consider(&message, ends, under_load, cookies, env.policy, env.now)
    {
        Ok(considered) => considered,
        Err(answer) => return answer,
    };
    let agreed = match offer {
        ScreenedOffer::KeyExchange(connection, chosen, ke) => {
            exchange_keys(&request, bytes, connection, &chosen, ke, env).map_err(InitAnswer::Silent)
        }
        ScreenedOffer::Ticket(ticket) => resume(&request, bytes, ticket, env)
            .map_err(|why| request.refuse(NotifyType::TICKET_NACK, Vec::new(), Some(why))),
    };
    match agreed {
        Ok(agreed) => InitAnswer::HalfOpen(Box::new(half_open(
            &request,
            agreed,
            gateway,
            env.now + patience,
            env,
        ))),
        Err(answer) => answer,
    }
}

fn parse<S>(bytes: &[u8]) -> Result<Message<'_>, InitAnswer<S>> {
    if bytes.len() > MAX_INIT {
        let failure = Failure::Invalid("an IKE_SA_INIT request that is too long");
        return Err(InitAnswer::Silent(failure));
    }
    Message::parse(bytes).map_err(|error| unparsable(bytes, error))
}

/// Selects the connection and suite if the request qualifies for a key exchange; otherwise returns
/// the rejection.
fn consider<'m, 'p, S>(
    message: &'m Message<'_>,
    ends: Endpoints,
    under_load: bool,
    cookies: &CookieSecrets,
    policy: &'p Policy,
    asked: UnixMillis,
) -> Result<(InitRequest<'m>, ScreenedOffer<'m, 'p>), InitAnswer<S>> {
    let request = read(message, ends).map_err(|what| InitAnswer::Silent(Failure::Invalid(what)))?;
    // TCP has already proved the address and allocated the state that a cookie would save (RFC
    // 9329 §6.3).
    let demand_cookie = under_load && !request.ends.transport.is_tcp();
    if demand_cookie && request.cookie_made(cookies).is_none() {
        let cookie = CookieSecrets::cookie(
            &cookies.current,
            asked,
            request.ends.remote,
            request.header.initiator_spi,
            request.nonce_i,
        );
        return Err(InitAnswer::Stateless {
            datagram: reply_to(request.header, &[notify(NotifyType::COOKIE, cookie)]),
            failure: None,
        });
    }
    let (offered, ke) = match request.offer {
        InitOffer::KeyExchange(offered, ke) => (offered, ke),
        InitOffer::Ticket(ticket) => return Ok((request, ScreenedOffer::Ticket(ticket))),
    };
    let (connection, chosen) = request.choose(policy, offered, ke).map_err(|failure| {
        request.refuse(NotifyType::NO_PROPOSAL_CHOSEN, Vec::new(), Some(failure))
    })?;
    let cheaper = match under_load {
        true => proposal::cheaper_group(
            &connection.proposals,
            offered,
            chosen.suite,
            request.supports_intermediate(),
        ),
        false => None,
    };
    let wanted = cheaper.unwrap_or(chosen.suite.group);
    if wanted.id() != ke.group {
        let wanted = wanted.id().to_be_bytes().to_vec();
        return Err(request.refuse(NotifyType::INVALID_KE_PAYLOAD, wanted, None));
    }
    Ok((request, ScreenedOffer::KeyExchange(connection, chosen, ke)))
}

/// Handles an unparsable first message. Only an unknown critical payload gets a response (RFC
/// 7296 §2.5).
fn unparsable<S>(bytes: &[u8], error: ParseError) -> InitAnswer<S> {
    match (Header::parse(bytes), &error) {
        (Ok(h), ParseError::UnknownCritical(kind))
            if h.from_initiator && !h.is_response && h.message_id == 0 =>
        {
            let answer = Header {
                from_initiator: false,
                is_response: true,
                ..h
            };
            let datagram = wire::emit(
                &answer,
                &[notify(
                    NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD,
                    vec![*kind],
                )],
            );
            InitAnswer::Stateless {
                datagram,
                failure: Some(error.into()),
            }
        }
        _ => InitAnswer::Silent(error.into()),
    }
}

fn read<'a>(message: &'a Message<'_>, ends: Endpoints) -> Result<InitRequest<'a>, &'static str> {
    let header = message.header;
    if !header.exchange.is_first() || header.is_response || !header.from_initiator {
        return Err("not an IKE_SA_INIT request");
    }
    if header.responder_spi != 0
        || header.initiator_spi == 0
        || header.message_id != 0
        || message.protected.is_some()
    {
        return Err("an IKE_SA_INIT request with invalid SPIs, Message ID or protection");
    }
    let payloads = &message.payloads[..];
    let offer = if header.exchange == ExchangeType::IKE_SA_INIT {
        InitOffer::KeyExchange(only!(payloads, Sa)?, only!(payloads, Ke)?)
    } else {
        let ticket = find_notify(payloads, NotifyType::TICKET_OPAQUE);
        InitOffer::Ticket(&ticket.ok_or("no ticket")?.data)
    };
    Ok(InitRequest {
        header,
        payloads,
        offer,
        nonce_i: only!(payloads, Nonce)?,
        ends,
    })
}

impl InitRequest<'_> {
    /// The creation time of the request's cookie, if valid.
    fn cookie_made(&self, cookies: &CookieSecrets) -> Option<UnixMillis> {
        let cookie = find_notify(self.payloads, NotifyType::COOKIE)?;
        let spi_i = self.header.initiator_spi;
        cookies.made(&cookie.data, self.ends.remote, spi_i, self.nonce_i)
    }

    /// Whether the peer can do IKE_INTERMEDIATE, without which there are no additional key
    /// exchanges (RFC 9370 §2.2.2).
    fn supports_intermediate(&self) -> bool {
        find_notify(self.payloads, NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED).is_some()
    }

    /// Selects the first matching connection and a suite. The connection is provisional until the
    /// peer authenticates.
    fn choose<'p>(
        &self,
        policy: &'p Policy,
        offered: &[wire::Proposal],
        ke: &KeyExchange,
    ) -> Result<(&'p Connection, Chosen<IkeSuite>), Failure> {
        let mut any = false;
        for connection in policy.distinct_candidates(self.ends.local, self.ends.remote) {
            any = true;
            let chosen = proposal::choose_ike(
                &connection.proposals,
                offered,
                ke.group,
                self.supports_intermediate(),
            );
            if let Some(chosen) = chosen {
                return Ok((connection, chosen));
            }
        }
        Err(if any {
            Failure::NoIkeProposal(Box::new(Mismatch::FirstOffer(offered.to_vec())))
        } else {
            Failure::NoConnection {
                local: self.ends.local.ip(),
                remote: self.ends.remote.ip(),
            }
        })
    }

    fn refuse<S>(
        &self,
        kind: NotifyType,
        data: Vec<u8>,
        failure: Option<Failure>,
    ) -> InitAnswer<S> {
        InitAnswer::Stateless {
            datagram: reply_to(self.header, &[notify(kind, data)]),
            failure,
        }
    }
}

/// Builds a response to a first message that creates no SA.
pub(super) fn reply_to(request: Header, payloads: &[Payload]) -> Vec<u8> {
    let header = Header {
        responder_spi: 0,
        from_initiator: false,
        is_response: true,
        minor_version: 0,
        higher_version: false,
        ..request
    };
    wire::emit(&header, payloads)
}

fn resume<'p>(
    request: &InitRequest<'_>,
    bytes: &[u8],
    ticket: &[u8],
    env: &mut Env<'p>,
) -> Result<KeyAgreement<'p>, Failure> {
    let (session, connection) = accept_ticket(ticket, request.payloads, request.ends, env)?;
    let id = env.spis.ike(env.rng);
    let nonce_r = nonce(env.rng);
    let exchanged = NoncesAndSpis {
        nonce_i: request.nonce_i,
        nonce_r: &nonce_r,
        spi_i: request.header.initiator_spi,
        spi_r: id.0,
    };
    Ok(KeyAgreement {
        id,
        connection,
        negotiated: session.negotiate(exchanged, bytes.to_vec(), Vec::new()),
        payloads: vec![Payload::Nonce(nonce_r)],
    })
}

fn exchange_keys<'p>(
    request: &InitRequest<'_>,
    bytes: &[u8],
    connection: &'p Connection,
    chosen: &Chosen<IkeSuite>,
    ke: &KeyExchange,
    env: &mut Env<'_>,
) -> Result<KeyAgreement<'p>, Failure> {
    let suite = chosen.suite;
    let (public, shared) = suite.group.answer(&ke.data, env.rng)?;
    let id = env.spis.ike(env.rng);
    let nonce_r = nonce(env.rng);
    let spi_i = request.header.initiator_spi;
    let nonce_i = request.nonce_i.to_vec();
    let exchanged = NoncesAndSpis {
        nonce_i: &nonce_i,
        nonce_r: &nonce_r,
        spi_i,
        spi_r: id.0,
    };
    let keys = IkeKeys::initial(suite, &shared, exchanged);

    let negotiated = Negotiated {
        suite,
        keys,
        nonce_i,
        nonce_r: nonce_r.clone(),
        init_request: bytes.to_vec(),
        init_response: Vec::new(),
        full_transcript: false,
        intermediates: Intermediates::default(),
        ppk: None,
        resumes: None,
    };
    let mut payloads = vec![
        Payload::Sa(vec![proposal::answer_ike(chosen, &[])]),
        Payload::Ke(KeyExchange {
            group: suite.group.id(),
            data: public,
        }),
        Payload::Nonce(nonce_r),
    ];
    if !suite.additional.is_empty() {
        payloads.push(notify(
            NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED,
            Vec::new(),
        ));
    }
    Ok(KeyAgreement {
        id,
        connection,
        negotiated,
        payloads,
    })
}

/// The half-open SA, with its response.
fn half_open(
    request: &InitRequest<'_>,
    agreed: KeyAgreement<'_>,
    gateway: GatewayId,
    expires_at: UnixMillis,
    env: &mut Env<'_>,
) -> Record {
    let connection = agreed.connection;
    let mut payloads = agreed.payloads;
    let mut record = Record {
        id: agreed.id,
        gateway,
        revision: 1,
        role: Role::Responder,
        remote_spi: request.header.initiator_spi,
        connection: connection.name.clone(),
        path: initial_path(request, connection, env.policy.is_forwarded(gateway)),
        fragmentation: connection.fragmentation != Fragmentation::No
            && find_notify(request.payloads, NotifyType::IKEV2_FRAGMENTATION_SUPPORTED).is_some(),
        created: env.now,
        inbound: InboundWindow::default(),
        outbound: OutboundWindow::default(),
        succeeds: None,
        redirect: redirect::gateway::support(request.payloads).into(),
        phase: Phase::HalfOpen(Box::new(HalfOpen {
            negotiated: agreed.negotiated,
            rounds: AuthRounds::default(),
            written: Default::default(),
            expires_at,
        })),
    };
    let header = header(&record, request.header.exchange, true, 0);
    payloads.extend(nat::notifies(
        &header,
        request.ends.local,
        request.ends.remote,
        connection.encap || env.policy.is_forwarded(gateway),
        env.rng,
    ));
    payloads.extend(capabilities(connection, record.fragmentation));
    if record.resumes().is_none() {
        prepare_authentication(&mut payloads, request, env.policy);
    }
    let response = wire::emit(&header, &payloads);
    if let Phase::HalfOpen(h) = &mut record.phase {
        h.negotiated.init_response = response.clone();
        h.negotiated.intermediates = Intermediates::planned_by(&payloads);
        h.negotiated.full_transcript |= transcript::is_agreed(&response, request.payloads);
    }
    record.inbound = InboundWindow::after_first(vec![response]);
    record
}

/// The path that a first message came by, with the result of NAT detection. A load balancer counts
/// as a NAT at both ends, even if it has changed nothing this time.
fn initial_path(request: &InitRequest<'_>, connection: &Connection, forwarded: bool) -> Path {
    let (nat_local, nat_remote) = nat::detect(
        &request.header,
        request.payloads,
        request.ends.local,
        request.ends.remote,
    );

    Path {
        transport: request.ends.transport,
        local: request.ends.local,
        remote: request.ends.remote,
        nat_local: nat_local || connection.encap || forwarded,
        nat_remote: nat_remote || forwarded,
    }
}

/// Notifies that announce support for childless IKE_AUTH (RFC 6023 §3) and fragmentation (RFC
/// 7383 §2.3).
fn capabilities(connection: &Connection, fragmentation: bool) -> impl Iterator<Item = Payload> {
    let childless =
        (connection.childless != Childless::Never).then_some(NotifyType::CHILDLESS_IKEV2_SUPPORTED);
    let fragmentation = fragmentation.then_some(NotifyType::IKEV2_FRAGMENTATION_SUPPORTED);
    let supported = childless.into_iter().chain(fragmentation);
    supported.map(|kind| notify(kind, Vec::new()))
}

/// Adds what the peer needs before it authenticates: our supported hashes (RFC 7427 §4), trusted
/// CAs (RFC 7296 §1.2, §3.7) and extensions. Covers all candidate connections, since none is
/// selected yet.
fn prepare_authentication(payloads: &mut Vec<Payload>, request: &InitRequest<'_>, policy: &Policy) {
    let distinct = policy.distinct_candidates(request.ends.local, request.ends.remote);
    let candidates = || distinct.clone();
    payloads.extend(certificate_requests(policy, candidates()));
    if candidates().any(Connection::has_rounds) {
        payloads.push(notify(NotifyType::MULTIPLE_AUTH_SUPPORTED, Vec::new()));
    }
    let announced = find_notify(request.payloads, NotifyType::SIGNATURE_HASH_ALGORITHMS);
    if announced.is_some() && candidates().any(|c| c.auth.has_signatures()) {
        payloads.push(signature_hashes());
    }
    let has_intermediate = request.supports_intermediate();
    let early = ppk_intermediate::agreement(request.payloads, candidates());
    let early = early.filter(|_| has_intermediate);
    let is_early = early.is_some();
    payloads.extend(early.or_else(|| ppk::agreement(request.payloads, candidates())));
    payloads.extend(candidates().find_map(transcript::announcement));
    let list = methods::in_init_response(candidates(), payloads, has_intermediate);
    payloads.extend(list);
    let supported = NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED;
    if (is_early || methods::is_deferred(payloads)) && find_notify(payloads, supported).is_none() {
        payloads.push(notify(supported, Vec::new()));
    }
}

/// Announces the signature hashes that we support.
pub(super) fn signature_hashes() -> Payload {
    notify(NotifyType::SIGNATURE_HASH_ALGORITHMS, Hash::announcement())
}

/// A fresh nonce.
pub(super) fn nonce(rng: &mut dyn Entropy) -> Vec<u8> {
    let mut nonce = vec![0; NONCE_LEN];
    rng.fill(&mut nonce);
    nonce
}

/// The group that an INVALID_KE_PAYLOAD names, if it is one of `ours`.
pub(super) fn named_group(data: &[u8], ours: impl IntoIterator<Item = Group>) -> Option<Group> {
    let id = u16::from_be_bytes(data.try_into().ok()?);
    ours.into_iter().find(|g| g.id() == id)
}
