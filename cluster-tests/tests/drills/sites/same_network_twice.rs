//! One network in two places: at two customers, which marks tell apart, or at both ends of a
//! tunnel, which cannot work.

use super::two_sites::{FAR, TwoSites};
use crate::data_plane::datagram::{arrives, never_came};
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::raw::socket;
use evergate_cluster_tests::sa::Endpoint;

/// Marks by destination port, and lets out only the ESP that has the mark of its customer. Packets
/// from the first customer pass only with theirs.
const FIREWALL: &str = "add table inet site ; \
    add chain inet site pre { type filter hook prerouting priority mangle ; } ; \
    add chain inet site out { type filter hook output priority 0 ; } ; \
    add rule inet site pre iifname in0 udp dport 1 meta mark set 0x100 ; \
    add rule inet site pre iifname in0 udp dport 3 meta mark set 0x300 ; \
    add rule inet site out ip daddr 192.0.2.1 udp sport 4500 @th,64,32 != 0 meta mark != 0x10e6 drop ; \
    add rule inet site out ip daddr 192.0.2.3 udp sport 4500 @th,64,32 != 0 meta mark != 0x30e6 drop";

#[drill]
fn marks_tell_two_customers_with_one_network_apart() -> Result<()> {
    let mut sites = TwoSites::start(|c, n| {
        (c.local_ts, c.remote_ts) = (vec!["10.10.2.0/24".into()], vec![format!("{FAR}/32")]);
        c.dataplane = "mark = \"0xe6/0xff\"\n";
        c.actions = format!(
            "mark_out = \"0x{n}00/0xf00\"\nmark_in = \"0x{n}00/0xf00\"\nset_mark_out = \"0x{n}000/0xf000\""
        );
        if n == 1 {
            c.actions += "\nset_mark_in = \"%same/0xf00\"";
        }
    })?;
    sites.lab.exec("gw", &["nft", FIREWALL])?;
    sites.member.initiate("c1", "c1")?;
    sites.member.initiate("c3", "c3")?;
    let host = socket(&sites.lab, "host", "10.10.2.10:9")?;
    let at = |peer, port: u16| socket(&sites.lab, peer, &format!("{FAR}:{port}"));
    let first = at("peer1", 1)?;
    let second = at("peer3", 3)?;
    let unmarked = [at("peer1", 7)?, at("peer3", 7)?];
    host.send_to(b"no mark", unmarked[0].local_addr()?)?;
    arrives(&host, &first, b"for the first")?;
    arrives(&host, &second, b"for the second")?;
    for socket in &unmarked {
        never_came(socket, b"no mark")?;
    }
    second.send_to(b"nobody gives it its mark", host.local_addr()?)?;
    never_came(&host, b"nobody gives it its mark")?;
    arrives(&first, &host, b"it gets its mark")?;
    let rule = "add rule inet site pre iifname \"evergate0*\" udp sport 3 meta mark set 0x300";
    sites.lab.exec("gw", &["nft", rule])?;
    arrives(&second, &host, b"the firewall gives it its mark")?;

    sites.member.kill9()?;
    host.send_to(b"this must not leak", first.local_addr()?)?;
    sites.member.start_again(&[])?;
    arrives(&host, &second, b"after a restart")?;
    sites.finish()
}

#[drill]
fn the_same_network_at_both_ends_is_an_error_with_both_lines() -> Result<()> {
    let config = "[connections.c.children.x]\nlocal_ts = ['10.10.2.0/24']\nrekey_time = '1h'\n\
                  remote_ts = ['10.9.0.0/24', '10.10.2.0/24']\n";
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, config)?;
    let checked = run(&[&binary()?, "check", file.path().to_str().context("path")?]);
    let said = checked.err().map(|e| e.to_string()).unwrap_or_default();
    let expected = "error: 10.10.2.0/24 is in local_ts (line 2) and in remote_ts (line 4)";
    ensure!(said.contains(expected), "{said}");
    Ok(())
}
