//! Redirects as client.
//!
//! During setup, the same record starts over at the other gateway, so the connection is never seen
//! to be down. An established SA is replaced as in a reauthentication: make before break.

use super::{BadRedirect, RedirectPlace};
use crate::{
    crypto::KeyPair,
    policy::Connection,
    record::{
        AnyPhase, InitSent, Opening, Path, Phase, Record, RedirectStage, RedirectState,
        RedirectSupport, RedirectTrail, RequestKind,
    },
    sa::{
        Env, Failure, IkeEvent, Question,
        auth::PendingAuth,
        context::{EstablishedContext, StepContext, find_notify, notify},
        init::nonce,
        init_client::{MAX_OTHERS, make_request},
        next_address::readdress,
        runtime::SaRuntime,
    },
    wire::{Delete, ExchangeType, GatewayIdentity, NotifyType, Payload},
};
use evergate_model::UnixMillis;
use std::{net::IpAddr, time::Duration};

evergate_catalog::limits! {
    /// Redirects followed in five minutes. RFC 5685 §7; beyond that a setup fails, and an
    /// established SA stays.
    const MAX_REDIRECTS: usize = 5;
}
const LOOP_PERIOD: Duration = Duration::from_secs(300);

/// The local and remote addresses with which to reach a gateway, in the order to try them.
type AddressPairs = Vec<(IpAddr, IpAddr)>;

impl RedirectState {
    /// The state of an SA that we initiate.
    pub(in crate::sa) fn of_client(config: &Connection) -> Self {
        match config.accepts_redirects() {
            true => RedirectSupport::Announced.into(),
            false => Self::default(),
        }
    }

    /// The notify for our first message.
    pub(in crate::sa) fn announcement(&self) -> Option<Payload> {
        match (self.support, &self.trail) {
            (RedirectSupport::None, _) => None,
            (RedirectSupport::Redirected, Some(trail)) => {
                let from = GatewayIdentity::Address(trail.from);
                Some(notify(NotifyType::REDIRECTED_FROM, from.emit(&[])))
            }
            _ => Some(notify(NotifyType::REDIRECT_SUPPORTED, Vec::new())),
        }
    }

    /// The times of the redirects that count towards the limit.
    fn recent(&self, now: UnixMillis) -> impl Iterator<Item = UnixMillis> {
        let times = self.trail.iter().flat_map(|trail| &trail.times).copied();
        times.filter(move |at| now < *at + LOOP_PERIOD)
    }

    /// Whether an acknowledged redirect is waiting to be followed.
    pub(in crate::sa) fn is_due(&self, runtime: &SaRuntime) -> bool {
        self.received().is_some() && !runtime.retirement.locating
    }

    fn received(&self) -> Option<&GatewayIdentity> {
        match self.stage.as_deref()? {
            RedirectStage::Received(to) => Some(to),
            _ => None,
        }
    }
}

impl<P> Record<P> {
    /// The peer's address if it is a configured one, or else its address before any redirect.
    pub(in crate::sa) fn configured_remote(&self, config: &Connection) -> IpAddr {
        let remote = self.path.remote.ip();
        match &self.redirect.trail {
            Some(trail) if config.remote_hosts().all(|host| host != remote) => trail.origin,
            _ => remote,
        }
    }

    /// Counts a redirect from the present gateway towards the limit.
    fn extend_trail(&mut self, config: &Connection, now: UnixMillis) {
        self.redirect.trail = Some(Box::new(RedirectTrail {
            origin: self.configured_remote(config),
            from: self.path.remote.ip(),
            times: self.redirect.recent(now).chain([now]).collect(),
        }));
    }
}

impl Record {
    /// Whether this is the first exchange with another gateway, while the old SA still works.
    pub(in crate::sa) fn is_trying_other_gateway(&self) -> bool {
        self.succeeds.is_some()
            && self.redirect.support == RedirectSupport::Redirected
            && matches!(self.phase, Phase::InitSent(_))
    }

    /// Addresses our first message to the gateway that a redirect names.
    fn redirect_to(&mut self, pairs: &[(IpAddr, IpAddr)], config: &Connection, env: &mut Env<'_>) {
        let (Phase::InitSent(init), [first, others @ ..]) = (&mut self.phase, pairs) else {
            return;
        };
        self.redirect.support = RedirectSupport::Redirected;
        init.others.retain(|pair| !pairs.contains(pair));
        init.others.splice(..0, others.iter().copied());
        init.others.truncate(MAX_OTHERS);
        // A new nonce prevents a replay of the redirect.
        init.nonce = nonce(env.rng);
        init.cookie = None;
        init.restarts = 0;
        (self.path.nat_local, self.path.nat_remote) = (config.encap, false);
        readdress(&mut self.path, *first, config, env.rng);
        make_request(self, config, env.rng);
    }
}

impl<P: AnyPhase> StepContext<'_, '_, P> {
    /// Checks the data of a redirect, which must end in `nonce`, and returns its gateway.
    fn check_redirect(&self, data: &[u8], nonce: &[u8]) -> Result<GatewayIdentity, BadRedirect> {
        let is_client = self.record.phase.established().is_none_or(|e| e.initiated);
        if !is_client || self.record.redirect.support == RedirectSupport::None {
            return Err(BadRedirect::Unasked);
        }
        let (to, echoed) = GatewayIdentity::parse(data).ok_or(BadRedirect::Malformed)?;
        if echoed != nonce {
            return Err(BadRedirect::Nonce);
        }
        if matches!(to, GatewayIdentity::Address(address) if !self.is_elsewhere(address)) {
            return Err(BadRedirect::Circular);
        }
        if self.record.redirect.recent(self.env.now).count() >= MAX_REDIRECTS {
            return Err(BadRedirect::Loop);
        }
        Ok(to)
    }

    /// Whether the address is that of neither end.
    fn is_elsewhere(&self, address: IpAddr) -> bool {
        let Path { local, remote, .. } = self.record.path;
        address != local.ip() && address != remote.ip() && !self.env.addresses.contains(&address)
    }

    /// Returns the address pair for a gateway if our current address can reach it. Otherwise asks
    /// the caller.
    fn locate(&mut self, to: &GatewayIdentity) -> Option<AddressPairs> {
        let local = self.record.path.local.ip();
        if let GatewayIdentity::Address(remote) = to
            && remote.is_ipv4() == local.is_ipv4()
        {
            return Some(vec![(local, *remote)]);
        }
        self.ask(Question::Locate {
            connection: self.record.connection.clone(),
            gateway: to.clone(),
        });
        None
    }

    /// Keeps the addresses that a redirect could have named directly, if there are any.
    fn usable(&self, mut pairs: AddressPairs) -> Result<AddressPairs, BadRedirect> {
        pairs.retain(|&(_, remote)| {
            GatewayIdentity::from_address(remote).is_some() && self.is_elsewhere(remote)
        });
        match pairs.is_empty() {
            true => Err(BadRedirect::Unreachable),
            false => Ok(pairs),
        }
    }
}

impl StepContext<'_, '_> {
    /// Handles a redirect in response to our first message (RFC 5685 §3). Anyone could have sent an
    /// invalid one, so we keep waiting then.
    pub(in crate::sa) fn redirected_in_init(&mut self, data: &[u8]) {
        let Phase::InitSent(init) = &self.record.phase else {
            return;
        };
        match self.check_redirect(data, &init.nonce) {
            Ok(_) if self.runtime.setup.pending_auth.is_some() => {} // we have a response already
            Ok(to) => self.follow_in_setup(to),
            Err(why @ BadRedirect::Loop) => self.give_up(why.into()),
            Err(why) => self.ignore(why.into()),
        }
    }

    /// Handles a redirect in the last IKE_AUTH response, once the responder is verified (RFC
    /// 5685 §6). Returns whether that ends the exchange.
    pub(in crate::sa) fn redirected_in_auth(&mut self, payloads: &[Payload]) -> bool {
        let Some(redirect) = find_notify(payloads, NotifyType::REDIRECT) else {
            return false;
        };
        match self.check_redirect(&redirect.data, &[]) {
            Ok(to) => self.follow_in_setup(to),
            Err(why @ BadRedirect::Unasked) => {
                self.ignore(why.into());
                return false;
            }
            Err(why) => {
                self.leave_responder();
                self.give_up(why.into());
            }
        }
        true
    }

    fn follow_in_setup(&mut self, to: GatewayIdentity) {
        if let Some(pairs) = self.locate(&to) {
            return self.start_over(to, pairs);
        }
        // Our request stays pending, so a successor is sent the redirect again.
        self.restart_retransmit_timer();
        self.suspend(PendingAuth::Locating(to));
    }

    /// Starts the setup over at another gateway.
    pub(in crate::sa) fn start_over(&mut self, to: GatewayIdentity, pairs: AddressPairs) {
        let place = match self.record.phase {
            Phase::InitSent(_) => RedirectPlace::Init,
            _ => RedirectPlace::Auth,
        };
        self.leave_responder();
        let Some(config) = self.env.policy.connection(&self.record.connection) else {
            return self.give_up(Failure::Unconfigured(self.record.connection.clone()));
        };
        let mut pairs = match self.usable(pairs) {
            Ok(pairs) => pairs,
            Err(why) => return self.give_up(why.into()),
        };
        if place == RedirectPlace::Init {
            // If the other gateway is dead, this one may serve us after all.
            pairs.push((self.record.path.local.ip(), self.record.path.remote.ip()));
        }
        self.record.extend_trail(config, self.env.now);
        self.record.redirect_to(&pairs, config, self.env);
        self.report(IkeEvent::RedirectFollowed { to, place });
        self.send_first_message();
    }

    /// Deletes the IKE SA that a responder has after IKE_AUTH, and returns to the first phase. The
    /// Delete is sent once: the responder also expires the SA.
    fn leave_responder(&mut self) {
        let Phase::AuthSent(sent) = &self.record.phase else {
            return;
        };
        let key = KeyPair::generate(sent.negotiated.suite.group, self.env.rng);
        let init = InitSent::new(
            &sent.child.name,
            sent.initial_contact,
            Opening::KeyExchange(key),
            self.env.rng,
        );
        self.complete(self.record.outbound.last_id());
        let delete = [Payload::Delete(Delete::Ike)];
        self.request(ExchangeType::INFORMATIONAL, &delete, RequestKind::DeleteIke);
        self.runtime.requests.forget();
        self.record.remote_spi = 0;
        self.record.phase = Phase::InitSent(Box::new(init));
    }
}

impl EstablishedContext<'_, '_> {
    /// Handles a redirect in an INFORMATIONAL request (RFC 5685 §5). It is committed with our
    /// response, because the gateway will not send it again.
    pub(in crate::sa) fn note_redirect(&mut self, payloads: &[Payload]) {
        let Some(redirect) = find_notify(payloads, NotifyType::REDIRECT) else {
            return;
        };
        let e = &self.record.phase;
        let busy = e.successor.or(e.replaced_by).is_some() || self.record.redirect.stage.is_some();
        match self.check_redirect(&redirect.data, &[]) {
            Ok(_) if busy => self.fail(BadRedirect::Busy.into()),
            Ok(to) => self.record.redirect.stage = Some(Box::new(RedirectStage::Received(to))),
            Err(why) => self.fail(why.into()),
        }
    }

    /// Follows the acknowledged redirect.
    pub(in crate::sa) fn follow_redirect(&mut self) {
        let to = self.record.redirect.received().cloned();
        match to.and_then(|to| self.locate(&to)) {
            Some(pairs) => self.located(pairs),
            None => self.runtime.retirement.locating = true,
        }
    }

    /// Starts the IKE SA at the other gateway, now that its addresses are known.
    pub(in crate::sa) fn located(&mut self, pairs: AddressPairs) {
        self.runtime.retirement.locating = false;
        let Some(to) = self.record.redirect.received().cloned() else {
            return;
        };
        let rekeys = self.record.outbound.tasks().any(RequestKind::is_ike_rekey);
        if rekeys || self.record.phase.successor.is_some() {
            return; // the agenda comes back to it
        }
        self.commit();
        self.record.redirect.stage = None;
        if let Err(failure) = self.start_elsewhere(pairs) {
            return self.fail(failure);
        }
        self.record.redirect.stage = Some(Box::new(RedirectStage::Following));
        let place = RedirectPlace::Established;
        self.report(IkeEvent::RedirectFollowed { to, place });
    }

    fn start_elsewhere(&mut self, pairs: AddressPairs) -> Result<(), Failure> {
        let name = &self.record.connection;
        let config = self.env.policy.connection(name);
        let config = config.ok_or_else(|| Failure::Unconfigured(name.clone()))?;
        // A failed attempt counts too, or a gateway could keep our resolver busy.
        self.record.extend_trail(config, self.env.now);
        let pairs = self.usable(pairs)?;
        self.start_successor(config, None)?;
        if let Some(successor) = self.created.last_mut() {
            successor.redirect_to(&pairs, config, self.env);
        }
        Ok(())
    }

    /// Keeps this SA, because the one at the other gateway did not come up.
    pub(in crate::sa) fn stay(&mut self) {
        self.record.redirect.stage = None;
        self.commit();
        self.fail(Failure::NotRedirected);
    }
}
