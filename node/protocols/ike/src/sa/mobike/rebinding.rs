//! A NAT has given the peer another public address, which the peer cannot announce because it does
//! not know of it (RFC 7296 §2.23, RFC 4555 §3.8).
//!
//! Fresh, authentic ESP from there may also be an attacker's copy. Neither IKE nor ESP therefore
//! leaves the present path until the peer has echoed a COOKIE2 that went to the new address alone.
//! All else is sent to both addresses, so that a wrong address cannot end the SA (invariant 10).
//!
//! A peer without MOBIKE echoes no COOKIE2. Its check is an empty request, which a third party
//! cannot answer either.

use super::super::{
    Failure, IkeEvent,
    context::{EstablishedContext, StepContext},
};
use crate::record::{MobikePurpose, MobikeRequest};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Time after which packets from the same refused source are reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A new source of ESP that has not passed its check. It is not committed: the data plane
/// repeats its report.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rebinding {
    remote: SocketAddr,
    /// Whether a check is pending that has gone nowhere else.
    is_check_valid: bool,
}

impl<P> StepContext<'_, '_, P> {
    /// The address that must get a copy of a request for the present path. If that request is the
    /// check, the response no longer proves anything.
    pub(in crate::sa) fn second_destination(&mut self) -> Option<SocketAddr> {
        let rebinding = self.runtime.roaming.as_mut()?.rebinding.as_mut()?;
        rebinding.is_check_valid = false;
        Some(rebinding.remote)
    }
}

impl EstablishedContext<'_, '_> {
    /// Has a new source of ESP checked. A pending request must be answered first.
    pub(super) fn begin_rebinding(&mut self, remote: SocketAddr) {
        let rebinding = &mut self.runtime.roaming().rebinding;
        if rebinding.is_none_or(|known| known.remote != remote) {
            *rebinding = Some(Rebinding {
                remote,
                is_check_valid: false,
            });
            self.retransmit_now();
        }
    }

    /// Reports a new source that `remote_addrs` does not allow.
    pub(super) fn refuse_rebinding(&mut self, remote: IpAddr) {
        let path = self.record.path;
        // The counters of both directions go on, so only a probe shows the outage.
        self.runtime.observation_due |= !super::watches_nat(&self.record.phase, &path);
        let now = self.env.now;
        let reported = &mut self.runtime.roaming().refused_source;
        if reported.is_none_or(|(source, at)| source != remote || at + REPORT_INTERVAL <= now) {
            *reported = Some((remote, now));
            let local = path.local.ip();
            self.fail(Failure::UnacceptableAddresses { local, remote });
        }
    }

    /// Sends a MOBIKE request: the check of a new source of ESP to that source, and any other on
    /// the present path.
    pub(in crate::sa) fn ask_mobike(&mut self, purpose: MobikePurpose) {
        let roaming = self.runtime.roaming.as_mut();
        let checked =
            roaming.and_then(|r| r.rebinding.take_if(|_| purpose == MobikePurpose::Check));
        let Some(Rebinding { remote, .. }) = checked else {
            return self.ask_on_path(purpose);
        };
        let present = std::mem::replace(&mut self.record.path.remote, remote);
        self.ask_on_path(purpose);
        self.record.path.remote = present;
        self.runtime.roaming().rebinding = Some(Rebinding {
            remote,
            is_check_valid: true,
        });
    }

    /// Handles the source of an authentic response. Any other than the new one ends the rebinding.
    pub(in crate::sa) fn response_came_from(&mut self, source: SocketAddr) {
        if let Some(roaming) = &mut self.runtime.roaming {
            roaming.rebinding.take_if(|known| known.remote != source);
        }
    }

    /// Moves the SA if this request, which the peer has answered, was the check of the new source.
    pub(super) fn finish_rebinding(&mut self, asked: &MobikeRequest) {
        let has_passed =
            |known: &mut Rebinding| known.is_check_valid && known.remote == asked.sent.1;
        let roaming = self.runtime.roaming.as_mut();
        if let Some(passed) = roaming.and_then(|r| r.rebinding.take_if(has_passed)) {
            self.record.path.remote = passed.remote;
            self.report(IkeEvent::PeerMoved { to: passed.remote });
        }
    }
}
