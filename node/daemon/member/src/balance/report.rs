//! Measures the load of this process, and reports it when it has changed.

use crate::gateways::Gateways;
use evergate_gateway::service::ServiceParts;
use evergate_host::boot_time;
use evergate_state::{Command, MemberLoad, Owner};
use nix::time::{ClockId, clock_gettime};
use std::{sync::Arc, thread::available_parallelism, time::Duration};
use tokio::time::sleep;

/// Load is averaged over this time, so a member writes at most one report per period.
const PERIOD: Duration = Duration::from_secs(5);

/// Reports the load for as long as the future is polled. Nothing is measured unless peers are
/// spread by load.
pub(crate) async fn run(gateways: Arc<Gateways>, me: Owner) {
    let parts = &*gateways.parts;
    let cpus = available_parallelism().map_or(1, usize::from);
    loop {
        let is_measured = super::is_in_use(&parts.policy.load());
        let before = is_measured.then(|| LoadSample::of(parts));
        sleep(PERIOD).await;
        let load = before.map_or_else(MemberLoad::default, |before| {
            LoadSample::of(parts).since(&before, cpus)
        });
        if load.differs_from(parts.log.read(|state| state.load(&me.member))) {
            let report = Command::ReportLoad {
                member: me.member.clone(),
                incarnation: me.incarnation,
                load,
            };
            // If this fails, the next round finds the same difference.
            let _ = parts.log.propose(report).await;
        } else if !is_measured {
            gateways.until_policy(super::is_in_use).await;
        }
    }
}

/// The totals of this process at one moment.
struct LoadSample {
    at: Duration,
    setups: u64,
    bytes: u64,
    cpu: Duration,
}

impl LoadSample {
    fn of(parts: &ServiceParts) -> Self {
        let totals = parts.plane.totals();
        Self {
            at: boot_time(),
            setups: parts.events.established(),
            bytes: totals.bytes_in.saturating_add(totals.bytes_out),
            cpu: clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)
                .map_or(Duration::ZERO, Duration::from),
        }
    }

    fn since(&self, before: &Self, cpus: usize) -> MemberLoad {
        let micros = self.at.saturating_sub(before.at).as_micros().max(1);
        let per_micro = |amount: u128| u32::try_from(amount / micros).unwrap_or(u32::MAX);
        MemberLoad {
            setups: per_micro(u128::from(self.setups.saturating_sub(before.setups)) * 1_000_000),
            megabits: per_micro(u128::from(self.bytes.saturating_sub(before.bytes)) * 8),
            cpu: per_micro(self.cpu.saturating_sub(before.cpu).as_micros() * 100 / cpus as u128),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_become_rates() {
        let after = |seconds| LoadSample {
            at: Duration::from_secs(seconds),
            setups: 30 * seconds,
            bytes: 125_000_000 * seconds,
            cpu: Duration::from_secs(seconds),
        };
        let load = after(15).since(&after(10), 4);
        assert_eq!((load.setups, load.megabits, load.cpu), (30, 1000, 25));
    }
}
