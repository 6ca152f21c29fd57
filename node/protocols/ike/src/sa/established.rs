//! Steps of an established IKE SA.

use super::{
    Effect, Failure, Input, SaCommand, Step,
    context::{EstablishedContext, StepContext},
};
use crate::record::{CloseReason, Deadline};
use evergate_model::SaId;
use std::time::Duration;

evergate_catalog::limits! {
    /// Time between NAT keepalives. The default of RFC 3948 §4.
    const KEEPALIVE: Duration = Duration::from_secs(20);
}

impl EstablishedContext<'_, '_> {
    /// Handles an input.
    pub(super) fn step(mut self, input: Input<'_>) -> Step {
        // The deadlines and the postponed deletions must find the Child SAs here.
        if let Input::Replacement(new) = &input {
            self.replacement_found(new.as_deref());
        }
        self.enforce_deadlines();
        if self.is_closed() {
            return self.finish();
        }
        self.commit_postponed();
        self.limit_authentication();
        self.probe_after_takeover();
        match input {
            Input::Datagram { bytes, ends } => {
                self.transport = ends.transport;
                self.datagram(bytes, ends.local, ends.remote);
            }
            Input::Timeout => self.timeout(),
            Input::Exists(sa, exists) => self.exists(sa, exists),
            Input::Located(pairs) => self.located(pairs),
            Input::Command(command) => self.command(command),
            Input::Roam(ways) => self.roam(ways),
            Input::EspFrom(remote, transport) => self.esp_from(remote, transport),
            Input::Connected { local, remote } => self.connected(local, remote),
            Input::Replacement(_) => {}
            // Stale answers: an SA only waits for these during setup.
            Input::NotUnique(_)
            | Input::TicketSpent
            | Input::Addresses(_)
            | Input::Verified(_)
            | Input::Placed(_)
            | Input::Recognized(_)
            | Input::Revalidated(_)
            | Input::Signed(_)
            | Input::Eap(_)
            | Input::Exchanged(_) => {}
        }
        self.conclude()
    }

    /// Starts any due exchanges and finishes the step.
    pub(super) fn conclude(mut self) -> Step {
        self.continue_contest();
        self.end_if_childless();
        self.promote_standbys();
        self.limit_replaced_children();
        self.start_next_exchange();
        self.finish()
    }

    /// Handles expired timers.
    fn timeout(&mut self) {
        let now = self.env.now;
        self.runtime.reassembly.expire(now);
        self.retransmit();
        if self.is_closed() {
            return;
        }
        self.retransmit_sync();
        self.follow_esp();
        self.look_at_unconfirmed();
        self.send_keepalive_if_due();
    }

    pub(super) fn send_keepalive_if_due(&mut self) {
        if self.is_keepalive_due() {
            let path = self.record.path;
            self.effects.push(Effect::Keepalive {
                local: path.local,
                remote: path.remote,
            });
        }
    }

    /// Handles a command.
    fn command(&mut self, command: SaCommand) {
        // This may wait behind a request that a vanished peer never answers.
        if command == SaCommand::Reauthenticate {
            self.end_resumption();
        }
        let soon = Deadline::after_delete(self.env.now, CloseReason::DeletedByUs);
        match command {
            SaCommand::Delete => self.end_ike(soon),
            SaCommand::End(deadline) => self.end_ike(deadline),
            SaCommand::DeleteChild(spi) => self.command(SaCommand::EndChild(spi, soon)),
            SaCommand::Retire => self.retire(),
            SaCommand::InvalidSpiHint => self.invalid_spi_hint(),
            SaCommand::VolumeLimit(what) => self.volume_limit_reached(what),
            SaCommand::SyncReplayCounters(edges) => self.want_replay_sync(edges),
            SaCommand::CheckUniqueness(by) => self.start_contest(Some(by)),
            SaCommand::ProveAlive => self.start_contest(None),
            SaCommand::ConfirmChild => {
                (self.runtime.probe_due, self.runtime.confirms_child) = (true, true)
            }
            SaCommand::NotUnique => {}
            // After a rekey, a command follows those that were queued before it.
            command => match self.record.phase.replaced_by {
                Some(by) => self.forward_command(by, command),
                None => self.queue_command(command),
            },
        }
    }

    /// Takes a command that a replaced IKE SA would pass on.
    fn queue_command(&mut self, command: SaCommand) {
        match command {
            SaCommand::CompleteChild(name) => self.ask_for_all_pairs(&name),
            SaCommand::EndChild(spi, deadline) => self.end_child(spi, deadline),
            SaCommand::CreateChildFor(name, flow) => {
                if self.note_flow(&name, flow) {
                    self.runtime.commands.enqueue(SaCommand::CreateChild(name));
                }
            }
            command => {
                if !self.runtime.commands.enqueue(command) {
                    self.fail(Failure::Command("too many commands are queued for this SA"));
                }
            }
        }
    }
}

impl<P> StepContext<'_, '_, P> {
    /// Passes the queued commands, in their order, to the IKE SA that takes the place of this one.
    pub(super) fn forward_commands(&mut self, to: SaId) {
        for command in std::mem::take(&mut self.runtime.commands.waiting) {
            let command = self.runtime.with_flow(command);
            self.forward_command(to, command);
        }
        for command in self.runtime.coverage.hand_over() {
            self.forward_command(to, command);
        }
    }

    pub(super) fn forward_command(&mut self, sa: SaId, command: SaCommand) {
        if command != SaCommand::RekeyIke {
            self.effects.push(Effect::SendCommand { sa, command });
        }
    }

    /// Whether a keepalive is due. If so, schedules the next.
    pub(super) fn is_keepalive_due(&mut self) -> bool {
        let now = self.env.now;
        if self.runtime.pacing.keepalive_at.is_none_or(|at| at > now) {
            return false;
        }
        let is_wanted = self.record.path.wants_keepalives();
        self.runtime.pacing.keepalive_at = is_wanted.then(|| now + KEEPALIVE);
        is_wanted
    }
}
