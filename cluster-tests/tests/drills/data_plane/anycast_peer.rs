//! A peer that is many machines, each counting its own packets: no replay window would fit.

use super::datagram::arrives;
use evergate_cluster_tests::capture::packets;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::packet::Body;
use evergate_cluster_tests::raw::socket;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::net::IpAddr;

#[drill]
fn without_a_window_a_number_is_taken_again_but_moves_nothing() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.actions += "\nreplay_window = 0";
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let host = socket(&duo.lab, "host", "10.10.2.10:9")?;
    let peer = socket(&duo.lab, "peer1", "10.10.1.1:9")?;
    arrives(&peer, &host, b"once more")?;
    let again = socket(&duo.lab, "peer1", "192.0.2.1:0")?;
    let from = V4.outer(1).parse::<IpAddr>()?;
    host.set_read_timeout(Some(millis(200)))?;
    // This reads all that the peer has sent before.
    arrives(&peer, &host, b"the newest")?;
    until(secs(30), "a recorded packet is delivered", || {
        let recorded = packets(&duo.capture.so_far()?);
        for packet in recorded.iter().filter(|p| p.src == from).take(100) {
            if let Body::Esp { bytes, .. } = &packet.body {
                again.send_to(bytes, "192.0.2.2:4500")?;
            }
        }
        let mut buffer = [0; 64];
        let len = host.recv(&mut buffer)?;
        Ok(&buffer[..len] == b"once more")
    })?;
    arrives(&host, &peer, b"the peer is where it was")?;
    duo.finish().map(drop)
}
