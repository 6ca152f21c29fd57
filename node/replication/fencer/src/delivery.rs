//! Sends a fence proof to several members at once, so that an unreachable member does not delay the
//! others.

use evergate_interconnect::FenceProof;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, Socket, Type};
use std::{
    io,
    net::SocketAddr,
    os::fd::AsFd,
    time::{Duration, Instant},
};
use tracing::debug;

/// Connects to each member with a firewall mark, and returns the members to which the fence proof
/// was sent within the time limit.
pub(crate) fn deliver(
    proof: &FenceProof,
    members: &[SocketAddr],
    mark: u32,
    limit: Duration,
) -> Vec<SocketAddr> {
    let end = Instant::now() + limit;
    let begin = |&member: &SocketAddr| {
        let failed = |error: &io::Error| debug!(%member, %error, "no connection");
        Some((member, dial(member, mark).inspect_err(failed).ok()?))
    };
    let mut calls: Vec<(SocketAddr, Socket)> = members.iter().filter_map(begin).collect();
    let mut told = Vec::new();
    loop {
        calls.retain(|(member, socket)| {
            match socket.send_with_flags(proof.reveal(), libc::MSG_NOSIGNAL) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) => debug!(%member, %error, "no connection"),
                Ok(_) => told.push(*member),
            }
            false
        });
        let left = PollTimeout::try_from(end.saturating_duration_since(Instant::now()));
        let sockets = calls.iter().map(|(_, socket)| socket.as_fd());
        let mut sockets: Vec<_> = sockets
            .map(|s| PollFd::new(s, PollFlags::POLLOUT))
            .collect();
        let left = left.unwrap_or(PollTimeout::ZERO);
        if sockets.is_empty() || !poll(&mut sockets, left).is_ok_and(|ready| ready > 0) {
            return told;
        }
    }
}

/// Begins to connect.
fn dial(member: SocketAddr, mark: u32) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(member),
        Type::STREAM.nonblocking(),
        None,
    )?;
    socket.set_mark(mark)?;
    match socket.connect(&member.into()) {
        Err(e) if e.raw_os_error() != Some(libc::EINPROGRESS) => Err(e),
        _ => Ok(socket),
    }
}
