//! One TCP connection that carries as much as it can from a server to a client.

use crate::lab::Lab;
use crate::{Result, patience, secs, until};
use anyhow::ensure;
use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

/// The bytes that one call writes or reads.
const CHUNK: usize = 16_384;

/// The bytes that a gateway lets pass beyond a rate.
const BURST: u64 = 128 << 10;

/// An endless download. Dropping it ends it.
#[derive(Debug)]
pub struct Download {
    ends: [TcpStream; 2],
    threads: Vec<JoinHandle<()>>,
    received: Arc<AtomicU64>,
    /// The client's address, as the server sees it.
    pub source: IpAddr,
}

impl Download {
    /// Connects from `client` to a new server at `ADDRESS:PORT` on the host behind the gateway.
    pub fn start(lab: &Lab, client: &str, server: &str) -> Result<Self> {
        let to = server.parse::<SocketAddr>()?;
        let timeout = secs(10) * patience();
        let listener = lab.on("host", || Ok(TcpListener::bind(to)?))?;
        let mut reader = lab.on(client, || Ok(TcpStream::connect_timeout(&to, timeout)?))?;
        let (mut writer, from) = listener.accept()?;
        let ends = [reader.try_clone()?, writer.try_clone()?];
        let received = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&received);
        let threads = vec![
            std::thread::spawn(move || while writer.write_all(&[0; CHUNK]).is_ok() {}),
            std::thread::spawn(move || {
                let mut buffer = [0; CHUNK];
                while let Ok(count @ 1..) = reader.read(&mut buffer) {
                    counter.fetch_add(count as u64, Ordering::Relaxed);
                }
            }),
        ];
        Ok(Self {
            ends,
            threads,
            received,
            source: from.ip(),
        })
    }

    /// The bytes that have arrived so far.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Waits until `more` further bytes have arrived.
    pub fn runs(&self, more: u64) -> Result<()> {
        let before = self.received();
        until(secs(30), "the download goes on", || {
            let arrived = self.received() - before;
            ensure!(arrived >= more, "{arrived} of {more} bytes after {before}");
            Ok(true)
        })
    }

    /// Checks that the download keeps about this many bits per second, after an initial burst.
    /// Returns the rate that it has.
    pub fn keeps_rate(&self, limit: u32) -> Result<f64> {
        let per_second = u64::from(limit) / 8;
        // The token bucket holds the bytes of one second, and the burst.
        let bucket = per_second + BURST;
        let mark = || (Instant::now(), self.received());
        let first = mark();
        self.runs(bucket)?;
        let steady = mark();
        self.runs(3 * per_second)?;
        let rate_since = |(began, before): (Instant, u64)| {
            8.0 * (self.received() - before) as f64 / began.elapsed().as_secs_f64()
        };
        // A slow sender leaves tokens for later, so only the whole download has an upper bound.
        let rate = rate_since(steady);
        let beyond_bucket = rate_since((first.0, first.1 + bucket));
        let limit = f64::from(limit);
        ensure!(
            rate > limit * 0.5 / f64::from(patience()) && beyond_bucket < limit * 1.4,
            "{rate:.0} bit/s, and {beyond_bucket:.0} beyond the bucket, with a limit of {limit}"
        );
        Ok(rate)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        for end in &self.ends {
            // The reset on closing discards what is not sent yet.
            let _ = socket2::SockRef::from(end).set_linger(Some(secs(0)));
            let _ = end.shutdown(Shutdown::Both);
        }
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
