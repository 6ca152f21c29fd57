//! Access rules and rate limits on the kernel's data plane, and on the kernel of Debian 12.

use super::ctl;
use super::reach::{AT_ONCE, DATABASE, Reach, TO_WIKI, WIKI};
use crate::kernel_plane::in_kernel;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::duo::{C1, Duo};
use evergate_cluster_tests::eap::{Eap, USER};
use evergate_cluster_tests::inner::Download;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;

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
