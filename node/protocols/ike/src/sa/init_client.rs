//! IKE_SA_INIT as initiator (RFC 7296 §1.2, §2.6, §2.7), and IKE_SESSION_RESUME in its place.

use super::{
    Effect, Env, Failure, Mismatch,
    auth::{PendingAuth, ppk, ppk_intermediate, transcript},
    context::{StepContext, find_error, find_notify, header, notify, only},
    init::{named_group, nonce, signature_hashes},
    nat,
    resumption::usable_ticket,
    tcp,
};
use crate::{
    crypto::{Group, IkeKeys, KeyPair, NoncesAndSpis},
    env::Entropy,
    policy::{Childless, Connection, EnableTcp, Fragmentation, Unique},
    proposal::{self, IkeProposal},
    record::{
        AuthParams, CloseReason, InboundWindow, InitSent, Intermediates, Negotiated, Opening,
        OutboundWindow, Path, PendingRequest, Phase, Record, RedirectState, RequestKind, Role,
    },
    wire::{self, ExchangeType, KeyExchange, Message, NotifyType, Payload},
};
use evergate_model::{GatewayId, TcpEnd, Transport};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// Longest cookie in bytes (RFC 7296 §2.6).
const MAX_COOKIE: usize = 64;

evergate_catalog::limits! {
    /// IKE_SA_INIT restarts for cookies and groups. Then the peer is considered broken.
    const MAX_RESTARTS: u8 = 4;

    /// Addresses of a peer that are tried besides the first. More than one peer has.
    pub(super) const MAX_OTHERS: usize = 15;
}

/// Initiates an IKE SA. Returns a record whose pending request must be committed and then sent.
/// `pairs` are the (local, remote) addresses to try, in order; `ike_port` is our port. `alone`
/// means that no member has an IKE SA with the peer, so INITIAL_CONTACT is sent.
///
/// # Errors
/// If the connection or child does not exist, or there is no address pair.
pub fn initiate(
    connection: &str,
    child: &str,
    pairs: &[(IpAddr, IpAddr)],
    ike_port: u16,
    gateway: GatewayId,
    alone: bool,
    env: &mut Env<'_>,
) -> Result<Record, Failure> {
    let config = env
        .policy
        .connection(connection)
        .ok_or_else(|| Failure::Unconfigured(connection.to_owned()))?;
    config
        .child(child)
        .ok_or(Failure::Command("the connection has no such child"))?;
    let Some((&(local, remote), others)) = pairs.split_first() else {
        return Err(Failure::Command(
            "no peer address is known, or no local address can reach it",
        ));
    };
    let transport = match config.enable_tcp {
        EnableTcp::Yes => Transport::Tcp(TcpEnd::Originator),
        EnableTcp::No | EnableTcp::Fallback => Transport::Udp,
    };
    let ends = match transport {
        Transport::Udp => (
            SocketAddr::new(local, ike_port),
            SocketAddr::new(remote, config.remote_port),
        ),
        Transport::Tcp(_) => tcp::ends(config, local, remote, env.rng),
    };
    let opening = match usable_ticket(config, env) {
        Some(ticket) => Opening::Ticket(ticket),
        None => key_exchange(config, env.rng)?,
    };
    let wanted = (child, alone);
    let way = (transport, ends);
    let mut record = opening_record(config, opening, wanted, way, others, gateway, env);
    record.set_keeps_ticket(record.resumes().is_some());
    Ok(record)
}

/// Creates an initiator record with IKE_SA_INIT as its pending request.
pub(super) fn first_record(
    config: &Connection,
    wanted: (&str, bool),
    way: (Transport, (SocketAddr, SocketAddr)),
    others: &[(IpAddr, IpAddr)],
    gateway: GatewayId,
    env: &mut Env<'_>,
) -> Result<Record, Failure> {
    let opening = key_exchange(config, env.rng)?;
    Ok(opening_record(
        config, opening, wanted, way, others, gateway, env,
    ))
}

/// Starts a key exchange with the connection's preferred group.
pub(super) fn key_exchange(config: &Connection, rng: &mut dyn Entropy) -> Result<Opening, Failure> {
    let group = config.proposals.iter().flat_map(|p| &p.groups).next();
    let group = *group.ok_or(Failure::Command(
        "the connection has no key exchange method",
    ))?;
    Ok(Opening::KeyExchange(KeyPair::generate(group, rng)))
}

/// Creates an initiator record with its first request pending.
pub(super) fn opening_record(
    config: &Connection,
    opening: Opening,
    (child, alone): (&str, bool),
    (transport, (local, remote)): (Transport, (SocketAddr, SocketAddr)),
    others: &[(IpAddr, IpAddr)],
    gateway: GatewayId,
    env: &mut Env<'_>,
) -> Record {
    let initial_contact = alone && config.unique != Unique::Never;
    let mut record = Record {
        id: env.spis.ike(env.rng),
        gateway,
        revision: 1,
        role: Role::Initiator,
        remote_spi: 0,
        connection: config.name.clone(),
        path: Path {
            transport,
            local,
            remote,
            nat_local: config.encap,
            nat_remote: false,
        },
        fragmentation: false,
        created: env.now,
        inbound: InboundWindow::default(),
        outbound: OutboundWindow::default(),
        succeeds: None,
        redirect: RedirectState::of_client(config),
        phase: Phase::InitSent(Box::new(InitSent {
            others: others.iter().copied().take(MAX_OTHERS).collect(),
            ..InitSent::new(child, initial_contact, opening, env.rng)
        })),
    };
    make_request(&mut record, config, env.rng);
    record
}

impl InitSent {
    /// The state of a first attempt, with no other addresses to try.
    pub(super) fn new(
        child: &str,
        initial_contact: bool,
        opening: Opening,
        rng: &mut dyn Entropy,
    ) -> Self {
        Self {
            child: child.to_owned(),
            others: Vec::new(),
            silent: Vec::new(),
            opening,
            keeps_ticket: false,
            nonce: nonce(rng),
            initial_contact,
            cookie: None,
            restarts: 0,
        }
    }
}

/// Whether the responder supports childless IKE_AUTH (RFC 6023 §3).
fn supports_childless(payloads: &[Payload]) -> bool {
    find_notify(payloads, NotifyType::CHILDLESS_IKEV2_SUPPORTED).is_some()
}

/// The address of a single-host prefix.
fn single(net: &IpNet) -> Option<IpAddr> {
    (net.prefix_len() == net.max_prefix_len() && !net.addr().is_unspecified()).then(|| net.addr())
}

impl Connection {
    /// The configured host addresses to initiate to.
    pub fn remote_hosts(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.remote_addrs.iter().filter_map(single)
    }
}

/// Rebuilds the pending first request from the phase.
pub(super) fn make_request(record: &mut Record, config: &Connection, rng: &mut dyn Entropy) {
    let Phase::InitSent(init) = &record.phase else {
        return;
    };
    let mut payloads = Vec::new();
    if let Some(cookie) = &init.cookie {
        // Must be the first (RFC 7296 §2.6).
        payloads.push(notify(NotifyType::COOKIE, cookie.clone()));
    }
    let nonce = Payload::Nonce(init.nonce.clone());
    payloads.extend(match &init.opening {
        Opening::KeyExchange(key) => offer(config, key, nonce),
        Opening::Ticket(ticket) => vec![
            nonce,
            notify(NotifyType::TICKET_OPAQUE, ticket.opaque.clone()),
        ],
    });
    let header = header(record, first_exchange(record), false, 0);
    payloads.extend(nat::notifies(
        &header,
        record.path.local,
        record.path.remote,
        config.encap,
        rng,
    ));
    if config.fragmentation != Fragmentation::No {
        payloads.push(notify(
            NotifyType::IKEV2_FRAGMENTATION_SUPPORTED,
            Vec::new(),
        ));
    }
    if record.resumes().is_none() {
        payloads.extend(authentication(config));
    }
    payloads.extend(record.redirect.announcement());
    let datagram = wire::emit(&header, &payloads);
    record.outbound = OutboundWindow {
        next: 1,
        pending: vec![PendingRequest {
            id: 0,
            datagrams: vec![datagram],
            task: RequestKind::Connect,
            deleted: Vec::new(),
        }],
        ..OutboundWindow::default()
    };
}

fn first_exchange(record: &Record) -> ExchangeType {
    match record.resumes() {
        Some(_) => ExchangeType::IKE_SESSION_RESUME,
        None => ExchangeType::IKE_SA_INIT,
    }
}

/// The payloads that negotiate algorithms and keys.
fn offer(config: &Connection, key: &KeyPair, nonce: Payload) -> Vec<Payload> {
    let mut payloads = vec![
        Payload::Sa(proposal::offer_ike(
            &config.proposals,
            &[],
            Some(key.group()),
        )),
        Payload::Ke(KeyExchange {
            group: key.group().id(),
            data: key.public().to_vec(),
        }),
        nonce,
    ];
    let additional = |p: &IkeProposal| p.additional.iter().any(|menu| !menu.is_empty());
    let early_ppk = ppk_intermediate::announcements(config);
    if config.proposals.iter().any(additional) || !early_ppk.is_empty() {
        payloads.push(notify(
            NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED,
            Vec::new(),
        ));
    }
    payloads.extend(early_ppk);
    payloads
}

/// The notifies that prepare a full authentication.
fn authentication(config: &Connection) -> impl Iterator<Item = Payload> {
    let notifies = [
        config.auth.has_signatures().then(signature_hashes),
        ppk::announcement(config),
        transcript::announcement(config),
    ];
    notifies.into_iter().flatten()
}

impl StepContext<'_, '_> {
    /// Handles the response to our IKE_SA_INIT. It is unauthenticated, so an invalid one is
    /// ignored: a valid one may follow.
    pub(super) fn init_response(
        &mut self,
        message: &Message<'_>,
        bytes: &[u8],
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        let h = message.header;
        let fits = h.exchange == first_exchange(&self.record)
            && h.is_response
            && h.message_id == 0
            && message.protected.is_none();
        if !fits
            || h.initiator_spi != self.record.id.0
            || self.transport != self.record.path.transport
            || remote.ip() != self.record.path.remote.ip()
            // The request from an earlier address of ours had other bytes, which AUTH covers.
            || local.ip() != self.record.path.local.ip()
        {
            return self.ignore(Failure::Invalid("not a response to our IKE_SA_INIT"));
        }
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            let gone = Failure::Unconfigured(self.record.connection.clone());
            return self.give_up(gone);
        };
        if self.return_to_ticket(config) {
            return;
        }
        if let Some(redirect) = find_notify(&message.payloads, NotifyType::REDIRECT) {
            return self.redirected_in_init(&redirect.data);
        }
        if let Some(PendingAuth::Locating(_)) = self.runtime.setup.pending_auth.as_deref() {
            return self.ignore(Failure::Invalid("a second response after a redirect"));
        }
        if let Some(cookie) = find_notify(&message.payloads, NotifyType::COOKIE) {
            if !(1..=MAX_COOKIE).contains(&cookie.data.len()) {
                return self.ignore(Failure::Invalid("invalid cookie length"));
            }
            return self.restart(config, Some(cookie.data.clone()), None);
        }
        if self.record.resumes().is_some()
            && let Some(refusal) = find_notify(&message.payloads, NotifyType::TICKET_NACK)
                .or(find_error(&message.payloads))
        {
            return self.give_up(Failure::PeerRefused(refusal.kind));
        }
        if let Some(error) = find_error(&message.payloads) {
            let ours = config
                .proposals
                .iter()
                .flat_map(|p| p.groups.iter().copied());
            return match (error.kind, named_group(&error.data, ours)) {
                (NotifyType::INVALID_KE_PAYLOAD, Some(group)) => {
                    self.restart(config, None, Some(group))
                }
                (kind, _) => self.give_up(Failure::PeerRefused(kind)),
            };
        }
        match self.negotiate(config, message, bytes, local, remote) {
            Ok((negotiated, intent)) => self.proceed_to_auth(config, negotiated, intent),
            Err(failure @ (Failure::NoDowngradePrevention | Failure::Ticket(_))) => {
                self.give_up(failure)
            }
            Err(failure) => self.ignore(failure),
        }
    }

    /// Restarts IKE_SA_INIT with a cookie or a different group.
    fn restart(&mut self, config: &Connection, cookie: Option<Vec<u8>>, group: Option<Group>) {
        let Phase::InitSent(init) = &mut self.record.phase else {
            return;
        };
        // A duplicated request gets two responses, and we have already acted on the first.
        let has_cookie = cookie.is_none() || cookie == init.cookie;
        let has_group = match (&init.opening, group) {
            (Opening::KeyExchange(key), Some(group)) => key.group() == group,
            _ => true,
        };
        if has_cookie && has_group {
            return self.ignore(Failure::Invalid(
                "the peer asks for a cookie or group that the request already has",
            ));
        }
        if init.restarts >= MAX_RESTARTS {
            return self.give_up(Failure::Invalid(
                "the peer keeps asking for a new IKE_SA_INIT request",
            ));
        }
        init.restarts += 1;
        if cookie.is_some() {
            init.cookie = cookie;
        }
        if let Some(group) = group {
            init.opening = Opening::KeyExchange(KeyPair::generate(group, self.env.rng));
        }
        make_request(&mut self.record, config, self.env.rng);
        self.send_first_message();
    }

    /// Commits and sends a rebuilt first message.
    pub(super) fn send_first_message(&mut self) {
        self.commit();
        self.restart_retransmit_timer();
        if let Some(pending) = self.record.outbound.get(0) {
            let datagrams = pending.datagrams.clone();
            self.send(&datagrams);
        }
    }

    /// Handles a setup failure: retries without the ticket or at the next address, if possible.
    pub(super) fn give_up(&mut self, failure: Failure) {
        let retried = self.fall_back_to_handshake(failure);
        let Err(failure) = retried.or_else(|failure| self.try_next_address(failure)) else {
            return;
        };
        self.fail(failure);
        self.close(CloseReason::SetupFailed);
        self.effects.push(Effect::Forget);
    }

    /// The first request, as sent.
    pub(super) fn first_request(&self) -> Vec<u8> {
        let pending = self.record.outbound.get(0);
        pending.map(|p| p.datagrams.concat()).unwrap_or_default()
    }

    /// Derives the keys from the response to our IKE_SA_INIT.
    fn negotiate_keys(
        &self,
        config: &Connection,
        key: &KeyPair,
        nonce_i: &[u8],
        message: &Message<'_>,
        bytes: &[u8],
    ) -> Result<Negotiated, Failure> {
        let payloads = &message.payloads;
        let answer = only!(payloads, Sa).map_err(Failure::Invalid)?;
        let ke = only!(payloads, Ke).map_err(Failure::Invalid)?;
        let nonce_r = only!(payloads, Nonce).map_err(Failure::Invalid)?;
        let suite = proposal::accepted_ike(&config.proposals, answer)
            .ok_or_else(|| Failure::NoIkeProposal(Mismatch::proposals(answer, &config.proposals)))?
            .suite;
        if message.header.responder_spi == 0
            || suite.group != key.group()
            || ke.group != suite.group.id()
        {
            return Err(Failure::Invalid(
                "SPI or group of the response do not match",
            ));
        }
        let intermediate = find_notify(payloads, NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED);
        if !suite.additional.is_empty() && intermediate.is_none() {
            return Err(Failure::Invalid(
                "additional key exchanges without IKE_INTERMEDIATE",
            ));
        }
        let shared = key.agree(&ke.data)?;
        let spi_i = self.record.id.0;
        let spi_r = message.header.responder_spi;
        let keys = IkeKeys::initial(
            suite,
            &shared,
            NoncesAndSpis {
                nonce_i,
                nonce_r,
                spi_i,
                spi_r,
            },
        );
        let init_request = self.first_request();
        let negotiated = Negotiated {
            suite,
            keys,
            nonce_i: nonce_i.to_vec(),
            nonce_r: nonce_r.clone(),
            full_transcript: transcript::is_agreed(&init_request, payloads),
            init_request,
            init_response: bytes.to_vec(),
            intermediates: Intermediates::planned_by(payloads),
            ppk: None,
            resumes: None,
        };
        if !transcript::suffices(config, negotiated.full_transcript) {
            return Err(Failure::NoDowngradePrevention);
        }
        Ok(negotiated)
    }

    fn negotiate(
        &mut self,
        config: &Connection,
        message: &Message<'_>,
        bytes: &[u8],
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Result<(Negotiated, AuthParams), Failure> {
        let payloads = &message.payloads;
        let Phase::InitSent(init) = &self.record.phase else {
            return Err(Failure::Invalid("not waiting for IKE_SA_INIT"));
        };
        let negotiated = match &init.opening {
            Opening::KeyExchange(key) => {
                self.negotiate_keys(config, key, &init.nonce, message, bytes)?
            }
            Opening::Ticket(ticket) => {
                self.negotiate_resumed(&init.nonce, &ticket.session, message, bytes)?
            }
        };
        let child = init.child.clone();
        let initial_contact = init.initial_contact;
        let childless = match config.childless {
            Childless::Allow | Childless::Never => false,
            Childless::Prefer => supports_childless(payloads),
            Childless::Force if supports_childless(payloads) => true,
            Childless::Force => return Err(Failure::NoChildless),
        };
        let (nat_local, nat_remote) = nat::detect(&message.header, payloads, local, remote);
        self.record.remote_spi = message.header.responder_spi;
        self.record.fragmentation = config.fragmentation != Fragmentation::No
            && find_notify(payloads, NotifyType::IKEV2_FRAGMENTATION_SUPPORTED).is_some();
        self.record.path.nat_local |= nat_local;
        self.record.path.nat_remote |= nat_remote;
        self.float_ports(config, payloads);
        let intent = AuthParams {
            child,
            initial_contact,
            childless,
        };
        Ok((negotiated, intent))
    }

    /// Moves to the NAT-T port if a NAT or MOBIKE calls for it.
    fn float_ports(&mut self, config: &Connection, payloads: &[Payload]) {
        // If the peer may support MOBIKE, switch to the NAT-T port even without a NAT (RFC 4555
        // §3.3).
        let may_move = config.mobike && nat::supported(payloads);
        if !self.record.path.transport.is_tcp() && (self.record.path.encapsulated() || may_move) {
            // From here on both ends use the NAT-T port (RFC 7296 §2.23).
            self.record.path.local.set_port(self.env.nat_port);
            if self.record.path.remote.port() == 500 {
                self.record.path.remote.set_port(4500);
            }
        }
    }
}
