//! Volume limits of an IKE SA, counted over all its Child SAs in both directions. An IKE SA that
//! reaches a limit is rekeyed, reauthenticated or deleted.

use super::{AT_ONCE, REPORTS, RequestedActions, VolumeAction, margin};
use crate::{children::counters::ChildCounters, service::GatewayService};
use evergate_ike::{
    policy::{Connection, IkeVolume},
    record::{Phase, Record},
    sa::SaCommand,
};
use evergate_model::SaId;
use evergate_state::{Command, IkeSaUsage, Usage};
use std::{
    collections::{HashMap, HashSet},
    time::Instant,
};

/// Tracks the usage of all IKE SAs of a gateway and enforces their limits.
#[derive(Default)]
pub(crate) struct IkeLimiter {
    requested: RequestedActions<SaId>,
    counts: IkeTallies,
    /// The limited IKE SAs that this round has visited.
    visited: Vec<LimitedIke>,
    /// The usage in this process of each Child SA of those IKE SAs that has recent traffic.
    carried: HashMap<u32, Usage>,
}

/// An IKE SA with a limit on the total volume of its Child SAs.
#[derive(Clone, Debug)]
struct LimitedIke {
    sa: SaId,
    /// Whether we initiated the IKE SA.
    initiated: bool,
    bytes: IkeVolume,
    packets: IkeVolume,
    /// The IKE SA's Child SAs, by our inbound SPIs.
    children: Vec<u32>,
    /// The usage reported so far.
    reported: IkeSaUsage,
    /// Whether reauthentication is in progress or was requested from the peer.
    is_ending: bool,
}

impl IkeLimiter {
    /// Reads the usage of an IKE SA. Returns whether it has a limit.
    pub(crate) fn visit(
        &mut self,
        service: &GatewayService,
        connection: &Connection,
        record: &Record,
        counters: &mut ChildCounters<'_>,
    ) -> bool {
        let Phase::Established(e) = &record.phase else {
            return false;
        };
        if e.replaced_by.is_some() || !is_limited(connection) {
            return false;
        }
        self.carried.extend(e.children.iter().filter_map(|child| {
            let traffic = counters.traffic_unless_idle(child.spi_in)?;
            let usage = Usage {
                bytes: traffic.bytes_in.saturating_add(traffic.bytes_out),
                packets: traffic.packets_in.saturating_add(traffic.packets_out),
            };
            Some((child.spi_in, usage))
        }));
        self.visited.push(LimitedIke {
            sa: record.id,
            initiated: e.initiated,
            bytes: connection.bytes,
            packets: connection.packets,
            children: e.children.iter().map(|c| c.spi_in).collect(),
            reported: service.parts.log.read(|state| state.ike_usage(record.id)),
            is_ending: e.reauthenticates(service.parts.local.clock.now()),
        });
        true
    }

    /// Reports the usage that this round has read, and acts on the limits that are reached.
    pub(crate) async fn finish(&mut self, service: &GatewayService) {
        let limited = std::mem::take(&mut self.visited);
        let usage = std::mem::take(&mut self.carried);
        let carried = |spi| usage.get(&spi).copied();
        for some in self.counts.count(&limited, carried).chunks(AT_ONCE) {
            let command = Command::ReportIkeUsage {
                gateway: service.gateway,
                epoch: service.epoch,
                usage: some.to_vec(),
            };
            if !service.report(command).await {
                return;
            }
        }
        let there: HashSet<SaId> = limited.iter().map(|l| l.sa).collect();
        self.requested.retain(|sa| there.contains(sa));
        let now = Instant::now();
        for ike in &limited {
            let late = self.requested.is_late(&ike.sa, now);
            let Some(due) = ike.due(self.counts.of(ike.sa), late) else {
                continue;
            };
            let command = match due {
                VolumeAction::Rekey => SaCommand::VolumeLimit(None),
                VolumeAction::Reauthenticate => SaCommand::Reauthenticate,
                VolumeAction::Delete => SaCommand::Delete,
            };
            if self.requested.is_new(ike.sa, due, now) {
                service.workers.command(ike.sa, command).await;
            }
        }
    }
}

/// Whether the IKE SAs of a connection have a volume limit.
pub(crate) fn is_limited(c: &Connection) -> bool {
    let limits = [c.bytes, c.packets];
    limits.iter().any(|v| v.rekey != 0 || v.reauth != 0)
}

impl LimitedIke {
    /// Returns the action that is due. `late` means that an action has been due for a while.
    fn due(&self, carried: IkeSaUsage, late: bool) -> Option<VolumeAction> {
        // The upper half of an SPI for IKE is random.
        let random = u32::try_from(self.sa.0 >> 32).unwrap_or(u32::MAX);
        let all = carried.all;
        let present = carried.since_rekey();
        // The SA gets time to be replaced, whatever its rate. Only its initiator can replace an SA
        // that the peer refuses to rekey; otherwise that is left to the peer.
        let due = |volume: IkeVolume, all, present| {
            let of = |volume: IkeVolume, may_go: bool| {
                let over = if may_go { volume.over } else { u64::MAX };
                of_volume(IkeVolume { over, ..volume }, random, all, present)
            };
            let rekeyed = IkeVolume {
                reauth: 0,
                ..volume
            };
            let authenticated = IkeVolume { rekey: 0, ..volume };
            of(rekeyed, late && self.initiated).max(of(authenticated, late))
        };
        let by_bytes = due(self.bytes, all.bytes, present.bytes);
        let by_packets = due(self.packets, all.packets, present.packets);
        let due = by_bytes.max(by_packets)?;
        (due == VolumeAction::Delete || !self.is_ending).then_some(due)
    }

    /// Whether usage has grown enough to report.
    fn is_to_be_reported(&self, now: Usage, before: Usage) -> bool {
        let grown = |volume: IkeVolume, more: u64| {
            let limits = [volume.rekey, volume.reauth].into_iter();
            let least = limits.filter(|limit| *limit != 0).min();
            least.is_some_and(|least| more > least / REPORTS)
        };
        let more = now.since(before);
        grown(self.bytes, more.bytes) || grown(self.packets, more.packets)
    }
}

/// Returns the action due, given the usage since authentication and the usage under the current
/// keys.
fn of_volume(volume: IkeVolume, random: u32, all: u64, present: u64) -> Option<VolumeAction> {
    let reached = |limit: u64, carried: u64, due: VolumeAction| {
        let margin = margin(volume.rand.min(limit / 2), random);
        if limit == 0 || carried < limit - margin {
            None
        } else if carried >= limit.saturating_add(volume.over) {
            Some(VolumeAction::Delete)
        } else {
            Some(due)
        }
    };
    let rekey = reached(volume.rekey, present, VolumeAction::Rekey);
    rekey.max(reached(volume.reauth, all, VolumeAction::Reauthenticate))
}

/// Usage counted so far.
#[derive(Default)]
struct IkeTallies {
    /// Each Child SA's IKE SA, and its usage in this process at the last check.
    seen: HashMap<u32, (SaId, Usage)>,
    /// Total and reported usage, by IKE SA.
    tallies: HashMap<SaId, (IkeSaUsage, Usage)>,
}

impl IkeTallies {
    /// Returns the known usage of an IKE SA.
    fn of(&self, sa: SaId) -> IkeSaUsage {
        self.tallies.get(&sa).map(|t| t.0).unwrap_or_default()
    }

    /// Adds the usage since the last call and returns the reports that are due.
    fn count(
        &mut self,
        limited: &[LimitedIke],
        carried: impl Fn(u32) -> Option<Usage>,
    ) -> Vec<(SaId, Usage)> {
        let mut due = Vec::new();
        for ike in limited {
            let (mut tally, mut reported) = self.tally(ike);
            for &spi in &ike.children {
                let Some(now) = carried(spi) else {
                    continue;
                };
                let before = self.seen.insert(spi, (ike.sa, now));
                let before = before.map(|(_, carried)| carried).unwrap_or_default();
                tally.all = tally.all.plus(now.since(before));
            }
            if ike.is_to_be_reported(tally.all, reported) {
                reported = tally.all;
                due.push((ike.sa, reported));
            }
            self.tallies.insert(ike.sa, (tally, reported));
        }
        let sas: HashSet<SaId> = limited.iter().map(|l| l.sa).collect();
        self.tallies.retain(|sa, _| sas.contains(sa));
        let spis: HashSet<u32> = limited.iter().flat_map(|l| &l.children).copied().collect();
        self.seen.retain(|spi, _| spis.contains(spi));
        due
    }

    /// Returns the tally of an IKE SA. A new tally inherits the tally of its Child SAs' previous
    /// owner, or else starts from the reported usage.
    fn tally(&mut self, ike: &LimitedIke) -> (IkeSaUsage, Usage) {
        if let Some(tally) = self.tallies.get(&ike.sa) {
            return *tally;
        }
        let mut former = ike.children.iter().filter_map(|spi| self.seen.get(spi));
        former
            .find_map(|(sa, _)| self.tallies.get(sa))
            .map(|(known, reported)| (known.rekeyed(), *reported))
            .unwrap_or((ike.reported, ike.reported.all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: IkeVolume = IkeVolume {
        rekey: 1000,
        reauth: 3000,
        over: 100,
        rand: 0,
    };

    fn bytes(bytes: u64) -> Usage {
        Usage { bytes, packets: 0 }
    }

    fn ike(sa: u64, children: &[u32], reported: IkeSaUsage) -> LimitedIke {
        LimitedIke {
            sa: SaId(sa),
            initiated: true,
            bytes: VOLUME,
            packets: IkeVolume::default(),
            children: children.to_vec(),
            reported,
            is_ending: false,
        }
    }

    /// An IKE SA without reported usage.
    fn new(sa: u64, children: &[u32]) -> LimitedIke {
        ike(sa, children, IkeSaUsage::default())
    }

    #[test]
    fn what_is_due_follows_from_both_counts() {
        let due = |all, present| of_volume(VOLUME, 7, all, present);
        assert_eq!(due(999, 999), None);
        assert_eq!(due(1000, 1000), Some(VolumeAction::Rekey));
        assert_eq!(due(2999, 999), None);
        assert_eq!(due(3000, 10), Some(VolumeAction::Reauthenticate));
        assert_eq!(due(3000, 1000), Some(VolumeAction::Reauthenticate));
        assert_eq!(
            due(1100, 1100),
            Some(VolumeAction::Delete),
            "it was not rekeyed"
        );
        assert_eq!(
            due(3100, 0),
            Some(VolumeAction::Delete),
            "nor authenticated"
        );
        assert_eq!(of_volume(IkeVolume::default(), 7, u64::MAX, u64::MAX), None);
    }

    #[test]
    fn margins_are_random_and_no_more_than_half() {
        let volume = IkeVolume {
            rand: 100,
            ..VOLUME
        };
        let wide = IkeVolume {
            rand: 900,
            ..VOLUME
        };
        assert_eq!(
            of_volume(volume, u32::MAX, 900, 900),
            Some(VolumeAction::Rekey)
        );
        assert_eq!(of_volume(volume, 0, 999, 999), None);
        assert_eq!(of_volume(volume, u32::MAX / 2, 940, 940), None);
        assert_eq!(of_volume(wide, u32::MAX, 499, 499), None);
        assert_eq!(
            of_volume(wide, u32::MAX, 500, 500),
            Some(VolumeAction::Rekey)
        );
    }

    #[test]
    fn children_count_together_and_also_those_that_are_gone() {
        let mut counts = IkeTallies::default();
        counts.count(&[new(1, &[10, 11])], |spi| Some(bytes(spi.into())));
        assert_eq!(counts.of(SaId(1)).all, bytes(21));
        // One is rekeyed: the other goes on, and the new one begins at zero.
        counts.count(&[new(1, &[10, 12])], |spi| {
            Some(bytes(if spi == 10 { 15 } else { 4 }))
        });
        assert_eq!(counts.of(SaId(1)).all, bytes(21 + 5 + 4));
        // A Child SA unknown to the data plane adds nothing.
        counts.count(&[new(1, &[10])], |_| None);
        assert_eq!(counts.of(SaId(1)).all, bytes(30));
    }

    #[test]
    fn a_rekeyed_ike_sa_goes_on_with_its_count() {
        let mut counts = IkeTallies::default();
        counts.count(&[new(1, &[10])], |_| Some(bytes(900)));
        counts.count(&[new(2, &[10])], |_| Some(bytes(1000)));
        let known = counts.of(SaId(2));
        assert_eq!(known.all, bytes(1000));
        assert_eq!(known.since_rekey(), bytes(100));
        assert_eq!(counts.of(SaId(1)), IkeSaUsage::default());
    }

    #[test]
    fn a_new_authentication_begins_at_zero() {
        let mut counts = IkeTallies::default();
        let carried = |spi| Some(bytes(if spi == 10 { 3000 } else { 5 }));
        counts.count(&[new(1, &[10])], carried);
        let both = [new(1, &[10]), new(2, &[11])];
        counts.count(&both, carried);
        assert_eq!(counts.of(SaId(2)).all, bytes(5));
        let of_old = counts.of(SaId(1));
        assert_eq!(both[0].due(of_old, true), Some(VolumeAction::Delete));
        assert_eq!(
            both[0].due(of_old, false),
            Some(VolumeAction::Reauthenticate)
        );
        let ending = LimitedIke {
            is_ending: true,
            ..new(1, &[10])
        };
        let full = IkeSaUsage {
            all: bytes(3000),
            before_rekey: bytes(2500),
        };
        assert_eq!(ending.due(full, true), None, "it is under way");
        assert_eq!(both[0].due(full, true), Some(VolumeAction::Reauthenticate));
    }

    #[test]
    fn a_successor_counts_on_from_the_last_report() {
        let mut counts = IkeTallies::default();
        let reported = IkeSaUsage {
            all: bytes(2500),
            before_rekey: bytes(2000),
        };
        let mut look = |known, now| {
            let said = counts.count(&[ike(1, &[10], known)], |_| Some(bytes(now)));
            (said, counts.of(SaId(1)))
        };
        let (said, known) = look(reported, 10);
        assert_eq!((said.len(), known.all), (0, bytes(2510)));
        let (said, known) = look(reported, 60);
        assert_eq!(said, [(SaId(1), bytes(2560))]);
        assert_eq!(known.since_rekey(), bytes(560));
        // The state now includes the report, but the baseline is unchanged.
        let (said, known) = look(known, 61);
        assert_eq!((said.len(), known.all), (0, bytes(2561)));
    }
}
