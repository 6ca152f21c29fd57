//! A cluster with FreeRADIUS behind it and strongSwan before it.

mod accounting;
mod dynamic;
mod logins;
mod shipped;

use evergate_cluster_tests::Result;
use evergate_cluster_tests::cluster::{Gateway, Trio};
use evergate_cluster_tests::freeradius::{FreeRadius, SECRET};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::strongswan::Esp;

const G: &str = "g1";

/// The `[radius]` table with these further lines.
fn group(lines: &str) -> String {
    format!("[radius.corp]\nsecret = \"{SECRET}\"\n{lines}\n")
}

/// Starts the members.
fn start(trio: &mut Trio) -> Result<()> {
    for member in &mut trio.members {
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    trio.active(G).map(drop)
}

/// A cluster that has the sessions of its usual peer accounted by the server at `peer5`.
fn accounted(lines: &str) -> Result<(Trio, FreeRadius)> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    for member in &trio.members {
        let header = "[connections.c1]\n";
        let tables = format!("{}{header}accounting = \"corp\"\n", group(lines));
        member.reconfigure(header, &tables)?;
    }
    let pki = Pki::new("Company", Key::P256)?;
    let mut server = FreeRadius::new(&mut trio.lab, 5, "", &pki.issue("gw.test", Key::P256)?)?;
    // On the outer network the kernel may choose the gateway's IPv6 address as the source.
    for n in [5, 11, 12, 13] {
        let address = format!("addr add 2001:db8:5::{n}/64 dev up0 nodad");
        trio.lab.ip(&format!("peer{n}"), &address)?;
    }
    server.start()?;
    start(&mut trio)?;
    Ok((trio, server))
}
