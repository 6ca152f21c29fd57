//! Output as tables.

use super::{commits, relaying};
use evergate_proto::admin::{ChildSa, ChildSaState, GetStatusResponse, IkePhase, IkeSa};
pub(super) use evergate_text::{counted, duration};
use serde_json::Value;
use std::{collections::BTreeMap, fmt::Write};

/// Formats an IKE SPI in the canonical form.
pub(super) fn spi64(spi: u64) -> String {
    format!("0x{spi:016x}")
}

/// An SPI of a Child SA.
pub(super) fn spi32(spi: u32) -> String {
    format!("0x{spi:08x}")
}

/// The output of a command whose result is no single response of the API.
pub(super) fn either(as_json: bool, value: &Value, text: String) -> String {
    if as_json {
        format!("{value:#}\n")
    } else {
        text
    }
}

/// Formats the output of `status`.
pub(super) fn status(s: &GetStatusResponse) -> String {
    let plane = s.data_plane.clone().unwrap_or_default();
    let commits = s.commits.clone().unwrap_or_default();
    let gateways: Vec<String> = s
        .gateways
        .iter()
        .map(|g| {
            let name = if g.name.is_empty() {
                "default"
            } else {
                &g.name
            };
            format!(
                "{name} epoch {} {}",
                g.epoch,
                if g.active { "active" } else { "passive" }
            )
        })
        .collect();
    let mut rows = vec![
        ("member", s.member.clone()),
        ("version", s.version.clone()),
        ("uptime", duration(s.uptime_ms)),
        ("cluster", cluster_line(s)),
        (
            "gateways",
            match gateways.is_empty() {
                true => "none".to_owned(),
                false => gateways.join(", "),
            },
        ),
        (
            "policy",
            format!(
                "version {}: {}, {}, {}",
                s.policy_version,
                counted(s.connections, "connection"),
                counted(s.secrets, "secret"),
                counted(s.pools, "pool")
            ),
        ),
        (
            "IKE SAs",
            format!(
                "{} established, {} connecting, {} half-open, {} closed",
                s.ike_established, s.ike_connecting, s.ike_half_open, s.ike_closed
            ),
        ),
        ("Child SAs", s.children.to_string()),
        ("addresses", format!("{} leased to peers", s.leases)),
        ("commits", commits::text(&commits)),
        ("data plane", plane.name.clone()),
        (
            "in",
            format!(
                "{} packets, {} bytes, {} IKE messages",
                plane.packets_in, plane.bytes_in, plane.ike_in
            ),
        ),
        (
            "out",
            format!(
                "{} packets, {} bytes, {} IKE messages",
                plane.packets_out, plane.bytes_out, plane.ike_out
            ),
        ),
    ];
    rows.extend(s.confirm_by_ms.map(|at| {
        let at = super::listed::moment(at);
        (
            "rollback",
            format!("at {at}, unless `ctl config confirm` keeps the policy"),
        )
    }));
    rows.extend(redirect_rows(s));
    rows.extend(relaying::rows(s));
    for (reason, n) in sorted(&plane.drops) {
        rows.push(("dropped", format!("{n} packets: {reason}")));
    }
    for (reason, n) in sorted(&s.ike_drops) {
        rows.push(("dropped", format!("{n} IKE messages: {reason}")));
    }
    rows.into_iter()
        .fold(String::new(), |mut out, (name, value)| {
            let _ = writeln!(out, "{name:<12}{value}");
            out
        })
}

/// The drained gateways and the redirect counters, as far as there are any.
fn redirect_rows(s: &GetStatusResponse) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for (gateway, to) in BTreeMap::from_iter(&s.drained_gateways) {
        rows.push((
            "drained",
            format!("gateway {gateway} sends new peers to {to}"),
        ));
    }
    for (verb, counts) in [
        ("sent", &s.redirects_sent),
        ("followed", &s.redirects_followed),
    ] {
        for (place, n) in sorted(counts) {
            rows.push(("redirects", format!("{n} {verb}: {place}")));
        }
    }
    rows
}

/// The member's role in the cluster, and the cluster's generation.
pub(super) fn cluster_line(s: &GetStatusResponse) -> String {
    let role = match (s.without_majority_ms, s.leads, s.leader.as_str()) {
        (Some(ms), ..) => format!("no quorum for {}: nothing is committed", duration(ms)),
        (_, true, _) => "leads".to_owned(),
        (_, false, "") => "no leader".to_owned(),
        (_, false, leader) => format!("follows {leader}"),
    };
    format!("{role}, generation {}", s.generation)
}

fn sorted(map: &std::collections::HashMap<String, u64>) -> BTreeMap<&str, u64> {
    map.iter().map(|(k, v)| (k.as_str(), *v)).collect()
}

/// Formats the output of `sas`. `now_ms` is the Unix time from which ages are counted.
pub(super) fn sas(sas: &[IkeSa], now_ms: u64) -> String {
    let mut out = ike_table(sas, now_ms);
    let head = [
        "CHILD SA",
        "NAME",
        "IKE SA",
        "STATE",
        "OUT",
        "LOCAL TS",
        "REMOTE TS",
        "IN/OUT BYTES",
    ];
    let children = sas
        .iter()
        .flat_map(|sa| sa.children.iter().map(move |c| (sa, c)))
        .map(|(sa, c)| {
            let bytes = match &c.stats {
                Some(stats) => format!("{}/{}", stats.bytes_in, stats.bytes_out),
                // The serving member reported no counters.
                None => "-".to_owned(),
            };
            [
                spi32(c.spi_in),
                child_name(c),
                spi64(sa.id),
                child_state(c).to_owned(),
                spi32(c.spi_out),
                c.local_ts.join(","),
                evergate_proto::with_aliases(&c.remote_ts, &c.aliases, ","),
                bytes,
            ]
        });
    let children: Vec<_> = children.collect();
    if !children.is_empty() {
        out.push('\n');
        out += &table(head, children);
    }
    out += &relaying::children(sas);
    let drops = drops(sas);
    if !drops.is_empty() {
        out.push('\n');
        out += &table(["DROPPED FOR", "NAME", "PACKETS", "REASON"], drops);
    }
    out
}

/// The name of a Child SA, with its place among per-CPU ones.
fn child_name(c: &ChildSa) -> String {
    match c.cpu {
        Some(cpu) => format!("{} (CPU {cpu})", c.name),
        None if c.per_cpu => format!("{} (fallback)", c.name),
        None => c.name.clone(),
    }
}

fn ike_table(sas: &[IkeSa], now_ms: u64) -> String {
    let head = [
        "IKE SA",
        "CONNECTION",
        "PHASE",
        "TRAFFIC",
        "ROLE",
        "MEMBER",
        "LOCAL",
        "REMOTE",
        "PEER",
        "SUITE",
        "AGE",
        "REKEY IN",
    ];
    let ikes = sas.iter().map(|sa| {
        [
            spi64(sa.id),
            sa.connection.clone(),
            phase(sa).to_owned(),
            super::observed::cell(sa.observed.as_ref(), now_ms),
            if sa.initiator {
                "initiator"
            } else {
                "responder"
            }
            .to_owned(),
            sa.member.clone(),
            sa.local.clone(),
            if sa.tcp {
                format!("{} (TCP)", sa.remote)
            } else {
                sa.remote.clone()
            },
            peer(sa),
            sa.suite.clone(),
            duration(now_ms.saturating_sub(sa.created_ms)),
            sa.rekey_at_ms
                .map_or_else(|| "-".to_owned(), |at| duration(at.saturating_sub(now_ms))),
        ]
    });
    table(head, ikes.collect())
}

/// Returns drop counts per Child SA and reason.
fn drops(sas: &[IkeSa]) -> Vec<[String; 4]> {
    let children = sas.iter().flat_map(|sa| &sa.children);
    let counted = children.filter_map(|c| Some((c, c.stats.as_ref()?)));
    let rows = counted.flat_map(|(c, stats)| {
        let drops = sorted(&stats.drops).into_iter();
        drops.map(|(reason, n)| {
            [
                spi32(c.spi_in),
                c.name.clone(),
                n.to_string(),
                reason.into(),
            ]
        })
    });
    rows.collect()
}

/// Columns as wide as their longest cell; the last one is not padded.
pub fn table<const N: usize>(head: [&str; N], rows: Vec<[String; N]>) -> String {
    let head = head.map(str::to_owned);
    let all: Vec<&[String; N]> = std::iter::once(&head).chain(&rows).collect();
    let width = |column: usize| {
        all.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    };
    let widths: [usize; N] = std::array::from_fn(width);
    let mut out = String::new();
    for row in all {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:<width$}"));
        let line = cells.collect::<Vec<_>>().join("  ");
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}

fn phase(sa: &IkeSa) -> &'static str {
    match sa.phase() {
        IkePhase::Unspecified => "unknown",
        IkePhase::Connecting => "connecting",
        IkePhase::HalfOpen => "half-open",
        IkePhase::Established => "established",
        IkePhase::Replaced => "replaced",
        IkePhase::Closed => "closed",
    }
}

fn child_state(c: &ChildSa) -> &'static str {
    match c.state() {
        ChildSaState::Unspecified => "unknown",
        ChildSaState::Standby => "standby",
        ChildSaState::Live => "live",
        ChildSaState::Replaced => "replaced",
    }
}

/// The peer's identity, with its groups and whether it has resumed.
fn peer(sa: &IkeSa) -> String {
    let mut text = sa.remote_id.clone();
    if !sa.groups.is_empty() {
        text += &format!(" [{}]", sa.groups.join(","));
    }
    if sa.resumed {
        text += " (resumed)";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_proto::admin::{ChildStats, DataPlane, Gateway};

    fn sample() -> IkeSa {
        IkeSa {
            id: 0x1234_5678_9abc_def0,
            remote_spi: 7,
            initiator: true,
            connection: "office".into(),
            member: "m2".into(),
            phase: IkePhase::Established.into(),
            local: "192.0.2.1:500".into(),
            remote: "192.0.2.2:500".into(),
            remote_id: "b.test".into(),
            suite: "aes256gcm16-prfsha384-x25519".into(),
            rekey_at_ms: Some(14_400_000),
            children: vec![ChildSa {
                name: "net".into(),
                spi_in: 0xc0ff_ee00,
                spi_out: 0xff,
                state: ChildSaState::Live.into(),
                local_ts: vec!["10.1.0.0/16".into()],
                remote_ts: vec!["10.2.0.0/16".into(), "10.3.0.0/16".into()],
                stats: Some(ChildStats {
                    bytes_in: 10,
                    bytes_out: 20,
                    ..ChildStats::default()
                }),
                ..ChildSa::default()
            }],
            ..IkeSa::default()
        }
    }

    #[test]
    fn sas_are_a_table_with_aligned_columns() {
        let half_open = IkeSa {
            phase: IkePhase::HalfOpen.into(),
            connection: "a".into(),
            ..IkeSa::default()
        };
        let expected = "\
IKE SA              CONNECTION  PHASE        TRAFFIC  ROLE       MEMBER  LOCAL          REMOTE         PEER    SUITE                         AGE    REKEY IN
0x123456789abcdef0  office      established  unknown  initiator  m2      192.0.2.1:500  192.0.2.2:500  b.test  aes256gcm16-prfsha384-x25519  1m 5s  3h 58m
0x0000000000000000  a           half-open    unknown  responder                                                                              1m 5s  -

CHILD SA    NAME  IKE SA              STATE  OUT         LOCAL TS     REMOTE TS                IN/OUT BYTES
0xc0ffee00  net   0x123456789abcdef0  live   0x000000ff  10.1.0.0/16  10.2.0.0/16,10.3.0.0/16  10/20
";
        assert_eq!(sas(&[sample(), half_open], 65_000), expected);
    }

    #[test]
    fn what_was_not_counted_is_not_zero() {
        let mut unknown = sample();
        unknown.children[0].stats = None;
        let text = sas(&[unknown], 0);
        assert!(text.ends_with("  -\n"), "{text}");
    }

    #[test]
    fn status_shows_what_was_dropped_only_if_something_was() {
        let mut s = GetStatusResponse {
            member: "m1".into(),
            version: "0.1.0".into(),
            uptime_ms: 3_725_000,
            gateways: vec![Gateway {
                id: 0,
                epoch: 3,
                active: true,
                name: String::new(),
            }],
            leads: true,
            generation: 1,
            data_plane: Some(DataPlane {
                name: "userspace".into(),
                ..DataPlane::default()
            }),
            ..GetStatusResponse::default()
        };
        let text = status(&s);
        assert!(text.starts_with("member      m1\nversion     0.1.0\nuptime      1h 2m\ncluster     leads, generation 1\ngateways    default epoch 3 active\n"), "{text}");
        assert!(!text.contains("dropped"));
        s.ike_drops.insert("malformed".into(), 4);
        assert!(status(&s).ends_with("dropped     4 IKE messages: malformed\n"));
    }
}
