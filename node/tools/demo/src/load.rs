//! Traffic whose rate rises and falls, so that the console's charts have something to show.

use crate::traffic::Host;
use anyhow::Result;
use std::{
    f64::consts::TAU,
    net::UdpSocket,
    thread,
    time::{Duration, Instant},
};

/// Interval between bursts.
const INTERVAL: Duration = Duration::from_millis(20);
/// Payload length in bytes, which fits into any tunnel.
const LENGTH: usize = 1200;
/// Mean packets per burst, over all tunnels: towards the peers, and from them.
const MEAN: [f64; 2] = [10.0, 4.0];

/// Sends between each pair of hosts until this process ends. Nobody reads the packets: the
/// receivers' kernel drops them once the sockets are full.
pub(crate) fn start(pairs: &[(Host, Host)]) -> Result<()> {
    let bind = |host: &Host| host.ns.run(|| Ok(UdpSocket::bind((host.address, 0))?));
    let mut flows = Vec::new();
    for (a, b) in pairs {
        let a = bind(a)?;
        let b = bind(b)?;
        a.connect(b.local_addr()?)?;
        b.connect(a.local_addr()?)?;
        flows.push([a, b]);
    }
    let thread = thread::Builder::new().name("load".to_owned());
    thread.spawn(move || send(&flows))?;
    Ok(())
}

fn send(flows: &[[UdpSocket; 2]]) {
    let begin = Instant::now();
    let mut credits = vec![[0.0_f64; 2]; flows.len()];
    loop {
        let mut seconds = begin.elapsed().as_secs_f64();
        for (sockets, credits) in flows.iter().zip(&mut credits) {
            for ((socket, credit), mean) in sockets.iter().zip(credits).zip(MEAN) {
                *credit += mean * factor(seconds) / flows.len() as f64;
                while *credit >= 1.0 {
                    // A tunnel may be down.
                    let _ = socket.send(&[0; LENGTH]);
                    *credit -= 1.0;
                }
                // Each direction of each tunnel has a phase of its own.
                seconds += 7.0;
            }
        }
        thread::sleep(INTERVAL);
    }
}

/// The rate at a time, relative to the mean: between 0.4 and 1.6.
fn factor(seconds: f64) -> f64 {
    let wave = |period: f64| (TAU * seconds / period).sin();
    1.0 + 0.3 * wave(610.0) + 0.2 * wave(97.0) + 0.1 * wave(37.0)
}
