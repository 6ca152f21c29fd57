//! Access rules and rate limits on the kernel's data plane, and on the kernel of Debian 12.

use super::ctl;
use super::reach::{AT_ONCE, DATABASE, Reach, TO_WIKI, WIKI};
use crate::kernel_plane::in_kernel;
use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo};
use evergate_cluster_tests::eap::{Eap, USER};
use evergate_cluster_tests::inner::Download;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

#[drill(guest)]
fn rules_and_rates_hold_in_the_kernel() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Eap::password().setup(&pki)?.both(in_kernel);
    setup.esp = Esp::Kernel;
    let duo = Duo::start(&setup)?;
    for line in [
        format!("set connection {C1} access_rules=true"),
        format!("set access wiki --create users={USER} {TO_WIKI}"),
        format!("set quota all --create users={USER} rate=1Mbit"),
    ] {
        ctl(&duo.member, &line)?;
    }
    duo.peer.initiate(C1, C1)?;
    let reach = Reach(&duo.lab, "peer1");
    reach.as_explained((&duo.member, USER), &[WIKI], &[DATABASE])?;
    Download::start(&duo.lab, "peer1", WIKI)?.keeps_rate(1_000_000)?;
    ctl(&duo.member, "set access wiki to=10.10.2.10[tcp/8002]")?;
    reach.opens(DATABASE, AT_ONCE)?;
    reach.only(&[DATABASE], &[WIKI])?;
    duo.finish().map(drop)
}

#[drill(guest)]
fn a_firewall_reload_leaves_the_rules_of_the_user_space_plane() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut duo = Duo::start(&Eap::password().setup(&pki)?)?;
    ctl(
        &duo.member,
        &format!("set connection {C1} access_rules=true"),
    )?;
    let shown = "nft -a list ruleset | grep '^table inet evergate-access'";
    let table = || duo.lab.exec("gw", &["sh", "-c", shown]);
    until(secs(30), "there is a table", || table().map(|_| true))?;
    // A table that was restored would have another handle.
    let before = table()?;
    duo.lab.exec("gw", &["nft", "flush", "ruleset"])?;
    ensure!(table()? == before, "the table was removed");
    // No packet was sent, so there is no capture to check.
    duo.lab.passed();
    Ok(())
}
