//! RADIUS: how its servers answer, and what waits for them.

use super::writer::MetricWriter;
use evergate_aaa::radius::DaeResult;
use evergate_ike::policy::Policy;
use evergate_member::running::RunningMember;
use std::fmt;

pub(super) fn write(
    writer: &mut MetricWriter<'_>,
    member: &RunningMember,
    policy: &Policy,
) -> fmt::Result {
    let servers = member.radius.servers(policy);
    let all = || {
        servers
            .iter()
            .map(|(group, s)| (("group", &group[..]), ("server", &s.name[..]), s))
    };
    let help = "Whether a RADIUS server has left this member's last request unanswered.";
    let silent = all().map(|(g, n, s)| ([g, n], i64::from(s.silence.is_some())));
    writer.gauges("radius_server_silent", help, silent)?;
    let help = "Requests to a RADIUS server, by result.";
    let requests = all().flat_map(|(g, n, s)| {
        let results = [("answered", s.answered), ("unanswered", s.unanswered)];
        results.map(|(result, count)| ([g, n, ("result", result)], count))
    });
    writer.counters("radius_requests", help, requests)?;
    let help = "Datagrams that repeated a request to a RADIUS server.";
    let repeated = all().map(|(g, n, s)| ([g, n], s.retransmissions));
    writer.counters("radius_retransmissions", help, repeated)?;
    let help = "Datagrams that were not taken as a RADIUS server's answers, by reason.";
    let discarded = all().flat_map(|(g, n, s)| {
        let reasons = s.discarded.iter();
        reasons.map(move |(why, count)| ([g, n, ("reason", why.label())], *count))
    });
    writer.counters("radius_discards", help, discarded)?;

    let results = [
        ("ack", DaeResult::Ack),
        ("nak", DaeResult::Nak),
        ("ignored", DaeResult::Ignored),
    ];
    let results = results.map(|(label, r)| ([("result", label)], member.radius.dae_requests(r)));
    let help = "Disconnect and CoA requests that this member has received, by result.";
    writer.counters("radius_dae_requests", help, results)?;
    let (unsent, lost) = member.replica.read(|s| (s.unsent_stops(), s.lost_stops()));
    let help = "Sessions of the cluster that have ended, and whose Stop is not acknowledged.";
    writer.gauge("radius_unsent_stops", help, unsent)?;
    let help = "Stops of the cluster that were dropped because too many were waiting.";
    writer.counter("radius_lost_stops", help, lost)
}
