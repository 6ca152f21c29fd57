//! Single datagrams, for drills that ask where one arrives.

use anyhow::ensure;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::io::ErrorKind;
use std::net::UdpSocket;

/// Sends a datagram until it arrives, whole, at a socket.
pub(crate) fn arrives(from: &UdpSocket, at: &UdpSocket, payload: &[u8]) -> Result<()> {
    let to = at.local_addr()?;
    until(
        secs(30),
        &format!("{} bytes reach {to}", payload.len()),
        || {
            from.send_to(payload, to)?;
            has(at, payload)
        },
    )
}

/// Fails if a socket has received this datagram.
pub(crate) fn never_came(at: &UdpSocket, payload: &[u8]) -> Result<()> {
    let text = String::from_utf8_lossy(payload);
    ensure!(!has(at, payload)?, "{text:?} went the wrong way");
    Ok(())
}

/// Reads what a socket has received, and returns whether this datagram is among it.
fn has(at: &UdpSocket, payload: &[u8]) -> Result<bool> {
    at.set_read_timeout(Some(millis(200)))?;
    let mut buffer = vec![0; 1 << 16];
    for _ in 0..10_000 {
        match at.recv(&mut buffer) {
            Ok(len) if buffer[..len] == *payload => return Ok(true),
            Err(e) if e.kind() == ErrorKind::WouldBlock => break,
            _ => {}
        }
    }
    Ok(false)
}
