//! Hosts that protect the traffic among them with one connection, which names no peer.

use crate::credentials::openssl::Files;
use evergate_cluster_tests::{
    Result,
    lab::Lab,
    pings::Pings,
    sa::{Endpoint, Spis},
    secs, until,
};

/// The same for every host.
const MESH: &str = "[connections.mesh.children.hosts]
mode = 'transport'
remote_ts = ['192.0.2.0/29']
start_action = 'trap'
[secrets.mesh]
secret = 'of all hosts'
";

#[drill]
fn traffic_to_any_host_sets_up_a_tunnel_with_it() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let first = lab.add_peer(1)?;
    let second = lab.add_peer(3)?;
    let host = files.member(&lab, "gw", MESH)?;
    // A host that offers the whole network gets its own address only.
    let greedy = MESH.replace("mode =", "local_ts = ['192.0.2.0/28']\nmode =");
    let _others = [
        files.member(&lab, &first, MESH)?,
        files.member(&lab, &second, &greedy)?,
    ];
    // A host that does not answer holds up no other.
    let _in_vain = Pings::start(&lab, "gw", "192.0.2.6", "0.2")?;
    let reaches = |from: &str, to: &str| {
        let ping = ["ping", "-n", "-c", "1", "-W", "1", to];
        until(secs(60), to, || lab.exec(from, &ping).map(|_| true))
    };
    reaches("gw", "192.0.2.3")?;
    reaches("gw", "192.0.2.1")?;
    assert_eq!(Spis::of(&host.sas()?).child.len(), 2);
    let listed = host.ctl(&["sas", "--json"])?;
    assert!(
        listed.contains("192.0.2.3/32") && !listed.contains("/29"),
        "{listed}"
    );
    reaches(&first, "192.0.2.3")?;
    lab.passed();
    Ok(())
}
