//! An attacker that initiates IKE SAs as fast as one CPU allows, from any number of addresses.

use anyhow::{Context, ensure};
use evergate_cluster_tests::lab::{Family, GATEWAY, Lab};
use evergate_cluster_tests::member::bench_binary;
use evergate_cluster_tests::process::{output, run};
use evergate_cluster_tests::raw::Random;
use evergate_cluster_tests::{Result, secs};
use nix::cmsg_space;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use nix::unistd::{Pid, gettid};
use serde_json::{Value, json};
use std::io::{IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

/// The attacker's 131,072 addresses, from the range reserved for benchmarks.
const NETWORK: &str = "198.18.0.0/15";
const FIRST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const ADDRESSES: u64 = 1 << 17;

/// Number of messages sent between polls for responses.
const AT_ONCE: usize = 16;

/// The attacker's handling of responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseHandling {
    /// Ignores responses, as if its source address were spoofed.
    Blind,
    /// Returns cookies, forcing a key exchange for each.
    Present,
}

/// Counters of messages sent and responses received.
#[derive(Debug, Default)]
struct Counts {
    first_messages: u64,
    cookies: u64,
    half_open: u64,
}

/// An attacker that runs until stopped.
#[derive(Debug)]
pub(crate) struct Attacker {
    began: Instant,
    over: Arc<AtomicBool>,
    thread: JoinHandle<Result<Counts>>,
}

/// Assigns the attacker's addresses to a lab host and gives the gateway a route to them.
pub(crate) fn settle(lab: &Lab, host: &str, n: u8) -> Result<()> {
    lab.ip(host, &format!("route add local {NETWORK} dev lo"))?;
    let way = format!("route add {NETWORK} via {}", Family::V4.outer(n));
    lab.ip("gw", &way)
}

/// The first message of a peer with this proposal.
pub(crate) fn first_message(lab: &Lab, host: &str, proposal: &str) -> Result<Vec<u8>> {
    let responder = lab.on(host, || Ok(UdpSocket::bind("127.0.0.1:500")?))?;
    responder.set_read_timeout(Some(secs(20)))?;
    let program = bench_binary()?;
    let namespace = lab.namespace(host);
    let peer = ["ip", "netns", "exec", &namespace, &program];
    let begin = ["handshake", "--against", "127.0.0.1"];
    let once = ["--count", "1", "--timeout", "1", "--psk", "none"];
    let which = ["--proposal", proposal];
    // Nobody answers it.
    output(&[&peer[..], &begin, &once, &which].concat(), &[])?;
    let mut buffer = [0; 4096];
    let length = responder.recv(&mut buffer).context("no first message")?;
    Ok(buffer[..length].to_vec())
}

impl Attacker {
    /// Starts sending copies of `message`, each with its own SPI.
    pub(crate) fn start(
        lab: &Lab,
        host: &str,
        message: &[u8],
        manner: ResponseHandling,
    ) -> Result<Self> {
        let socket = lab.on(host, || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        let over = Arc::new(AtomicBool::new(false));
        let (message, until) = (message.to_vec(), Arc::clone(&over));
        let thread = std::thread::spawn(move || flood(&socket, &message, manner, &until));
        Ok(Self {
            began: Instant::now(),
            over,
            thread,
        })
    }

    /// Stops the attack and returns its counters.
    pub(crate) fn stop(self) -> Result<Value> {
        self.over.store(true, Ordering::Relaxed);
        let took = self.began.elapsed().as_secs_f64();
        let counts = self.thread.join();
        let counts = counts.map_err(|_| anyhow::anyhow!("the unauthenticated peer panicked"))??;
        ensure!(
            counts.first_messages > 0,
            "the unauthenticated peer has sent nothing"
        );
        Ok(json!({
            "first_messages": counts.first_messages, "cookies": counts.cookies,
            "half_open": counts.half_open, "seconds": took,
        }))
    }
}

fn flood(
    socket: &UdpSocket,
    message: &[u8],
    manner: ResponseHandling,
    over: &AtomicBool,
) -> Result<Counts> {
    // Use one CPU at idle priority: a remote attacker would not compete for local CPU time.
    let thread = gettid().to_string();
    run(&["chrt", "--idle", "--pid", "0", &thread])?;
    let processors = std::thread::available_parallelism()?.get();
    let mut last = CpuSet::new();
    last.set(processors - 1)?;
    sched_setaffinity(Pid::from_raw(0), &last)?;
    let (mut counts, mut random) = (Counts::default(), Random(u64::from(std::process::id())));
    let (mut own, mut buffer) = (message.to_vec(), [0; 4096]);
    while !over.load(Ordering::Relaxed) {
        for _ in 0..AT_ONCE {
            own[..8].copy_from_slice(&random.next_u64().to_be_bytes());
            let source = u32::from(FIRST) + u32::try_from(random.next_u64() % ADDRESSES)?;
            counts.first_messages += u64::from(send(socket, &own, source.into()));
        }
        while manner == ResponseHandling::Present
            && let Some((length, here)) = receive(socket, &mut buffer)
        {
            let answer = &buffer[..length];
            if let Some(again) = with_cookie(message, answer) {
                counts.cookies += u64::from(send(socket, &again, here));
            } else if answer.get(8..16).is_some_and(|spi| spi != [0; 8]) {
                counts.half_open += 1;
            }
        }
    }
    Ok(counts)
}

/// Sends from one of the addresses. Drops the message if the buffer is full.
fn send(socket: &UdpSocket, message: &[u8], source: Ipv4Addr) -> bool {
    let info = libc::in_pktinfo {
        ipi_ifindex: 0,
        ipi_spec_dst: libc::in_addr {
            s_addr: u32::from(source).to_be(),
        },
        ipi_addr: libc::in_addr { s_addr: 0 },
    };
    let gateway = Ipv4Addr::new(192, 0, 2, GATEWAY);
    let to = SockaddrIn::from(SocketAddrV4::new(gateway, 500));
    let (parts, from) = (
        [IoSlice::new(message)],
        [ControlMessage::Ipv4PacketInfo(&info)],
    );
    let flags = MsgFlags::MSG_DONTWAIT;
    sendmsg(socket.as_raw_fd(), &parts, &from, flags, Some(&to)).is_ok()
}

/// Receives a datagram and returns its length and destination address.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Option<(usize, Ipv4Addr)> {
    let (mut parts, mut space) = ([IoSliceMut::new(buffer)], cmsg_space!(libc::in_pktinfo));
    let (fd, flags) = (socket.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
    let received = recvmsg::<SockaddrIn>(fd, &mut parts, Some(&mut space), flags).ok()?;
    let here = received.cmsgs().ok()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Ipv4Addr::from(u32::from_be(info.ipi_addr.s_addr)))
        }
        _ => None,
    });
    Some((received.bytes, here?))
}

/// Rebuilds the first message with the cookie that a response asks for (RFC 7296 §2.6).
fn with_cookie(message: &[u8], answer: &[u8]) -> Option<Vec<u8>> {
    const HEADER: usize = 28;
    const NOTIFY: u8 = 41;
    const COOKIE: [u8; 2] = [0x40, 6];
    if answer.get(16) != Some(&NOTIFY) || answer.get(34..36) != Some(&COOKIE) {
        return None;
    }
    let (header, payloads) = message.split_at_checked(HEADER)?;
    let mut cookie = answer.get(HEADER..)?.to_vec();
    *cookie.first_mut()? = header[16]; // what follows it
    let length = u32::try_from(message.len() + cookie.len()).ok()?;
    let again = [
        &answer[..8],
        &header[8..16],
        &[NOTIFY],
        &header[17..24],
        &length.to_be_bytes(),
        &cookie,
        payloads,
    ];
    Some(again.concat())
}
