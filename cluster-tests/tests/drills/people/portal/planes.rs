//! Access rules on each path that a packet can take through a member.

use super::ctl;
use super::reach::{AT_ONCE, DATABASE, Reach, TO_WIKI, WIKI};
use crate::data_plane::kernel_plane::in_kernel;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::eap::{Eap, USER};
use evergate_cluster_tests::inner::Download;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;

/// Connects a user who has one rule, calls `meanwhile`, and changes the rule under the tunnel.
fn rules_hold(change: fn(&mut Setup), meanwhile: fn(&Duo) -> Result<()>) -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Eap::password().setup(&pki)?;
    change(&mut setup);
    let duo = Duo::start(&setup)?;
    for line in [
        format!("set connection {C1} access_rules=true"),
        format!("set access wiki --create users={USER} {TO_WIKI}"),
    ] {
        ctl(&duo.member, &line)?;
    }
    duo.peer.initiate(C1, C1)?;
    let reach = Reach(&duo.lab, "peer1");
    reach.never(DATABASE)?;
    meanwhile(&duo)?;
    reach.as_explained((&duo.member, USER), &[WIKI], &[DATABASE])?;
    ctl(&duo.member, "set access wiki to=10.10.2.10[tcp/8002]")?;
    reach.opens(DATABASE, AT_ONCE)?;
    reach.only(&[DATABASE], &[WIKI])?;
    duo.finish().map(drop)
}

fn with_kernels(setup: &mut Setup) {
    in_kernel(&mut setup.gateway);
    in_kernel(&mut setup.peer);
    setup.esp = Esp::Kernel;
}

fn with_interface(setup: &mut Setup) {
    setup.gateway.actions += "\ninterface = 'people'";
    setup.gateway.tables = "[interfaces.people]\nroutes = ['10.99.0.0/24']\n".into();
}

/// Masquerades the pool, which the protected host then cannot reach in any other way.
fn masquerade(duo: &Duo) -> Result<()> {
    duo.lab.ip("host", "route replace blackhole 10.99.0.0/25")?;
    ctl(&duo.member, "set pool people masquerade=true")?;
    Reach(&duo.lab, "peer1").opens(WIKI, AT_ONCE).map(drop)
}

#[drill(finds("rights", Invariant::Rights))]
fn rules_hold_on_a_tunnel_interface_with_masquerading() -> Result<()> {
    rules_hold(with_interface, masquerade)
}

#[drill]
fn rules_hold_on_the_fast_path() -> Result<()> {
    // What arrives from then on has bypassed the IP stack. IKE has zeros in the place of the SPI.
    const BLOCK: &str = "table inet none { chain input { type filter hook input priority 0; \
                 udp dport 4500 @th,64,32 != 0 drop; }; }";
    let change = |setup: &mut Setup| setup.gateway.dataplane = "fast_path = ['up0']\n";
    rules_hold(change, |duo| duo.lab.exec("gw", &["nft", BLOCK]).map(drop))
}

#[drill(guest)]
fn rules_and_rates_hold_in_the_kernel() -> Result<()> {
    rules_hold(with_kernels, |duo| {
        let reach = Reach(&duo.lab, "peer1");
        // Changes apply in their order, so the rate holds once the later rule does.
        for line in [
            format!("set quota all --create users={USER} rate=1Mbit"),
            format!("set access later --create users={USER} to=10.10.2.10[tcp/8002]"),
        ] {
            ctl(&duo.member, &line)?;
        }
        reach.opens(DATABASE, AT_ONCE)?;
        Download::start(&duo.lab, "peer1", WIKI)?.keeps_rate(1_000_000)?;
        ctl(&duo.member, "delete access later")?;
        reach.closes(DATABASE, AT_ONCE).map(drop)
    })
}

#[drill(everything, guest, long)]
fn rules_hold_in_the_kernel_on_a_tunnel_interface_with_masquerading() -> Result<()> {
    let change = |setup: &mut Setup| {
        with_kernels(setup);
        with_interface(setup);
    };
    rules_hold(change, masquerade)
}
