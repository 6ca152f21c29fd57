//! Completion of IKE_AUTH: establishes the IKE SA once both ends are authenticated.

use super::{pending::VerifiedRequest, randomised};
use crate::{
    identity::Identity,
    policy::{Childless, Connection, PoolClient},
    record::{AuthSent, Basis, ChildOffer, Established, Negotiated, Proof, Role},
    sa::{
        Assignment, Effect, Failure, IkeEvent, SaCommand,
        auth::pending::{AuthRedirect, AuthRequest},
        child::ChildRequest,
        configuration,
        context::{
            EstablishedContext, Refused, StepContext, at_most_one, find_error, find_notify, notify,
        },
        message_id_sync,
        request_window::window_size,
    },
    wire::{self, ExchangeType, NotifyType, Payload},
};
use evergate_model::UnixMillis;
use std::sync::Arc;

/// The remaining work once both ends are authenticated.
pub(in crate::sa) enum Authenticated<'e> {
    /// Respond to the peer's IKE_AUTH request.
    AsResponder {
        /// The selected connection.
        connection: &'e Connection,
        /// The request.
        verified: VerifiedRequest,
        /// Our authentication payloads.
        own: Vec<Payload>,
        /// The virtual addresses leased to the peer, if it requested any.
        leased: Option<Assignment>,
    },
    /// Process the response to our IKE_AUTH request.
    AsInitiator {
        /// The selected connection.
        connection: &'e Connection,
        /// The state of our request.
        asked: Box<AuthSent>,
        /// The peer's identity.
        remote_id: Identity,
        /// The response.
        payloads: Vec<Payload>,
    },
}

impl<'t, 'e> StepContext<'t, 'e> {
    /// Establishes the SA and completes IKE_AUTH.
    pub(in crate::sa) fn establish(
        self,
        authenticated: Authenticated<'e>,
    ) -> EstablishedContext<'t, 'e> {
        match authenticated {
            Authenticated::AsResponder {
                connection,
                verified: VerifiedRequest { request, peer },
                own,
                leased,
            } => {
                let identities = (peer.local_id, peer.remote_id);
                let negotiated = &request.ppk_keys.negotiated;
                let asked = request.first();
                let proof = &request.rounds.proof;
                let mut ctx =
                    self.into_established(connection, negotiated, identities, proof, asked);
                ctx.established().login.clone_from(&request.login);
                ctx.answer_auth(connection, &request, own, leased);
                ctx
            }
            Authenticated::AsInitiator {
                connection,
                asked,
                remote_id,
                payloads,
            } => {
                let identities = (asked.local_id, remote_id);
                let mut ctx = self.into_established(
                    connection,
                    &asked.negotiated,
                    identities,
                    &asked.rounds.proof,
                    &payloads,
                );
                let child = (asked.child, asked.childless);
                ctx.use_auth_response(connection, child, &asked.negotiated.nonce_r, &payloads);
                ctx
            }
        }
    }

    /// Completes what the peer has proved in its rounds, or before a resumption.
    fn final_proof(
        &self,
        connection: &Connection,
        negotiated: &Negotiated,
        identities: (&Identity, &Identity),
        of_rounds: &Proof,
    ) -> Proof {
        let mut proof = match &negotiated.resumes {
            Some(session) => Proof::clone(&session.proof),
            None => Proof {
                ppk: negotiated.ppk,
                ..of_rounds.clone()
            },
        };
        let local = self.record.path.local.ip();
        let remote = self.record.path.remote.ip();
        let counts = self.record.role == Role::Responder || connection.covers(local, remote);
        proof.ends = counts.then_some((local, remote));
        proof.suite = Some(negotiated.suite);
        proof.compact(identities);
        proof
    }

    /// Builds the established state from the keys, the local and remote identities, and the peer's
    /// payloads.
    fn into_established(
        mut self,
        connection: &Connection,
        negotiated: &Negotiated,
        (local_id, remote_id): (Identity, Identity),
        proof: &Proof,
        payloads: &[Payload],
    ) -> EstablishedContext<'t, 'e> {
        // Resuming a session does not reset its authentication time.
        let resumes = negotiated.resumes.as_ref();
        let resumed = resumes.map(|_| self.env.now);
        let authenticated = resumes.map_or(self.env.now, |session| session.authenticated);
        self.runtime.setup.authenticated_at = Some(self.record.path.remote.ip());
        let (rekey_at, expires_at) = self.ike_times(connection, authenticated);
        let initiated = self.record.role == Role::Initiator;
        let syncs = |kind| connection.message_id_sync && find_notify(payloads, kind).is_some();
        let identities = (&local_id, &remote_id);
        let proof = self.final_proof(connection, negotiated, identities, proof);
        let basis = Basis::of(&proof, self.env.now, self.env.tickets.calendar());
        let reauth_at = initiated.then(|| {
            let renew_at = basis.as_ref().and_then(|basis| basis.renew_at);
            let scheduled = self.time_to_authenticate(connection, authenticated);
            scheduled.into_iter().chain(renew_at).min()
        });
        let resumption = self
            .uses_tickets(connection, payloads)
            .then(|| self.resumable(connection, negotiated, identities, &proof));
        self.record.connection = connection.name.clone();
        // The window size was one until now (RFC 7296 §2.3), so earlier requests can no longer be
        // retransmitted.
        self.record.inbound.size = connection.window_size.max(1);
        self.record.inbound.answered.clear();
        self.report(IkeEvent::IkeEstablished {
            connection: connection.name.clone(),
            remote_id: remote_id.clone(),
        });
        let qcd = self.qcd_after_auth(payloads);
        self.into_phase(Box::new(Established {
            suite: negotiated.suite,
            keys: negotiated.keys.of_established(),
            local_id,
            remote_id,
            login: None,
            proof: Arc::new(proof),
            basis,
            initial_contact: false,
            authenticated,
            full_transcript: negotiated.full_transcript,
            initiated,
            reauth_at: reauth_at.flatten(),
            successor: None,
            rekey_at,
            expires_at,
            deadline: None,
            child_due: None,
            owed_deletes: Vec::new(),
            peer_vips: Vec::new(),
            has_dhcp_lease: false,
            our_vips: Vec::new(),
            our_dns: None,
            message_id_sync: syncs(NotifyType::IKEV2_MESSAGE_ID_SYNC_SUPPORTED),
            replay_counter_sync: syncs(NotifyType::IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED),
            sync_request: None,
            sync_answer: None,
            mobike: None,
            qcd,
            children: Vec::new(),
            follow_ups: Vec::new(),
            collision: None,
            replaced_by: None,
            rekeys_paid_at: UnixMillis::default(),
            resumed,
            resumption,
        }))
    }
}

impl<'e> EstablishedContext<'_, 'e> {
    /// Responds to the IKE_AUTH request that established the SA.
    fn answer_auth(
        &mut self,
        connection: &'e Connection,
        request: &AuthRequest,
        own: Vec<Payload>,
        leased: Option<Assignment>,
    ) {
        let payloads = request.first();
        let est = self.established();
        est.initial_contact = request.is_initial_contact();
        let mut answer = Vec::new();
        // After EAP the peer has our identity already.
        if !own.is_empty() && request.rounds.login.is_none() {
            answer.push(Payload::IdR(request.spelling_of(&est.local_id).to_wire()));
        }
        answer.extend(own);
        answer.extend(self.own_token());
        if request.ppk_keys.used {
            answer.push(notify(NotifyType::PPK_IDENTITY, Vec::new()));
        }
        if let Some(AuthRedirect::Afterwards(to)) = &request.redirect {
            self.runtime
                .commands
                .enqueue(SaCommand::Redirect(to.clone()));
        }
        if let Some(AuthRedirect::InResponse(to)) = &request.redirect {
            answer.push(self.turn_away(to.clone()));
            return self.respond(ExchangeType::IKE_AUTH, request.id, &answer);
        }
        // A failed Child SA does not close the IKE SA (RFC 7296 §1.2, §2.21.2).
        let granted = self
            .grant_addresses(connection, payloads, leased)
            .and_then(|reply| {
                answer.extend(reply);
                self.first_child(connection, request)
            });
        match granted {
            Ok(child) => answer.extend(child),
            Err(refused) => {
                self.fail(refused.failure);
                self.expect_child();
                answer.push(Payload::Notify(refused.notify));
            }
        }
        answer.extend(self.accept_mobike(connection, payloads));
        self.note_window_size(payloads);
        answer.extend(window_size(connection));
        let est = self.established();
        answer.extend(message_id_sync::announce(
            est.message_id_sync,
            est.replay_counter_sync,
        ));
        answer.extend(self.answer_ticket_request(payloads));
        self.respond(ExchangeType::IKE_AUTH, request.id, &answer);
        self.follow_authenticated(connection, request.local, request.remote);
    }

    /// Applies the IKE_AUTH response: assigns virtual addresses and completes the Child SA, or
    /// requests it now if childless (RFC 6023).
    fn use_auth_response(
        &mut self,
        config: &Connection,
        (child, childless): (ChildOffer, bool),
        nonce_r: &[u8],
        payloads: &[Payload],
    ) {
        self.mobike_accepted(config, payloads);
        self.note_window_size(payloads);
        self.note_authentication_lifetime(payloads);
        self.commit();
        // A peer that was not asked must not give this host addresses, nor choose its DNS servers.
        if !config.vips.is_empty()
            && let Ok(Some(cp)) = at_most_one!(payloads, Cp)
        {
            let addresses = configuration::assigned(cp);
            if !addresses.is_empty() {
                self.established().our_vips = addresses.clone();
                self.established().our_dns = configuration::dns(cp).map(Box::new);
                self.effects.push(Effect::AssignAddresses { addresses });
            }
        }
        self.note_first_ticket(payloads);
        let error = find_error(payloads);
        if childless || error.is_some_and(|e| self.gives_up_aggfrag(&child, e.kind)) {
            if self.record.succeeds.is_some() {
                return; // all Child SAs that it takes over are asked for
            }
            // Request it in this step, so that it is committed with the IKE SA.
            self.runtime
                .commands
                .enqueue(SaCommand::CreateChild(child.name));
            return;
        }
        let spi_in = child.spi_in;
        let name = child.name.clone();
        if let Err(failure) = self.complete_child(child, payloads, nonce_r, true) {
            let refused = matches!(failure, Failure::PeerRefused(_));
            self.cannot_take_over(&name);
            self.fail(failure);
            self.expect_child();
            if !refused {
                // The peer has created a Child SA that we cannot accept.
                self.delete_children(vec![spi_in]);
            }
        } else {
            self.check_trigger_flow(spi_in);
        }
    }

    /// Assigns the leased virtual addresses and builds the reply. Refuses the Child SA if the peer
    /// needs an address and has none.
    fn grant_addresses(
        &mut self,
        connection: &Connection,
        payloads: &[Payload],
        leased: Option<Assignment>,
    ) -> Result<Option<Payload>, Refused> {
        let request = configuration::request_in(payloads);
        let asked = request.is_some_and(configuration::wants_address);
        let needs_none = connection.pools.is_empty() || is_childless(payloads);
        let missing = match leased {
            Some(Assignment { addresses, dhcp }) => {
                self.established().has_dhcp_lease = dhcp.is_some();
                let dns = dhcp.unwrap_or_default();
                let routes = self.routes();
                let client = PoolClient::of(self.env.policy, &self.record);
                let reply = client
                    .zip(request)
                    .filter(|_| !addresses.is_empty())
                    .map(|(client, request)| {
                        configuration::reply(&client, request, &addresses, &dns, routes.as_deref())
                    })
                    .map(Payload::Cp);
                if let Some(why) = client.and_then(|c| configuration::displacement(&c, &addresses))
                {
                    self.fail(why);
                }
                self.established().peer_vips = addresses;
                return Ok(reply);
            }
            None if asked => NotifyType::INTERNAL_ADDRESS_FAILURE,
            None if needs_none => return Ok(None),
            None => NotifyType::FAILED_CP_REQUIRED,
        };
        let remote_id = self.established().remote_id.clone();
        Err(Refused::new(missing, Failure::NoAddress(remote_id)))
    }

    /// Creates the Child SA requested in IKE_AUTH, if any (RFC 6023 §3).
    fn first_child(
        &mut self,
        connection: &'e Connection,
        request: &AuthRequest,
    ) -> Result<Vec<Payload>, Refused> {
        let payloads = request.first();
        let negotiated = &request.ppk_keys.negotiated;
        match (is_childless(payloads), connection.childless) {
            (true, Childless::Never) => Err(Refused::syntax("no SA payload")),
            (true, _) => Ok(Vec::new()),
            (false, Childless::Force) => {
                let failure = Failure::Invalid("the peer asks for a Child SA in IKE_AUTH");
                Err(Refused::new(NotifyType::NO_ADDITIONAL_SAS, failure))
            }
            (false, _) => {
                let request = ChildRequest {
                    payloads,
                    nonce_i: &negotiated.nonce_i,
                    nonce_r: &negotiated.nonce_r,
                    in_auth: true,
                    replaces: None,
                };
                self.accept_child(&request, connection.children.iter())
            }
        }
    }
}

impl<P> StepContext<'_, '_, P> {
    /// The rekey and expiry times of an IKE SA created now, given its authentication time.
    pub(in crate::sa) fn ike_times(
        &mut self,
        c: &Connection,
        authenticated: UnixMillis,
    ) -> (Option<UnixMillis>, Option<UnixMillis>) {
        let now = self.env.now;
        let rekeyed = !c.rekey_time.is_zero();
        let rekey_at = rekeyed.then(|| now + randomised(c.rekey_time, c.rand_time, self.env.rng));
        let unrekeyed = rekeyed.then(|| now + c.rekey_time + c.over_time);
        // A rekey does not make the authentication last longer (RFC 4478 §2).
        let stale = (!c.reauth_time.is_zero()).then(|| authenticated + c.reauth_time + c.over_time);
        let expires_at = unrekeyed.into_iter().chain(stale).min();
        (rekey_at, expires_at)
    }
}

/// Whether an IKE_AUTH request has no Child SA payloads (RFC 6023 §5).
fn is_childless(payloads: &[Payload]) -> bool {
    let of_child = |p: &Payload| {
        matches!(
            p,
            Payload::Sa(_) | Payload::TsI(_) | Payload::TsR(_) | Payload::LabeledTs(_)
        )
    };
    !payloads.iter().any(of_child)
}
