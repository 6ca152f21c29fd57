//! What `status` and `sas` show of the packets that members relay to each other.

use super::tables::{counted, spi32, table};
use evergate_proto::admin::{GetStatusResponse, IkeSa, RelayedPackets};

/// The lines of `status`, if the member reports on relaying.
pub(super) fn rows(status: &GetStatusResponse) -> Vec<(&'static str, String)> {
    let Some(relaying) = &status.relaying else {
        return Vec::new();
    };
    let kinds = |packets: RelayedPackets| {
        format!(
            "{} ESP, {} IKE, {} protected, {} replies",
            packets.esp, packets.ike, packets.protected, packets.replies
        )
    };
    let sent = relaying.sent.unwrap_or_default();
    let received = relaying.received.unwrap_or_default();
    let delivered = status.data_plane.as_ref().map_or(0, |p| p.packets_in);
    // A relayed packet that is dropped counts as received, but not as delivered.
    let percent = 100.0 * received.esp as f64 / delivered.max(received.esp).max(1) as f64;
    let share = format!(
        "{percent:.1} % of inbound ESP since startup, {} now; {} moved away",
        counted(relaying.child_sas, "Child SA"),
        counted(relaying.moved_sas, "IKE SA")
    );
    vec![
        ("relay in", kinds(received)),
        ("relay out", kinds(sent)),
        ("by relay", share),
    ]
}

/// The number of packets that the member has relayed to others.
pub(super) fn sent(status: &GetStatusResponse) -> u64 {
    let sent = status.relaying.and_then(|relaying| relaying.sent);
    sent.map_or(0, |p| p.esp + p.ike + p.protected + p.replies)
}

/// An empty line and the table of the Child SAs whose packets are relayed, if there are any.
pub(super) fn children(sas: &[IkeSa]) -> String {
    let rows = sas.iter().flat_map(|sa| {
        sa.children.iter().filter_map(|child| {
            let relay = child.stats.as_ref()?.relayed_by.clone()?;
            let spi = spi32(child.spi_in);
            let name = child.name.clone();
            Some([spi, name, relay, sa.member.clone()])
        })
    });
    let rows: Vec<[String; 4]> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    let head = ["RELAYED FOR", "NAME", "ARRIVES AT", "SERVED BY"];
    format!("\n{}", table(head, rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_proto::admin::{ChildSa, ChildStats, DataPlane, Relaying};

    fn share(esp: u64, packets_in: u64) -> String {
        let status = GetStatusResponse {
            relaying: Some(Relaying {
                received: Some(RelayedPackets {
                    esp,
                    ..RelayedPackets::default()
                }),
                child_sas: 1,
                ..Relaying::default()
            }),
            data_plane: Some(DataPlane {
                packets_in,
                ..DataPlane::default()
            }),
            ..GetStatusResponse::default()
        };
        rows(&status).remove(2).1
    }

    #[test]
    fn the_share_of_relayed_esp_is_between_none_and_all() {
        assert_eq!(
            share(25, 1000),
            "2.5 % of inbound ESP since startup, 1 Child SA now; 0 IKE SAs moved away"
        );
        assert!(share(0, 0).starts_with("0.0 %"));
        assert!(share(9, 3).starts_with("100.0 %"));
        assert!(rows(&GetStatusResponse::default()).is_empty());
    }

    #[test]
    fn only_relayed_child_sas_are_listed() {
        let child = |spi_in, relayed_by: Option<&str>| ChildSa {
            name: "net".into(),
            spi_in,
            stats: Some(ChildStats {
                relayed_by: relayed_by.map(str::to_owned),
                ..ChildStats::default()
            }),
            ..ChildSa::default()
        };
        let sa = IkeSa {
            member: "m1".into(),
            children: vec![child(1, None), child(2, Some("m3"))],
            ..IkeSa::default()
        };
        let expected = "
RELAYED FOR  NAME  ARRIVES AT  SERVED BY
0x00000002   net   m3          m1
";
        assert_eq!(children(&[sa]), expected);
    }
}
