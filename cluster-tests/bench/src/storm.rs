//! Clients that all connect at once, as after an outage of their network.
//!
//! Their key pairs are made beforehand, so that the first messages leave as fast as one thread can
//! send. A client that gives up begins again. A client is done once an echo request has been
//! answered through its tunnel.

use super::{echo::Tunnel, load::Load};
use evergate_esp::spi_of;
use std::{
    collections::{HashMap, VecDeque},
    net::Ipv4Addr,
    time::{Duration, Instant},
};

/// The time after which an unanswered echo request is repeated.
const REPEAT: Duration = Duration::from_secs(1);

/// Connects `count` more clients, which send to the host `to`. Returns the time that each has
/// needed, for those that are done within the timeout.
///
/// # Errors
/// If the sockets fail, or a client has no IPv4 address.
pub(super) fn run(
    load: &mut Load<'_>,
    count: u32,
    to: Ipv4Addr,
    timeout: Duration,
) -> anyhow::Result<Vec<Duration>> {
    load.take_outcomes();
    let began = load.begin_together(count)?;
    let mut times = Vec::new();
    let mut unanswered: HashMap<u32, Tunnel> = HashMap::new();
    let mut requests: VecDeque<(Instant, u32)> = VecDeque::new();
    while times.len() < count as usize && began.elapsed() < timeout {
        load.serve(&mut |packet| {
            let Some(spi) = spi_of(packet) else { return };
            let is_answer = |tunnel: &Tunnel| matches!(tunnel.open(packet), Ok(Some(_)));
            if unanswered.get(&spi).is_some_and(is_answer) {
                unanswered.remove(&spi);
                times.push(began.elapsed());
            }
        })?;
        let now = Instant::now();
        for (number, sa) in load.take_outcomes() {
            match load.child_of(sa) {
                Some((link, child)) => {
                    let tunnel = Tunnel::new(link, child)?;
                    requests.push_front((now, tunnel.spi()));
                    unanswered.insert(tunnel.spi(), tunnel);
                }
                None => load.start(number)?,
            }
        }
        while let Some((_, spi)) = requests.pop_front_if(|(at, _)| *at <= now) {
            if let Some(tunnel) = unanswered.get(&spi) {
                load.send_esp(tunnel.link, &tunnel.request(to, 0)?);
                requests.push_back((now + REPEAT, spi));
            }
        }
    }
    Ok(times)
}
