//! Watches for changes that may affect next hops.

use crate::userspace::context::PlaneContext;
use evergate_host::rtnl;
use netlink_sys::{Socket, protocols::NETLINK_ROUTE};
use std::{io, sync::Arc, thread, time::Duration};

/// Multicast groups of rtnetlink: links and neighbours; addresses, routes and rules of both
/// families.
const GROUPS: [u32; 8] = [1, 3, 5, 7, 8, 9, 11, 19];
/// Maximum number of notifications read before acting on them.
const AT_ONCE: usize = 1024;
evergate_catalog::limits! {
    /// Debounce time for next-hop changes. With many neighbours, some are always changing.
    const SETTLE: Duration = Duration::from_millis(10);
}

/// Listens to the kernel, on a thread of its own.
pub(crate) struct NextHopWatch {
    shared: Arc<PlaneContext>,
    socket: Socket,
}

impl NextHopWatch {
    /// Starts listening in the network namespace of the calling thread.
    pub(crate) fn open(shared: Arc<PlaneContext>) -> io::Result<Self> {
        let socket = rtnl::listen(NETLINK_ROUTE, &GROUPS)?;
        Ok(Self { shared, socket })
    }

    /// Runs until the plane stops.
    pub(crate) fn run(self) {
        while self.shared.wait(&[&self.socket], None).is_some() {
            // The content is irrelevant: next hops are looked up again on demand.
            let received = (0..AT_ONCE).map(|_| self.socket.recv_from_full());
            let received = received.take_while(|t| !is_drained(t));
            if received.count() > 0
                && let Some(links) = &self.shared.links
            {
                links.changed();
                thread::sleep(SETTLE);
            }
        }
    }
}

/// Whether the socket is drained. Any other error means that it overflowed.
fn is_drained<T>(received: &io::Result<T>) -> bool {
    received
        .as_ref()
        .is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
}
