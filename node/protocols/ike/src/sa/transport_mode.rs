//! Transport mode (RFC 7296 §1.3.1) and its NAT handling (§2.23.1).
//!
//! Transport mode is requested and accepted if it is configured and the Child SA is between the IKE
//! endpoints themselves. Otherwise the SA uses tunnel mode, as in swanctl. Each end sends selectors
//! with the addresses that it sees; the receiver substitutes its own view and keeps the originals
//! for checksum fixup.

use super::{
    Failure, Mismatch,
    authorization::hosts_of,
    context::{EstablishedContext, StepContext, find_notify, notify},
    diagnosis,
};
use crate::{
    policy::{self, ChildConfig},
    record::{ChildOffer, ChildRecord, ChildState, Path},
    wire::{NotifyType, Payload},
};
use evergate_model::{
    Mode, OriginalAddresses,
    selector::{TrafficSelector, narrow, renewed},
};
use std::net::IpAddr;

/// A Child SA's local and remote traffic selectors.
pub(super) type SelectorSets = (Vec<TrafficSelector>, Vec<TrafficSelector>);

/// The notify that requests or accepts transport mode.
pub(super) fn payload() -> Payload {
    notify(NotifyType::USE_TRANSPORT_MODE, Vec::new())
}

/// Whether the payloads contain USE_TRANSPORT_MODE.
fn has_transport_notify(payloads: &[Payload]) -> bool {
    find_notify(payloads, NotifyType::USE_TRANSPORT_MODE).is_some()
}

impl<P> StepContext<'_, '_, P> {
    /// Whether to request transport mode. A new Child SA follows the configuration; a rekey follows
    /// the old SA.
    pub(super) fn asks_for_transport(
        &self,
        config: &ChildConfig,
        old: Option<&ChildRecord>,
        (local, remote): (&[TrafficSelector], &[TrafficSelector]),
    ) -> bool {
        let wanted = match old {
            Some(old) => old.mode.is_transport(),
            None => config.mode == policy::ChildMode::Transport,
        };
        wanted && between_hosts(&self.record.path, local, remote)
    }
}

impl EstablishedContext<'_, '_> {
    /// The selectors to offer in a rekey: the old SA's, plus any added to the policy since (RFC
    /// 7296 §2.9.2). In transport mode, uses the new addresses if either host has moved.
    pub(super) fn offered_again(
        &mut self,
        config: &ChildConfig,
        old: &ChildRecord,
    ) -> SelectorSets {
        let path = self.record.path;
        if !old.mode.is_transport() {
            let remote = self.remote_templates(config, &hosts_of(&old.remote_ts));
            let remote = renewed(&old.remote_ts, &remote);
            let local = self.env.policy.local_ts(&self.record, config);
            let local = renewed(&old.local_ts, &local);
            let kept = (
                narrow(&old.local_ts, &local),
                narrow(&old.remote_ts, &remote),
            );
            let is_sibling = |c: &ChildRecord| {
                c.name == old.name
                    && c.state == ChildState::Live
                    && (&c.local_ts, &c.remote_ts) != (&old.local_ts, &old.remote_ts)
            };
            // Where each pair of networks has its own Child SA, none may take over another's.
            let is_one_of_many = self.record.children().iter().any(is_sibling);
            let keeps = is_one_of_many || self.is_routed(config);
            return match keeps && !kept.0.is_empty() && !kept.1.is_empty() {
                true => kept,
                false => (local, remote),
            };
        }
        if between_hosts(&path, &old.local_ts, &old.remote_ts) {
            return (old.local_ts.to_vec(), old.remote_ts.to_vec());
        }
        self.allowed_selectors(config)
    }

    /// The mode from the peer's response, and the selectors after address substitution.
    pub(super) fn agreed_mode(
        &self,
        offer: &ChildOffer,
        payloads: &[Payload],
        (ours, theirs): (&[TrafficSelector], &[TrafficSelector]),
    ) -> Result<(Mode, SelectorSets), Failure> {
        match (offer.transport, has_transport_notify(payloads)) {
            (_, false) => Ok((Mode::Tunnel, (ours.to_vec(), theirs.to_vec()))),
            (true, true) => substituted(&self.record.path, ours, theirs)
                .map(|(seen, sides)| (Mode::Transport(seen), sides))
                .ok_or_else(|| {
                    let offered = diagnosis::sides(&offer.local_ts, &offer.remote_ts);
                    Failure::NoSelectors(Mismatch::selectors((ours, theirs), offered))
                }),
            (false, true) => Err(Failure::Invalid(
                "the response selects transport mode, which was not asked for",
            )),
        }
    }

    /// Evaluates the peer's transport mode request against this configuration; `None` means tunnel
    /// mode.
    pub(super) fn grants_transport(
        &mut self,
        config: &ChildConfig,
        payloads: &[Payload],
        (ours, theirs): (&[TrafficSelector], &[TrafficSelector]),
    ) -> Option<(OriginalAddresses, SelectorSets)> {
        if config.mode != policy::ChildMode::Transport || !has_transport_notify(payloads) {
            return None;
        }
        let path = self.record.path;
        let (seen, (ours, theirs)) = substituted(&path, ours, theirs)?;
        let (local, remote) = self.allowed_selectors(config);
        let local = narrow(&ours, &local);
        let remote = narrow(&theirs, &remote);
        between_hosts(&path, &local, &remote).then_some((seen, (local, remote)))
    }
}

/// Substitutes our view of the addresses into the peer's transport mode selectors; `None` unless
/// they are host-to-host.
fn substituted(
    path: &Path,
    ours: &[TrafficSelector],
    theirs: &[TrafficSelector],
) -> Option<(OriginalAddresses, SelectorSets)> {
    let seen = OriginalAddresses {
        local: only_address(ours)?,
        remote: only_address(theirs)?,
    };
    // Substitute only behind a NAT. Without one, an address other than the IKE SA's belongs to
    // another host.
    let place = |all: &[TrafficSelector], nat: bool, address: IpAddr| {
        let mut all = all.to_vec();
        for ts in all.iter_mut().filter(|_| nat) {
            (ts.start, ts.end) = (address, address);
        }
        all
    };
    let ours = place(ours, path.nat_local, path.local.ip());
    let theirs = place(theirs, path.nat_remote, path.remote.ip());
    Some((seen, (ours, theirs)))
}

/// The single host address shared by all these selectors, if any.
fn only_address(all: &[TrafficSelector]) -> Option<IpAddr> {
    let address = all.first()?.start;
    let same = |ts: &TrafficSelector| ts.start == address && ts.end == address;
    all.iter().all(same).then_some(address)
}

/// Whether this is traffic between the two ends of the IKE SA.
fn between_hosts(path: &Path, local: &[TrafficSelector], remote: &[TrafficSelector]) -> bool {
    only_address(local) == Some(path.local.ip()) && only_address(remote) == Some(path.remote.ip())
}
