//! strongSwan 6.1 on a kernel that is newer than that of Debian 12.
//! `cluster-tests/scripts/newer-kernel` makes it.

use crate::data_plane::iptfs::has_mode;
use crate::ike::establish::both_families;
use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::Value;

/// Bursts of short pings, and pings longer than an outer packet, from both sides and in both
/// families. Ping compares the data that comes back.
fn bursts_and_long_packets(duo: &Duo) -> Result<()> {
    has_mode(&duo.member, "iptfs")?;
    both_families(duo)?;
    for (peer, host) in inside(1).iter().zip(PROTECTED) {
        for (on, from, to) in [("peer1", &peer[..], host), ("host", host, &peer[..])] {
            for size in ["72", "1300"] {
                let ping = [
                    "ping", "-nq", "-c9", "-l9", "-W30", "-Mdo", "-s", size, "-I", from, to,
                ];
                let told = duo.lab.exec(on, &ping)?;
                ensure!(told.contains(" 9 received"), "{told}");
            }
        }
    }
    Ok(())
}

/// Inner packets that the member has received on its Child SA, and the outer ones that they took.
fn received(duo: &Duo) -> Result<(u64, u64)> {
    let sas: Value = serde_json::from_str(&duo.member.ctl(&["sas", "--json"])?)?;
    let stats = &sas[0]["children"][0]["stats"];
    let number = |key: &str| stats[key].as_u64();
    let both = number("packets_in").zip(number("replay_edge"));
    both.ok_or_else(|| anyhow::anyhow!("{sas}"))
}

/// Whether the kernel needs fewer, or more, outer packets than it sends pings of this size.
fn kernel_packs(duo: &Duo, size: &str, expected: std::cmp::Ordering) -> Result<()> {
    let from = &inside(1)[0];
    let to = PROTECTED[0];
    until(secs(10), "the kernel packs pings", || {
        let before = received(duo)?;
        let ping = [
            "ping", "-nq", "-c9", "-l9", "-W30", "-s", size, "-I", from, to,
        ];
        duo.lab.exec("peer1", &ping)?;
        let after = received(duo)?;
        Ok((after.1 - before.1).cmp(&(after.0 - before.0)) == expected)
    })
}

#[drill(everything, newer_guest)]
fn iptfs_with_linux() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| c.mode = "iptfs");
    setup.esp = Esp::NewerKernel;
    setup.gateway.actions += "\niptfs_packet_size = 600";
    // Its outer packets are short, too, and wait 50 ms for more inner ones.
    setup.charon = vec!["iptfs {\n packet_size = 600\n init_delay = 50000\n }".into()];
    let mut duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    bursts_and_long_packets(&duo)?;
    kernel_packs(&duo, "56", std::cmp::Ordering::Less)?;
    kernel_packs(&duo, "1300", std::cmp::Ordering::Greater)?;
    duo.member.rekey_child(C1)?;
    let second = duo.agree_on(1, |now| now.child.is_disjoint(&first.child))?;

    // The successor's sequence numbers jump, which the kernel's reorder window has to follow.
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    duo.keeps(&second)?;
    bursts_and_long_packets(&duo)?;

    // The kernel cannot pace, but has to take our padding.
    duo.member.terminate(C1)?;
    let size = "iptfs_packet_size = 600";
    duo.member
        .reconfigure(size, &format!("{size}\niptfs_bandwidth = '480kbit'"))?;
    duo.member.ctl(&["reload"])?;
    duo.member.initiate(C1, C1)?;
    let third = duo.agree(1)?;
    duo.peer.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&third.child))?;
    bursts_and_long_packets(&duo)?;
    duo.finish().map(drop)
}
