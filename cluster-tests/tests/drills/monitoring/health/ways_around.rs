//! The gateway acts on what it knows of a peer, and does not wait for its retransmissions to end.

use super::{has, words};
use anyhow::ensure;
use evergate_cluster_tests::outage::{is_answered, is_cleared, is_not_reported};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, lab::Lab, member::Member, secs, until};
use std::time::Instant;

/// Far less than the retransmissions take.
const SOON: std::time::Duration = secs(60);

/// A member with a site at `peer1`. The host `peer3` is a second way to the same network.
struct TwoWays {
    first: StrongSwan,
    file: String,
    member: Member,
    lab: Lab,
}

fn add_site(member: &Member, name: &str, n: u8) -> Result<String> {
    let file = member.ctl(&words(&format!(
        "site add {name} --peer 192.0.2.{n} --remote-net 10.10.{n}.0/24 --local-net 10.10.2.0/24"
    )))?;
    Ok(file.replace("start_action = start", "start_action = none"))
}

impl TwoWays {
    fn start() -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        lab.add_peer(3)?;
        lab.ip("peer3", "addr add 10.10.1.1/24 dev lo")?;
        let member = Member::start_with(&lab, "gw", &[], &[], &[])?;
        let file = add_site(&member, "branch", 1)?;
        let first = StrongSwan::shipped(&lab, "peer1", Esp::InUdp, &file)?;
        Ok(Self {
            first,
            file,
            member,
            lab,
        })
    }

    fn await_traffic(&self, what: &str) -> Result<()> {
        let began = Instant::now();
        until(SOON, what, || is_answered(&self.lab))?;
        eprintln!("{what} after {:.1?}", began.elapsed());
        Ok(())
    }

    fn cut(&self, host: &str, is_cut: bool) -> Result<()> {
        let verb = if is_cut { "-A" } else { "-D" };
        let rule = format!("iptables {verb} INPUT -s 192.0.2.2 -j DROP");
        self.lab.exec(host, &words(&rule)).map(drop)
    }

    /// Cuts the first way, and checks that its IKE SA is kept while the second takes over.
    fn lose_first_way(&self) -> Result<()> {
        self.await_traffic("the first way works")?;
        self.cut("peer1", true)?;
        ensure!(!is_answered(&self.lab)?, "the second way was in use");
        self.await_traffic("the second way works")?;
        has(&self.member.ctl(&["sas"])?, "192.0.2.1:")
    }

    fn finish(mut self) -> Result<()> {
        self.member.stop()?;
        self.lab.passed();
        Ok(())
    }
}

#[drill(idle)]
fn the_next_address_of_a_silent_peer_is_called() -> Result<()> {
    let ways = TwoWays::start()?;
    let both = "set connection branch remote_addrs=192.0.2.1,192.0.2.3";
    ways.member.ctl(&words(both))?;
    let second = StrongSwan::shipped(&ways.lab, "peer3", Esp::InUdp, &ways.file)?;
    ways.lose_first_way()?;
    is_cleared(&ways.member, || is_answered(&ways.lab))?;
    is_not_reported(&ways.member, || is_answered(&ways.lab))?;

    ways.cut("peer1", false)?;
    until(SOON, "the first address is heard again", || {
        Ok(ways.member.ctl(&["sas"])?.contains("idle"))
    })?;
    ways.cut("peer3", true)?;
    ways.await_traffic("the first way works again")?;
    is_cleared(&ways.member, || is_answered(&ways.lab))?;
    ensure!(ways.first.logged("established between")? == 1);
    drop(second);
    ways.finish()
}

#[drill(idle)]
fn a_standby_tunnel_sends_while_the_preferred_one_is_silent() -> Result<()> {
    let ways = TwoWays::start()?;
    let file = add_site(&ways.member, "standby", 3)?.replace("10.10.3.0", "10.10.1.0");
    ways.await_traffic("the preferred tunnel is up")?;
    ways.member.ctl(&words(
        "set connection standby children.net.remote_ts=10.10.1.0/24 children.net.priority=1",
    ))?;
    let second = StrongSwan::shipped(&ways.lab, "peer3", Esp::InUdp, &file)?;
    until(SOON, "the standby is up", || {
        Ok(second.logged("established with SPIs")? > 0)
    })?;
    ways.lose_first_way()?;
    ways.cut("peer1", false)?;
    is_cleared(&ways.member, || is_answered(&ways.lab))?;
    ways.cut("peer3", true)?;
    ensure!(is_answered(&ways.lab)?, "the standby still sends");
    ensure!(ways.first.logged("established between")? == 1);
    drop(second);
    ways.finish()
}

#[drill(idle)]
fn a_corrected_address_is_called_and_a_removed_site_is_not() -> Result<()> {
    let ways = TwoWays::start()?;
    let member = &ways.member;
    let is_called = |address: &str, expected: bool| {
        until(SOON, address, || {
            Ok(member.ctl(&["sas"])?.contains(address) == expected)
        })
    };
    member.ctl(&words(
        "set connection branch remote_addrs=192.0.2.51 --force",
    ))?;
    add_site(member, "gone", 52)?;
    is_called("192.0.2.51", true)?;
    is_called("192.0.2.52", true)?;
    member.ctl(&words("set connection branch remote_addrs=192.0.2.1"))?;
    ways.await_traffic("the corrected address works")?;
    member.ctl(&words("site remove gone"))?;
    is_called("192.0.2.51", false)?;
    is_called("192.0.2.52", false)?;
    ways.finish()
}
