//! Transmits sealed packets on the fast path.

use super::Transmit;
use crate::{
    sockets::SocketRole,
    userspace::{
        fast_path::{OuterHeader, Port, Side},
        tx::tx_batch::{GsoRun, MAX_PACKETS},
    },
};
use smallvec::SmallVec;
use std::net::SocketAddr;

/// The runs of a batch that are yet to be sent.
type Runs<'t> = SmallVec<&'t GsoRun, MAX_PACKETS>;

impl Transmit<'_> {
    /// Sends the runs that the fast path can carry, and leaves the others for their sockets.
    pub(super) fn by_fast_path(&self, worker: usize, runs: &mut Runs<'_>) {
        let Some(fast_path) = &self.shared.fast_path else {
            return;
        };
        for port in fast_path.ports().iter() {
            let leads_here = |run: &&GsoRun| {
                let hop = run.to.hop;
                hop.is_some_and(|hop| port.leads_to(Side::Outer, hop))
            };
            if runs.iter().any(leads_here) {
                self.by_port(port, worker, runs);
            }
        }
    }

    fn by_port(&self, port: &Port, worker: usize, runs: &mut Runs<'_>) {
        let mut burst = port.burst(worker, Side::Outer);
        let mut taken = Runs::new();
        runs.retain(|run| {
            let run = *run;
            let Some(hop) = run.to.hop.filter(|hop| port.leads_to(Side::Outer, *hop)) else {
                return true;
            };
            let header = self.outer_header(run);
            if burst.room() < run.count || !port.fits(header.packet_len(run.segment)) {
                return true;
            }
            let deadline = self.tx_batch.gate(run).deadline();
            for index in 0..run.count {
                let esp = self.tx_batch.bytes(run, index..index + 1);
                let shape = (run.to.local.is_ipv4(), header.packet_len(esp.len()));
                if let Some(buffer) = burst.add(hop, shape, deadline) {
                    header.write(buffer, esp);
                }
            }
            taken.push(run);
            false
        });
        let (mut left, reason) = burst.send();
        for run in taken {
            let sent = left.min(run.count);
            left -= sent;
            self.sent(run, 0..sent);
            if sent < run.count {
                self.dropped(run, sent..run.count, reason);
            }
            if self.tapped.is_some() {
                let role = match run.to.remote.port() {
                    0 => SocketRole::Esp,
                    _ => SocketRole::Nat,
                };
                self.capture(run, 0..sent, role);
            }
        }
    }

    fn outer_header(&self, run: &GsoRun) -> OuterHeader {
        let port = match run.to.remote.port() {
            0 => 0,
            _ => self.shared.config.nat_port,
        };
        OuterHeader {
            source: SocketAddr::new(run.to.local, port),
            destination: run.to.remote,
            traffic_class: run.to.traffic_class,
        }
    }
}
