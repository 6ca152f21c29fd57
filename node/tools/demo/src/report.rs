//! The demo's report, as JSON or text.

use crate::traffic::Totals;
use evergate_observer::checker::Findings;
use serde::Serialize;
use std::time::Duration;

/// The result of a demo. Times are milliseconds.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Whether all checks passed.
    pub(crate) ok: bool,
    /// The failed checks, one sentence each.
    pub(crate) failures: Vec<String>,
    pub(crate) members: usize,
    pub(crate) peers: usize,
    /// Name and version of the peers' program.
    pub(crate) peer: String,
    /// Kills of the active member after which traffic flowed again.
    pub(crate) kills: usize,
    /// The longest time without a packet in some direction, for each kill.
    pub(crate) gaps_ms: Vec<f64>,
    pub(crate) gap_ms_max: f64,
    pub(crate) gap_ms_median: f64,
    /// The longest gap that was allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gap_ms_limit: Option<f64>,
    /// The killed member and its successor, for each kill; with several members only.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) takeovers: Vec<Takeover>,
    /// Time from the start of a new process until packets sent after it had arrived in every
    /// direction; with a single member only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restart_to_first_packet_ms_max: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restart_to_first_packet_ms_median: Option<f64>,
    pub(crate) packets_sent: u64,
    pub(crate) packets_lost: u64,
    pub(crate) packets_duplicated: u64,
    /// Packets that arrived with altered contents.
    pub(crate) packets_damaged: u64,
    /// IKE SAs and Child SAs of the members, before the first kill and at the end.
    pub(crate) sas_before: usize,
    pub(crate) sas_after: usize,
    /// The SPIs of those SAs, one line for each IKE SA.
    pub(crate) spis_before: Vec<String>,
    pub(crate) spis_after: Vec<String>,
    /// Whether members and peers still have their original SAs and agree on them.
    pub(crate) same_spis: bool,
    /// IKE SAs that were set up again, according to the capture and to members and peers.
    pub(crate) reauthentications: u64,
    /// Child SAs rekeyed by either side after the measurements above, which shows that the IKE SAs
    /// still work too.
    pub(crate) rekeyed_after: u64,
    /// Different ciphertexts under one key and IV.
    pub(crate) iv_reuse: usize,
    /// Frames with inner addresses or contents.
    pub(crate) in_clear: usize,
    /// Frames that could not be classified.
    pub(crate) unexplained: u64,
    pub(crate) frames_checked: u64,
    /// Frames that the machine was too busy to check.
    pub(crate) frames_missed: u32,
    /// Protected packets among the checked frames.
    pub(crate) esp_checked: u64,
    pub(crate) ike_checked: u64,
    /// Duration of the demo.
    pub(crate) seconds: f64,
}

/// A takeover by another member.
#[derive(Debug, Serialize)]
pub(crate) struct Takeover {
    /// The killed member.
    pub(crate) killed: String,
    /// Whether the killed member was also the leader of the cluster.
    pub(crate) leader: bool,
    /// The member that took over.
    pub(crate) successor: String,
    /// The new epoch.
    pub(crate) epoch: u32,
    /// The longest time without a packet in some direction, until the next kill.
    pub(crate) gap_ms: f64,
    /// Time from the killed member's restart until it rejoined the cluster.
    pub(crate) rejoin_ms: f64,
}

/// The outcome of a kill.
#[derive(Clone, Debug)]
pub(crate) struct Kill {
    /// Time of the kill, on the traffic's clock.
    pub(crate) at: u64,
    /// The killed member.
    pub(crate) member: String,
    /// The longest time without a packet in some direction, until the next kill.
    pub(crate) gap: Duration,
    /// The kind of recovery.
    pub(crate) restart: Restart,
}

/// The recovery after a kill.
#[derive(Clone, Debug)]
pub(crate) enum Restart {
    /// The only member was restarted.
    Alone {
        /// Time from the start of the new process until packets sent after it had arrived.
        first_packet: Duration,
    },
    /// Another member took over.
    Cluster {
        /// Whether the killed member was the leader.
        led: bool,
        /// The member that took over.
        successor: String,
        /// The new epoch.
        epoch: u32,
        /// Time that the killed member took to rejoin.
        rejoined: Duration,
    },
}

/// Number and descriptions of the SAs, before or after the kills.
pub(crate) struct Sas {
    pub(crate) count: usize,
    pub(crate) spis: Vec<String>,
}

/// The inputs of a report.
pub(crate) struct Facts {
    pub(crate) members: usize,
    pub(crate) peers: usize,
    /// Name and version of the peers' program.
    pub(crate) peer: String,
    /// The kills after which traffic resumed.
    pub(crate) kills: Vec<Kill>,
    /// The longest gap that is allowed.
    pub(crate) gap_limit: Option<Duration>,
    /// The error that ended the demo early, if any.
    pub(crate) failure: Option<String>,
    pub(crate) totals: Totals,
    pub(crate) before: Sas,
    pub(crate) after: Sas,
    pub(crate) same_spis: bool,
    pub(crate) reauthentications: u64,
    /// Child SAs that could be rekeyed afterwards, by either side.
    pub(crate) rekeyed: u64,
    pub(crate) wire: Findings,
    pub(crate) frames_missed: u32,
    pub(crate) took: Duration,
}

impl Report {
    /// Evaluates the facts.
    pub(crate) fn new(facts: Facts) -> Self {
        let gaps: Vec<f64> = facts.kills.iter().map(|k| ms(k.gap)).collect();
        let (takeovers, restarts) = split(&facts.kills);
        let failures = failures(&facts);
        let Facts {
            totals,
            wire,
            before,
            after,
            ..
        } = facts;
        Self {
            ok: failures.is_empty(),
            failures,
            members: facts.members,
            peers: facts.peers,
            peer: facts.peer,
            kills: facts.kills.len(),
            gap_ms_max: max(&gaps),
            gap_ms_median: median(&gaps),
            gaps_ms: gaps,
            gap_ms_limit: facts.gap_limit.map(ms),
            takeovers,
            restart_to_first_packet_ms_max: (!restarts.is_empty()).then(|| max(&restarts)),
            restart_to_first_packet_ms_median: (!restarts.is_empty()).then(|| median(&restarts)),
            packets_sent: totals.sent,
            packets_lost: totals.lost,
            packets_duplicated: totals.duplicated,
            packets_damaged: totals.damaged,
            sas_before: before.count,
            sas_after: after.count,
            spis_before: before.spis,
            spis_after: after.spis,
            same_spis: facts.same_spis,
            reauthentications: facts.reauthentications,
            rekeyed_after: facts.rekeyed,
            iv_reuse: wire.iv_reuse.len(),
            in_clear: wire.leaks.len(),
            unexplained: unexplained(&wire),
            frames_checked: wire.frames_checked,
            frames_missed: facts.frames_missed,
            esp_checked: esp(&wire),
            ike_checked: wire.ike_sealed,
            seconds: (facts.took.as_secs_f64() * 10.0).round() / 10.0,
        }
    }

    /// Renders a short text summary.
    pub(crate) fn text(&self) -> String {
        let verdict = match self.failures.as_slice() {
            [] => "Everything held.".to_owned(),
            failures => format!("This did not hold:\n  {}", failures.join("\n  ")),
        };
        format!(
            "\n{kills} kill{}, {members} member{}, {peers} peer{} ({peer}), {seconds} s\n\
             \x20 gap                      {gap_ms_median} ms median, {gap_ms_max} ms longest\n\
             {restarts}\
             \x20 packets                  {packets_sent} sent, {packets_lost} lost, {packets_duplicated} duplicated\n\
             \x20 security associations    {sas_before} before, {sas_after} after, {same}, {reauthentications} reauthentications\n\
             \x20 afterwards               {rekeyed_after} rekeyed, by both sides\n\
             \x20 on the wire              {frames_checked} frames: {iv_reuse} IVs used twice, {in_clear} frames in the clear\n\
             {verdict}\n",
            plural(self.kills),
            plural(self.members),
            plural(self.peers),
            kills = self.kills,
            members = self.members,
            peers = self.peers,
            peer = self.peer,
            seconds = self.seconds,
            gap_ms_median = self.gap_ms_median,
            gap_ms_max = self.gap_ms_max,
            restarts = self.restarts(),
            packets_sent = self.packets_sent,
            packets_lost = self.packets_lost,
            packets_duplicated = self.packets_duplicated,
            sas_before = self.sas_before,
            sas_after = self.sas_after,
            same = if self.same_spis {
                "the same SPIs"
            } else {
                "not the same SPIs"
            },
            reauthentications = self.reauthentications,
            rekeyed_after = self.rekeyed_after,
            frames_checked = self.frames_checked,
            iv_reuse = self.iv_reuse,
            in_clear = self.in_clear,
        )
    }
}

/// Splits the kills into takeovers and restart times.
fn split(kills: &[Kill]) -> (Vec<Takeover>, Vec<f64>) {
    let mut takeovers = Vec::new();
    let mut restarts = Vec::new();
    for kill in kills {
        match &kill.restart {
            Restart::Alone { first_packet } => restarts.push(ms(*first_packet)),
            Restart::Cluster {
                led,
                successor,
                epoch,
                rejoined,
            } => takeovers.push(Takeover {
                killed: kill.member.clone(),
                leader: *led,
                successor: successor.clone(),
                epoch: *epoch,
                gap_ms: ms(kill.gap),
                rejoin_ms: ms(*rejoined),
            }),
        }
    }
    (takeovers, restarts)
}

/// Counts the frames that could not be classified.
fn unexplained(wire: &Findings) -> u64 {
    wire.malformed + wire.fragments + wire.others
}

/// ESP packets, in UDP or not.
fn esp(wire: &Findings) -> u64 {
    wire.esp_in_udp + wire.esp_plain
}

fn failures(facts: &Facts) -> Vec<String> {
    let wire = &facts.wire;
    let none = |count: u64, what: &str| (count != 0).then(|| format!("{count} {what}"));
    let gap = facts.kills.iter().map(|k| k.gap).max().unwrap_or_default();
    let too_long = facts.gap_limit.filter(|limit| gap >= *limit);
    let checks = [
        facts.failure.clone(),
        too_long.map(|limit| {
            let gap = gap.as_millis();
            let limit = limit.as_millis();
            format!("a gap of {gap} ms, but less than {limit} ms is expected")
        }),
        (!facts.same_spis).then(|| "the SAs differ from those before the first kill".to_owned()),
        (facts.before.count == 0).then(|| "there were no SAs".to_owned()),
        none(facts.reauthentications, "new authentications"),
        none(
            wire.iv_reuse.len() as u64,
            "different ciphertexts under a key and IV that was used before",
        ),
        none(wire.leaks.len() as u64, "frames contain cleartext"),
        none(unexplained(wire), "frames that are neither IKE nor ESP"),
        none(
            facts.frames_missed.into(),
            "frames were not checked: the machine is too busy",
        ),
        none(facts.totals.duplicated, "packets arrived twice"),
        none(facts.totals.damaged, "packets arrived damaged"),
        (facts.failure.is_none() && facts.rekeyed < 2 * facts.peers as u64)
            .then(|| "not all Child SAs could be rekeyed by both sides".to_owned()),
        // Guard against a vacuous check: the capture must have seen every packet that arrived.
        (facts.frames_missed == 0
            && esp(wire) < facts.totals.sent - facts.totals.lost.min(facts.totals.sent))
        .then(|| "the capture saw fewer protected packets than arrived".to_owned()),
        (facts.totals.sent == facts.totals.lost).then(|| "no packet arrived".to_owned()),
    ];
    checks.into_iter().flatten().collect()
}

impl Report {
    /// Renders a line about the restarts or takeovers.
    fn restarts(&self) -> String {
        let restart = self
            .restart_to_first_packet_ms_median
            .zip(self.restart_to_first_packet_ms_max);
        if let Some((median, longest)) = restart {
            return format!(
                "\x20 restart to first packet  {median} ms median, {longest} ms longest\n"
            );
        }
        let Some(last) = self.takeovers.last() else {
            return String::new();
        };
        let order = self.takeovers.iter().map(|t| t.killed.as_str());
        let order: Vec<&str> = order.chain([last.successor.as_str()]).collect();
        format!(
            "\x20 active                   {}, epoch {}\n",
            order.join(" > "),
            last.epoch
        )
    }
}

fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Milliseconds, to a tenth.
fn ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 10_000.0).round() / 10.0
}

fn max(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

/// Returns the median, averaging the middle two of an even count, or 0 if there are no values.
fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match (sorted.len(), sorted.len() / 2) {
        (0, _) => 0.0,
        (n, middle) if n % 2 == 1 => sorted[middle],
        (_, middle) => ((sorted[middle - 1] + sorted[middle]) * 5.0).round() / 10.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Facts {
        let kill = |gap, first_packet| Kill {
            at: 0,
            member: "m1".to_owned(),
            gap: Duration::from_micros(gap),
            restart: Restart::Alone {
                first_packet: Duration::from_micros(first_packet),
            },
        };
        let sas = || Sas {
            count: 2,
            spis: vec!["ike 1/2 child 3/4".to_owned()],
        };
        Facts {
            members: 1,
            peers: 1,
            peer: "evergate 1".to_owned(),
            gap_limit: None,
            failure: None,
            kills: vec![kill(200_040, 150_000), kill(100_000, 90_000)],
            totals: Totals {
                sent: 100,
                lost: 10,
                ..Totals::default()
            },
            before: sas(),
            after: sas(),
            same_spis: true,
            reauthentications: 0,
            rekeyed: 2,
            wire: Findings {
                frames_checked: 200,
                esp_plain: 95,
                ..Findings::default()
            },
            frames_missed: 0,
            took: Duration::from_secs(3),
        }
    }

    #[test]
    fn what_held_is_said_in_the_names_that_programs_know() {
        let report = Report::new(good());
        assert!(report.ok, "{:?}", report.failures);
        let json = serde_json::to_value(&report).unwrap();
        for (name, value) in [
            ("members", 1.0),
            ("peers", 1.0),
            ("kills", 2.0),
            ("gap_ms_max", 200.0),
            ("gap_ms_median", 150.0),
            ("restart_to_first_packet_ms_max", 150.0),
            ("restart_to_first_packet_ms_median", 120.0),
            ("packets_sent", 100.0),
            ("packets_lost", 10.0),
            ("packets_duplicated", 0.0),
            ("sas_before", 2.0),
            ("sas_after", 2.0),
            ("reauthentications", 0.0),
            ("iv_reuse", 0.0),
            ("frames_checked", 200.0),
        ] {
            assert_eq!(json[name].as_f64(), Some(value), "{name}");
        }
        assert_eq!(json["same_spis"], true);
        assert!(report.text().ends_with("Everything held.\n"));
    }

    #[test]
    fn takeovers_are_listed() {
        let mut facts = good();
        facts.members = 3;
        facts.gap_limit = Some(Duration::from_millis(201));
        for (kill, (successor, epoch)) in facts.kills.iter_mut().zip([("m2", 2), ("m3", 3)]) {
            kill.restart = Restart::Cluster {
                led: epoch == 2,
                successor: successor.to_owned(),
                epoch,
                rejoined: Duration::from_millis(80),
            };
        }
        facts.kills[1].member = "m2".to_owned();
        let report = Report::new(facts);
        assert!(report.ok, "{:?}", report.failures);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["takeovers"][1]["killed"], "m2");
        assert_eq!(json["takeovers"][0]["leader"], true);
        assert_eq!(json["takeovers"][1]["gap_ms"], 100.0);
        assert_eq!(json["takeovers"][0]["rejoin_ms"], 80.0);
        assert!(json.get("restart_to_first_packet_ms_max").is_none());
        assert!(report.text().contains("m1 > m2 > m3, epoch 3"));
    }

    #[test]
    fn each_thing_that_did_not_hold_is_a_failure() {
        type Spoil = fn(&mut Facts);
        let spoils: [Spoil; 13] = [
            |f| f.gap_limit = Some(Duration::from_millis(200)),
            |f| f.failure = Some("no traffic".to_owned()),
            |f| f.same_spis = false,
            |f| f.before.count = 0,
            |f| f.reauthentications = 1,
            |f| f.rekeyed = 1,
            |f| f.wire.iv_reuse.push(String::new()),
            |f| f.wire.leaks.push(String::new()),
            |f| f.wire.others = 1,
            |f| f.totals.duplicated = 1,
            |f| f.totals.damaged = 1,
            |f| f.wire.esp_plain = 89,
            |f| f.frames_missed = 1,
        ];
        for (index, spoil) in spoils.into_iter().enumerate() {
            let mut facts = good();
            spoil(&mut facts);
            let report = Report::new(facts);
            assert!(
                !report.ok && report.failures.len() == 1,
                "{index}: {:?}",
                report.failures
            );
            assert!(report.text().contains(&report.failures[0]));
        }
    }

    #[test]
    fn medians() {
        assert_eq!(median(&[]), 0.0);
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0]), 2.5);
    }
}
