//! Threads of the data plane that have had no idle time lately.

use evergate_dataplane::{MAX_HELPERS, WorkerLoad};
use evergate_proto::admin::Severity;
use evergate_sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A thread that is busy for this share of the time is saturated.
const SATURATED: f64 = 0.9;
/// A shorter time would report every burst.
const SHORTEST: Duration = Duration::from_secs(4);

/// Earlier samples of the workers' times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Saturated(Mutex<[Option<Sample>; 2]>);

#[derive(Debug)]
struct Sample {
    at: Instant,
    workers: Vec<WorkerLoad>,
}

/// What the member could use for more throughput.
#[derive(Clone, Copy)]
pub(super) struct Resources {
    /// The CPUs that the process may use.
    pub(super) cpus: usize,
    pub(super) has_fast_path: bool,
}

impl Saturated {
    pub(super) fn note(&self, at: Instant, workers: Vec<WorkerLoad>) {
        let mut seen = self.0.lock();
        seen.swap(0, 1);
        seen[1] = Some(Sample { at, workers });
    }

    /// Names the saturated threads, and the settings that would help.
    pub(super) fn lately(
        &self,
        now: Instant,
        workers: &[WorkerLoad],
        resources: Resources,
    ) -> Vec<(Severity, String)> {
        let seen = self.0.lock();
        let is_old = |sample: &&Sample| now.saturating_duration_since(sample.at) >= SHORTEST;
        let Some(before) = seen.iter().flatten().rfind(is_old) else {
            return Vec::new();
        };
        let time = now.saturating_duration_since(before.at);
        let mut saturated = Vec::new();
        for (worker, (now, before)) in workers.iter().zip(&before.workers).enumerate() {
            for (direction, now, before) in [
                ("inbound", now.inbound, before.inbound),
                ("outbound", now.outbound, before.outbound),
            ] {
                let share = now.busy.saturating_sub(before.busy).div_duration_f64(time);
                if share >= SATURATED {
                    saturated.push((worker, direction, share.min(1.0) * 100.0));
                }
            }
        }
        let advice = advice(saturated.len(), workers.len(), resources);
        let seconds = time.as_secs();
        let say = |(worker, direction, percent)| {
            let text = format!(
                "worker {worker} of the data plane is saturated with {direction} packets (busy \
                 for {percent:.0} % of the last {seconds} s): {advice}"
            );
            (Severity::Warning, text)
        };
        saturated.into_iter().map(say).collect()
    }
}

/// The settings that would help when this many threads of the workers are saturated.
fn advice(saturated: usize, workers: usize, resources: Resources) -> String {
    let cpus = resources.cpus;
    if workers < cpus.min(saturated * (1 + MAX_HELPERS)) {
        return format!("raise workers in [dataplane], which is {workers} on {cpus} CPUs");
    }
    let limit = match saturated < workers.min(cpus) {
        true => {
            "if one tunnel has most traffic, prefer AES-GCM, and set per_cpu_sas if the tunnel has \
             many flows and the peer supports RFC 9611"
        }
        false => "no CPU is left, so add CPUs, or spread the peers over more members",
    };
    match resources.has_fast_path {
        true => limit.to_owned(),
        false => format!(
            "{limit}; fast_path in [dataplane] takes less CPU time for plain ESP and for many peers"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUR_CPUS: Resources = Resources {
        cpus: 4,
        has_fast_path: false,
    };

    /// Two workers, of which the second has been busy with inbound packets for this time.
    fn workers(busy_ms: u64) -> Vec<WorkerLoad> {
        let mut workers = vec![WorkerLoad::default(); 2];
        workers[1].inbound.busy = Duration::from_millis(busy_ms);
        workers
    }

    #[test]
    fn a_thread_is_named_while_it_has_no_idle_time() {
        let saturated = Saturated::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let said = |seconds, busy_ms| saturated.lately(at(seconds), &workers(busy_ms), FOUR_CPUS);
        saturated.note(at(0), workers(60_000));
        assert_eq!(said(1, 61_000), [], "a burst");
        saturated.note(at(5), workers(65_000));
        let text = "worker 1 of the data plane is saturated with inbound packets (busy for 95 % of \
                    the last 6 s): raise workers in [dataplane], which is 2 on 4 CPUs";
        assert_eq!(said(6, 65_700), [(Severity::Warning, text.to_owned())]);
        assert_eq!(said(9, 66_000), []);
    }

    #[test]
    fn the_advice_names_only_settings_that_can_help() {
        let names = |saturated, workers, cpus, has_fast_path| {
            let resources = Resources {
                cpus,
                has_fast_path,
            };
            let text = advice(saturated, workers, resources);
            let all = ["raise workers", "per_cpu_sas", "add CPUs", "fast_path"];
            Vec::from_iter(all.into_iter().filter(|setting| text.contains(setting)))
        };
        assert_eq!(names(1, 1, 2, false), ["raise workers"]);
        assert_eq!(names(16, 16, 64, false), ["raise workers"]);
        assert_eq!(names(1, 16, 64, false), ["per_cpu_sas", "fast_path"]);
        assert_eq!(names(1, 2, 2, true), ["per_cpu_sas"]);
        assert_eq!(names(4, 4, 4, false), ["add CPUs", "fast_path"]);
        assert_eq!(names(1, 8, 1, true), ["add CPUs"]);
    }
}
