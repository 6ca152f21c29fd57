//! Performs the effects of committed changes.

use super::{
    Worker,
    slot::{QueuedInput, SaSlot},
};
use crate::{
    admission::counters::IkeDrop, children, events::SaEvent, lifetimes::terminations,
    service::GatewayService, takeover::replay_windows,
};
use evergate_catalog::log;
use evergate_dataplane::PlaneError;
use evergate_ike::{
    record::{Phase, Record},
    sa::{Effect, Failure, IkeEvent, SaCommand},
    wire::Header,
};
use evergate_model::{Endpoints, SaId, UnixMillis};
use evergate_state::State;
use evergate_tasks::Task;
use std::{
    collections::HashSet,
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// Delay of the response to a Delete if we have just sent on that Child SA. ESP and IKE take
/// different paths inside the peer, and on our response the peer drops packets still queued for the
/// SA: the last ones before its successor took over. The delay is far below a peer's retransmission
/// timeout (RFC 7296 §2.1).
const DELETE_RESPONSE_DELAY: Duration = Duration::from_millis(200);

/// Whether another IKE SA also has this virtual address, from any peer.
fn has_another(state: &State, id: SaId, address: IpAddr) -> bool {
    state.sas_with(address).any(|record| record.id != id)
}

/// Returns the time when the data plane last received an authentic packet of this SA's peer.
pub(super) fn last_inbound(service: &GatewayService, record: &Record) -> Option<UnixMillis> {
    let children = record.children().iter();
    let times = children.filter_map(|c| service.parts.plane.last_packets(c.spi_in)?.inbound);
    times
        .max()
        .and_then(|at| service.parts.local.clock.time_of(at))
}

/// Whether packets sent on a Child SA may still be in flight.
fn is_settling(service: &GatewayService, spi_in: u32) -> bool {
    let sent = service
        .parts
        .plane
        .stats(spi_in)
        .and_then(|s| s.last_outbound);
    let ago = sent.and_then(|at| SystemTime::now().duration_since(at).ok());
    ago.is_some_and(|ago| ago < DELETE_RESPONSE_DELAY)
}

/// Whether a response is still valid. A response is invalid after Message ID synchronisation
/// (RFC 6311 §5.1), which makes the peer restart its request.
pub(super) fn still_answers(service: &GatewayService, id: SaId, response: &[u8]) -> bool {
    let Ok(header) = Header::parse(response) else {
        return false;
    };
    service.parts.log.read(|state| {
        let record = state.sa(id);
        let known = record.and_then(|r| r.inbound.response(header.message_id));
        known.is_some_and(|all| all.iter().any(|one| one[..] == *response))
    })
}

/// The drop reason to count, if the event reports that a message was not processed.
fn drop_reason(event: &IkeEvent) -> Option<IkeDrop> {
    match event {
        IkeEvent::Ignored { what }
        | IkeEvent::Failed { what }
        | IkeEvent::NextAddress { why: what, .. }
            if matches!(what, Failure::BadRedirect(_)) =>
        {
            Some(IkeDrop::BadRedirect)
        }
        IkeEvent::Failed {
            what: Failure::Ticket(why),
        } => Some((*why).into()),
        IkeEvent::Ignored { .. } => Some(IkeDrop::Ignored),
        _ => None,
    }
}

impl Worker {
    /// Carries out effects, in their order.
    pub(super) fn perform(&mut self, id: SaId, effects: Vec<Effect>) {
        let slot = self.slots.get_mut(&id);
        let next_phase = slot.and_then(|slot| slot.trace.performing(&effects));
        let mut settling = false;
        let mut commands = Vec::new();
        for effect in effects {
            match effect {
                Effect::RemoveChild { spi_in, .. } => {
                    settling |= is_settling(&self.service, spi_in);
                    self.effect(id, effect);
                }
                Effect::Send { datagram, ends }
                    if settling && Header::parse(&datagram).is_ok_and(|h| h.is_response) =>
                {
                    let service = Arc::clone(&self.service);
                    Task::contained("sa-effect").spawn(async move {
                        tokio::time::sleep(DELETE_RESPONSE_DELAY).await;
                        if still_answers(&service, id, &datagram) {
                            service.send_message(ends, &datagram);
                        }
                    });
                }
                Effect::SendCommand { sa, command } => commands.push((sa, command)),
                other => self.effect(id, other),
            }
        }
        self.send_command(commands);
        if let Some(next) = next_phase
            && let Some(slot) = self.slots.get_mut(&id)
        {
            slot.trace.performed(next, slot.sa.record());
        }
    }

    /// Sends a message. Behind a load balancer, the kernel refuses to send until the peer has sent
    /// something. The SA must not mistake that for an unresponsive peer.
    fn send(&mut self, id: SaId, ends: Endpoints, datagram: &[u8]) {
        let service = &self.service;
        let is_sent = service.send_message(ends, datagram);
        if let Some(slot) = self.slots.get_mut(&id) {
            let is_forwarded = || service.parts.policy.load().is_forwarded(service.gateway);
            slot.sa.set_reachable(is_sent || !is_forwarded());
        }
    }

    fn effect(&mut self, id: SaId, effect: Effect) {
        match effect {
            Effect::Send { datagram, ends } => self.send(id, ends, &datagram),
            Effect::Keepalive { local, remote } => {
                if let Err(e) = self.service.keepalive(local, remote) {
                    log!(KeepaliveFailed, sa = %id, peer = %remote, "cannot send a keepalive: {e}");
                }
            }
            // The Child SA has reached its deadline during the commit.
            Effect::InstallChild {
                child,
                is_new: false,
                ..
            } if self.service.parts.plane.stats(child.spi_in).is_none() => {}
            Effect::InstallChild {
                ike,
                child,
                path,
                connection,
                ..
            } => {
                let done = children::install(&self.service, ike, &child, &path, &connection);
                self.log_plane_error(ike, "install", child.spi_in, done);
            }
            Effect::RemoveChild { spi_in, grace } => self.remove_child(id, spi_in, grace),
            Effect::MoveChildren { spis_in, path } => {
                for spi_in in spis_in {
                    let done = self
                        .service
                        .parts
                        .plane
                        .move_child(spi_in, children::outer(&path));
                    self.log_plane_error(id, "move", spi_in, done);
                }
            }
            Effect::SkipSequenceNumbers { .. } => {} // done before the commit
            Effect::RaiseReplayEdge(edge) => {
                Task::contained("replay-window").spawn(replay_windows::close_window(
                    Arc::clone(&self.service),
                    edge,
                ));
            }
            Effect::AssignAddresses { addresses } => self.assign(id, &addresses),
            Effect::ReleaseAddresses { addresses } => {
                for address in addresses {
                    // After reauthentication, another IKE SA has the address too.
                    if self
                        .service
                        .parts
                        .log
                        .read(|state| has_another(state, id, address))
                    {
                        continue;
                    }
                    if let Err(e) = self.service.parts.plane.release_address(address) {
                        log!(VirtualAddressFailed, sa = %id, %address, "cannot release a virtual address: {e}");
                    }
                }
            }
            Effect::Ask(question) => self.ask(id, question),
            Effect::SendCommand { sa, command } => self.send_command(vec![(sa, command)]),
            Effect::FindPaths => self.roam(id),
            Effect::Forget => self.forget(id),
            Effect::Report(event) => {
                let begun = match event {
                    IkeEvent::IkeEstablished { .. } => Some(id),
                    IkeEvent::IkeRekeyed { by } => Some(by),
                    _ => None,
                };
                self.publish(id, event);
                if let Some(id) = begun {
                    self.learn_paths(id);
                }
            }
        }
    }

    fn log_plane_error(
        &self,
        id: SaId,
        what: &'static str,
        spi_in: u32,
        done: Result<(), PlaneError>,
    ) {
        match done {
            // Already removed.
            Err(PlaneError::NoSuchChild(_)) if what == "remove" => {}
            Err(e) => {
                let spi_in = format_args!("{spi_in:08x}");
                log!(PlaneRefused, sa = %id, spi_in, what, "the data plane refused a Child SA: {e}");
            }
            Ok(()) => {}
        }
    }

    /// Stops the packets of an SA's Child SAs that have reached their deadline. That deadline is
    /// committed, so this need not wait for the commit that closes them, however slow it is.
    pub(super) fn stop_overdue(&mut self, id: SaId) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let now = self.service.parts.local.clock.now();
        slot.enforced_until = now;
        let overdue = slot.child_deadlines().filter(|(_, at)| *at <= now);
        for (spi_in, _) in overdue.collect::<Vec<_>>() {
            self.remove_child(id, spi_in, Duration::ZERO);
        }
    }

    fn remove_child(&self, id: SaId, spi_in: u32, grace: Duration) {
        let done = children::remove(&self.service, spi_in, grace);
        self.log_plane_error(id, "remove", spi_in, done);
    }

    /// Drops an SA permanently.
    pub(super) fn forget(&mut self, id: SaId) {
        if self.service.parts.log.read(|state| state.sa(id).is_some()) {
            self.forgotten.push(id);
        }
        self.remove(id);
    }

    /// Publishes an IKE SA event.
    pub(super) fn publish(&self, id: SaId, what: IkeEvent) {
        let Some(slot) = self.slots.get(&id) else {
            return;
        };
        if let Some(reason) = drop_reason(&what) {
            self.service.parts.admission.drops.count(reason);
        }
        self.service.parts.admission.redirects.note(&what);
        self.note_outcome(slot, &what);
        let event = SaEvent {
            epoch: self.service.epoch,
            record: slot.sa.shared_record(),
            ended: slot.ended.clone(),
            what,
        };
        self.service
            .parts
            .events
            .publish(event, slot.is_unauthenticated());
    }

    /// Reports a failure to the failure log, or a success that clears a peer's failures.
    fn note_outcome(&self, slot: &SaSlot, what: &IkeEvent) {
        let record = slot.sa.record();
        let failures = &self.service.parts.events.failures;
        match what {
            IkeEvent::Failed { what } => {
                let policy = self.service.parts.policy.load();
                let limit = &*self.service.parts.admission.unauth_log_limit;
                let limit = slot.is_unauthenticated().then_some(limit);
                failures.failed(what, &policy, record, limit);
            }
            IkeEvent::ChildEstablished { replaces, .. } => {
                if replaces.is_none() {
                    failures.logins.succeeded(record);
                }
                failures.succeeded(record.path.remote.ip());
                failures.connections.succeeded(&record.connection);
            }
            _ => {}
        }
    }

    /// Sends commands to other IKE SAs, in order.
    fn send_command(&mut self, commands: Vec<(SaId, SaCommand)>) {
        // The SAs of this worker get their commands at once, so that no later command overtakes
        // them.
        let (here, commands): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .partition(|(sa, _)| self.slots.contains_key(sa));
        for (sa, command) in here {
            self.feed(sa, QueuedInput::Command(command));
        }
        if commands.is_empty() {
            return;
        }
        let service = Arc::clone(&self.service);
        // A single task sends them all: separate tasks could overtake each other.
        Task::contained("sa-command").spawn(async move {
            for (sa, command) in commands {
                service.workers.command(sa, command).await;
            }
        });
    }

    fn assign(&self, id: SaId, addresses: &[IpAddr]) {
        for address in addresses {
            if let Err(e) = self.service.parts.plane.assign_address(*address) {
                log!(VirtualAddressFailed, sa = %id, %address, "cannot install a virtual address: {e}");
            }
        }
    }

    /// Installs an SA in the data plane after a takeover: our virtual addresses, then its Child SAs
    /// that are not `activated` already. Returns the number of those Child SAs. A Child SA whose
    /// deadline has passed meanwhile is not installed.
    pub(super) fn install_all(&self, record: &Record, activated: &HashSet<u32>) -> usize {
        if let Phase::Established(e) = &record.phase {
            self.assign(record.id, &e.our_vips);
        }
        record
            .offered_children()
            .for_each(|spi| self.service.parts.plane.announce_spi(spi));
        let path = record.children_path();
        let mut missing = 0;
        let now = self.service.parts.local.clock.now();
        for child in record.children() {
            if self
                .service
                .parts
                .log
                .read(|state| terminations::is_overdue(state, record, child, now))
            {
                self.remove_child(record.id, child.spi_in, Duration::ZERO);
            } else if !activated.contains(&child.spi_in) {
                let done =
                    children::install(&self.service, record.id, child, &path, &record.connection);
                self.log_plane_error(record.id, "install", child.spi_in, done);
                missing += 1;
            }
        }
        missing
    }
}
