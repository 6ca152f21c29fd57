//! Many TCP connections between two hosts, and the count of those that still work.

use super::new_port;
use super::sockets::{Kind, Sockets, Worker};
use crate::flow::End;
use crate::lab::Lab;
use crate::{Result, patience, secs, until};
use anyhow::ensure;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// File descriptors that are left for the rest of the process.
const OTHER_FILES: usize = 512;

/// Connections from a client to a server. Half of them are idle, and half are busy. In each half,
/// the client speaks first on every second connection, and the server on the others.
#[derive(Debug)]
pub struct TcpConnections {
    client: Worker,
    server: Worker,
    to: SocketAddr,
    count: usize,
}

/// The result of probing each connection, as seen by the end that speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The probe came back.
    pub survived: usize,
    /// The connection was reset, or has failed in another way.
    pub reset: usize,
    /// The connection is open, but the probe did not come back in time.
    pub hung: usize,
}

impl TcpConnections {
    /// Opens `count` connections, and checks each of them. The first two are idle. A busy one
    /// carries a byte each way every `interval`, or [`patience`] times that.
    pub fn open(
        lab: &Lab,
        client: End<'_>,
        server: End<'_>,
        count: usize,
        interval: Duration,
    ) -> Result<Self> {
        let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, limit, limit)?;
        let room = usize::try_from(limit)?.saturating_sub(OTHER_FILES);
        ensure!(count <= room, "the limit on open files is only {limit}");
        let from = client.1.parse::<IpAddr>()?;
        let interval = interval * patience();
        let to = SocketAddr::new(server.1.parse()?, new_port());
        let server = Worker::start(lab, server.0, interval, 2 * count > room)?;
        server.call(move |sockets| sockets.listen(to))??;
        let client = Worker::start(lab, client.0, interval, false)?;
        let mut kinds = (0..4).map(Kind).cycle().take(count);
        client.call(move |sockets| kinds.try_for_each(|kind| sockets.open(from, to, kind)))??;
        until(secs(30), "the server has all connections", || {
            Ok(server.call(|sockets| sockets.spoken_on())? == count / 2)
        })?;
        let connections = Self {
            client,
            server,
            to,
            count,
        };
        connections.survived("their opening")?;
        Ok(connections)
    }

    /// The server's port, which no other connections of this process have.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.to.port()
    }

    /// The number of connections that were opened.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Probes each connection, and waits for the answers for at most `timeout`, or [`patience`]
    /// times that.
    pub fn probe(&self, timeout: Duration) -> Result<Outcome> {
        self.at_both_ends(Sockets::probe)?;
        // The connections that are undecided at the timeout count as hung.
        let _ = until(timeout, "each probe is decided", || {
            Ok(self.outcome()?.hung == 0)
        });
        self.outcome()
    }

    /// Fails unless each connection answers a probe. `what` names the event before, for the error.
    pub fn survived(&self, what: &str) -> Result<()> {
        let outcome = self.probe(secs(30))?;
        let to = self.to;
        ensure!(
            outcome.survived == self.count,
            "connections to {to} after {what}: {outcome:?}"
        );
        Ok(())
    }

    /// Sends this many bytes each way on two connections, and waits until they have arrived.
    pub fn push(&self, bytes: usize) -> Result<()> {
        self.at_both_ends(move |sockets| sockets.push(bytes))?;
        self.survived("a bulk transfer")
    }

    /// Closes the connections with no data in flight, so that no reset is sent.
    pub fn close(self) -> Result<()> {
        self.at_both_ends(Sockets::fall_silent)?;
        self.survived("their last data")
    }

    fn at_both_ends(&self, call: impl Fn(&mut Sockets) + Copy + Send + 'static) -> Result<()> {
        self.client.call(call)?;
        self.server.call(call)
    }

    fn outcome(&self) -> Result<Outcome> {
        let mut outcome = Outcome::default();
        for end in [&self.client, &self.server] {
            let (answered, failed) = end.call(|sockets| sockets.probed())?;
            outcome.survived += answered;
            outcome.reset += failed;
        }
        outcome.hung = self.count - outcome.survived - outcome.reset;
        Ok(outcome)
    }
}
