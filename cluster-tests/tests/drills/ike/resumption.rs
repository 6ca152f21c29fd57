//! Session resumption (RFC 5723) with Libreswan as the client.

use evergate_cluster_tests::Result;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::member::Member;

const ESTABLISHED: &str = "initiator established IKE SA";

/// The gateway does not accept these selectors, so there is only an IKE SA.
const CLIENT: [&str; 6] = [
    "authby=secret",
    "session-resumption=yes",
    "ike=aes_gcm256-sha2_384-dh31",
    "left=192.0.2.1",
    "leftsubnet=10.99.1.0/24",
    "rightsubnet=10.99.2.0/24",
];

#[drill]
fn libreswan_resumes_and_gets_in_when_its_ticket_is_refused() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let mut connection = Connection::peer(1, V4).mirrored();
    connection.session_resumption = true;
    let mut member = Member::start(&lab, "gw", &[connection], &[])?;
    let peer = Libreswan::start(&lab, &Setup::new(Release::V5, &CLIENT))?;
    peer.whack("--initiate")?;
    peer.logs(ESTABLISHED, 1)?;

    // Suspending sends a Delete, which would end the ticket (RFC 5723 §6.2) if it arrived.
    member.kill9()?;
    peer.whack("--suspend")?;
    peer.logs("deleting IKE SA", 1)?;
    member.start_again(&[])?;
    peer.whack("--initiate")?;
    peer.logs(ESTABLISHED, 2)?;
    assert!(member.ctl(&["sas"])?.contains("(resumed)"));

    // A member that has lost its state has other ticket keys.
    peer.whack("--suspend")?;
    member.kill9()?;
    std::fs::remove_dir_all(member.dir().join("state"))?;
    member.start_again(&[])?;
    peer.whack("--initiate")?;
    peer.logs(ESTABLISHED, 3)?;
    assert!(member.status()?["ike_drops"]["ticket_invalid"].as_u64() >= Some(1));
    lab.passed();
    Ok(())
}
