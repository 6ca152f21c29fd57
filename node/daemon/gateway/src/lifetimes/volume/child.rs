//! Volume limits of a Child SA, counted in its busier direction. A Child SA that reaches a limit is
//! rekeyed or deleted.

use super::{AT_ONCE, REPORTS, RequestedActions, VolumeAction, margin};
use crate::{children::counters::ChildCounters, service::GatewayService};
use evergate_ike::{
    policy::{ChildConfig, Connection, Volume},
    record::{ChildState, CloseReason, Deadline, Phase, Record},
    sa::SaCommand,
};
use evergate_model::SaId;
use evergate_state::{Command, Usage};
use std::{
    collections::{HashMap, HashSet},
    time::Instant,
};

/// Tracks the usage of all Child SAs of a gateway and enforces their limits.
#[derive(Default)]
pub(crate) struct ChildLimiter {
    requested: RequestedActions<u32>,
    counts: ChildUsageMap,
    /// The limited Child SAs that this round has visited.
    visited: HashSet<u32>,
    /// The visited Child SAs that have recent traffic.
    active: Vec<LimitedChild>,
}

/// Usage per Child SA: before this epoch, and as last reported.
type ChildUsageMap = HashMap<u32, (Usage, Usage)>;

impl ChildLimiter {
    /// Reads the usage of an IKE SA's Child SAs. Returns whether any of them has a limit.
    pub(crate) fn visit(
        &mut self,
        service: &GatewayService,
        connection: &Connection,
        record: &Record,
        counters: &mut ChildCounters<'_>,
    ) -> bool {
        let mut is_limited = false;
        for child in record
            .children()
            .iter()
            .filter(|c| c.state == ChildState::Live)
        {
            let Some(config) = connection.child(&child.name).filter(|c| has_limit(c)) else {
                continue;
            };
            is_limited = true;
            self.visited.insert(child.spi_in);
            let Some(traffic) = counters.traffic_unless_idle(child.spi_in) else {
                continue;
            };
            self.active.push(LimitedChild {
                sa: record.id,
                initiated: matches!(&record.phase, Phase::Established(e) if e.initiated),
                spi_in: child.spi_in,
                bytes: config.bytes,
                packets: config.packets,
                before: service.parts.log.read(|state| state.usage(child.spi_in)),
                carried: Usage {
                    bytes: traffic.bytes_in.max(traffic.bytes_out),
                    packets: traffic.packets_in.max(traffic.packets_out),
                },
            });
        }
        is_limited
    }

    /// Reports the usage that this round has read, and acts on the limits that are reached.
    pub(crate) async fn finish(&mut self, service: &GatewayService) {
        let there = std::mem::take(&mut self.visited);
        let mut limited = std::mem::take(&mut self.active);
        self.counts.retain(|spi, _| there.contains(spi));
        for some in reports(&mut limited, &mut self.counts).chunks(AT_ONCE) {
            let command = Command::ReportUsage {
                gateway: service.gateway,
                epoch: service.epoch,
                usage: some.to_vec(),
            };
            if !service.report(command).await {
                return;
            }
        }
        self.requested.retain(|spi| there.contains(spi));
        let now = Instant::now();
        for child in limited {
            let spi_in = child.spi_in;
            let Some(due) = child.due(self.requested.is_late(&spi_in, now)) else {
                continue;
            };
            let command = match due {
                VolumeAction::Delete => {
                    let now = service.parts.local.clock.now();
                    SaCommand::EndChild(spi_in, Deadline::after_delete(now, CloseReason::Expired))
                }
                _ => SaCommand::VolumeLimit(Some(spi_in)),
            };
            if self.requested.is_new(spi_in, due, now) {
                service.workers.command(child.sa, command).await;
            }
        }
    }
}

/// Whether a child has a volume limit.
pub(crate) fn has_limit(child: &ChildConfig) -> bool {
    let limits = [child.bytes, child.packets];
    limits.iter().any(|v| v.rekey != 0 || v.life != 0)
}

/// A Child SA with its volume limits.
#[derive(Clone, Copy, Debug)]
struct LimitedChild {
    sa: SaId,
    /// Whether we initiated the IKE SA.
    initiated: bool,
    spi_in: u32,
    bytes: Volume,
    packets: Volume,
    /// Reported usage before this epoch, and the total including this process.
    before: Usage,
    carried: Usage,
}

impl LimitedChild {
    /// Returns the action that is due. `late` means that the action has been due for a while.
    fn due(&self, late: bool) -> Option<VolumeAction> {
        let by_bytes = of_volume(self.bytes, self.spi_in, self.carried.bytes);
        let by_packets = of_volume(self.packets, self.spi_in, self.carried.packets);
        // An SA due for rekeying gets time for it, whatever its rate. Only the IKE SA's initiator
        // can replace an SA that the peer refuses to rekey; otherwise that is left to the peer.
        let is_replaced = self.bytes.rekey.max(self.packets.rekey) != 0;
        let stays = is_replaced && !(late && self.initiated);
        match by_bytes.max(by_packets)? {
            VolumeAction::Delete if stays => Some(VolumeAction::Rekey),
            due => Some(due),
        }
    }
}

/// Adds the usage from earlier epochs, and returns the Child SAs whose usage has grown enough to
/// report.
fn reports(limited: &mut [LimitedChild], counts: &mut ChildUsageMap) -> Vec<(u32, Usage)> {
    let mut due = Vec::new();
    for child in limited {
        // The first value seen is from earlier epochs, as this one has not reported yet.
        let (before, reported) = counts
            .entry(child.spi_in)
            .or_insert((child.before, child.before));
        child.carried = child.carried.plus(*before);
        let grown = |volume: Volume, now: u64, then: u64| {
            let most = volume.rekey.max(volume.life);
            most != 0 && now.saturating_sub(then) > most / REPORTS
        };
        if grown(child.bytes, child.carried.bytes, reported.bytes)
            || grown(child.packets, child.carried.packets, reported.packets)
        {
            *reported = child.carried;
            due.push((child.spi_in, child.carried));
        }
    }
    due
}

/// Returns the action due for a Child SA with usage `carried`. The random margin is derived from
/// the SPI, so it is stable.
fn of_volume(volume: Volume, spi_in: u32, carried: u64) -> Option<VolumeAction> {
    let margin = margin(volume.rand, spi_in);
    if volume.life != 0 && carried >= volume.life {
        return Some(VolumeAction::Delete);
    }
    let reached = volume.rekey != 0 && carried >= volume.rekey.saturating_sub(margin);
    reached.then_some(VolumeAction::Rekey)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_is_rekeyed_within_its_margin_and_deleted_at_its_end() {
        let volume = Volume {
            rekey: 1000,
            life: 1100,
            rand: 100,
        };
        let at = |spi, carried| of_volume(volume, spi, carried);
        assert_eq!(at(0, 999), None);
        assert_eq!(at(0, 1000), Some(VolumeAction::Rekey));
        assert_eq!(at(u32::MAX, 899), None);
        assert_eq!(at(u32::MAX, 900), Some(VolumeAction::Rekey));
        assert_eq!(at(1 << 31, 951), Some(VolumeAction::Rekey));
        assert_eq!(at(0, 1100), Some(VolumeAction::Delete));
        assert!(VolumeAction::Delete > VolumeAction::Rekey);
    }

    #[test]
    fn what_can_be_replaced_has_time_for_it() {
        let child = |initiated, rekey| LimitedChild {
            sa: SaId(1),
            initiated,
            spi_in: 0,
            bytes: Volume {
                rekey,
                life: 1100,
                rand: 0,
            },
            packets: Volume::default(),
            before: Usage::default(),
            carried: Usage {
                bytes: 5000,
                packets: 0,
            },
        };
        assert_eq!(child(true, 1000).due(false), Some(VolumeAction::Rekey));
        assert_eq!(child(true, 1000).due(true), Some(VolumeAction::Delete));
        assert_eq!(child(false, 1000).due(true), Some(VolumeAction::Rekey));
        assert_eq!(child(false, 0).due(false), Some(VolumeAction::Delete));
    }

    #[test]
    fn a_successor_counts_on_from_the_last_report() {
        let volume = Volume {
            rekey: 6400,
            life: 0,
            rand: 0,
        };
        let child = |before: u64, here: u64| LimitedChild {
            sa: SaId(1),
            initiated: true,
            spi_in: 7,
            bytes: volume,
            packets: Volume::default(),
            before: Usage {
                bytes: before,
                packets: 0,
            },
            carried: Usage {
                bytes: here,
                packets: 0,
            },
        };
        let mut counts = ChildUsageMap::new();
        let mut look = |before, here| {
            let mut all = [child(before, here)];
            let said = reports(&mut all, &mut counts);
            (said.first().map(|(_, c)| c.bytes), all[0].due(true))
        };
        assert_eq!(look(6000, 50), (None, None));
        assert_eq!(look(6000, 150), (Some(6150), None));
        // The state now includes the report, but the baseline is unchanged.
        assert_eq!(look(6150, 200), (None, None));
        assert_eq!(look(6150, 400), (Some(6400), Some(VolumeAction::Rekey)));
    }

    #[test]
    fn zero_is_no_limit() {
        assert_eq!(of_volume(Volume::default(), 7, u64::MAX), None);
        let only_life = Volume {
            life: 10,
            ..Volume::default()
        };
        assert_eq!(of_volume(only_life, 7, 9), None);
        assert_eq!(of_volume(only_life, 7, 10), Some(VolumeAction::Delete));
    }
}
