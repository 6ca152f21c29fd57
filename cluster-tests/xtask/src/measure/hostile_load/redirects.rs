//! The gateway's CPU time for a redirect in IKE_SA_INIT, beside that for a full IKE_SA_INIT with
//! its key exchange and commit. All threads count, with their time in the kernel.

use super::{attacker::first_message, gateway::Alone, say};
use anyhow::ensure;
use evergate_cluster_tests::lab::{Family, GATEWAY};
use evergate_cluster_tests::{Result, millis, secs};
use evergate_testkit::usage::Usage;
use std::net::UdpSocket;
use std::time::Instant;

/// The first key exchanges of common clients, cheapest first.
const GROUPS: [&str; 3] = ["x25519", "ecp256", "modp2048"];

/// Limits under which every request gets its key exchange, without a cookie.
const LIMITS: &str = "[limits]\ncookie_threshold = 100000\ncookie_threshold_ip = 0\n\
                      block_threshold = 100000\nhalf_open = 100000\n";

/// Requests sent at once: enough to share commits, too few to overflow a queue.
const BURST: u32 = 32;

/// Measures and prints a table.
pub(crate) fn measure() -> Result<()> {
    say("responses per CPU second    full  redirect   times (goal: 20)")?;
    for group in GROUPS {
        let mut alone = Alone::start_with(&[1], LIMITS)?;
        let proposal = format!("aes256gcm16-prfsha384-{group}");
        let request = first_message(&alone.lab, "peer1", &proposal)?;
        alone
            .member
            .ctl(&["drain", "--redirect", "--to", "192.0.2.99"])?;
        let redirects = per_cpu_second(&mut alone, &request, is_redirect)?;
        alone.member.ctl(&["drain", "--redirect", "--undo"])?;
        let full = per_cpu_second(&mut alone, &request, has_responder_spi)?;
        let times = redirects / full;
        say(&format!(
            "{group:<24}{full:>8.0}{redirects:>10.0}{times:>8.1}"
        ))?;
        alone.lab.passed();
    }
    Ok(())
}

fn is_redirect(response: &[u8]) -> bool {
    const REDIRECT: [u8; 2] = 16407_u16.to_be_bytes();
    !has_responder_spi(response) && response.get(34..36) == Some(&REDIRECT)
}

fn has_responder_spi(response: &[u8]) -> bool {
    response.get(8..16).is_some_and(|spi| spi != [0; 8])
}

/// Sends copies of a request, each with its own SPI, and counts the responses.
fn per_cpu_second(alone: &mut Alone, request: &[u8], expected: fn(&[u8]) -> bool) -> Result<f64> {
    let socket = alone
        .lab
        .on("peer1", || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    socket.connect((Family::V4.outer(GATEWAY), 500))?;
    socket.set_nonblocking(true)?;
    let gateway = [alone.member.process()?.pid()];
    let (mut request, mut buffer) = (request.to_vec(), [0; 4096]);
    let (mut spi, mut answered) = (0_u64, 0_u32);
    let (before, began) = (Usage::of(&gateway)?.cpu, Instant::now());
    while began.elapsed() < secs(4) {
        for _ in 0..BURST {
            spi += 1;
            request[..8].copy_from_slice(&spi.to_be_bytes());
            socket.send(&request)?;
        }
        for _ in 0..BURST {
            let Some(length) = receive(&socket, &mut buffer) else {
                break;
            };
            ensure!(
                expected(&buffer[..length]),
                "unexpected: {:x?}",
                &buffer[..length]
            );
            answered += 1;
        }
    }
    ensure!(answered > 0, "the gateway does not answer");
    Ok(f64::from(answered) / (Usage::of(&gateway)?.cpu - before).as_secs_f64())
}

/// Polls for a response. Blocking would charge the gateway for waking this thread, which a client
/// on another machine does not.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Option<usize> {
    (0..500).find_map(|_| {
        socket
            .recv(buffer)
            .inspect_err(|_| std::thread::sleep(millis(1)))
            .ok()
    })
}
