//! The addresses of members that are known by name.
//!
//! A member's address may change at any time, as a pod's does, so every connection asks the name
//! server anew. But the name server may be slow or gone, often for the same reason as a member, so
//! its last answer is used as a fallback. A stale address does no harm: TLS verifies the name.

use evergate_dns::names;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{FutureExt, future::BoxFuture};
use std::{collections::HashMap, fmt, io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{sync::watch, time};

/// Time that a connection waits for a fresh answer if there is an earlier one.
const FRESH: Duration = Duration::from_millis(50);

/// Time after which a lookup is abandoned, so that the next one can find a name server that is
/// back.
const LOOKUP: Duration = Duration::from_secs(3);

/// Minimum interval between lookups of one name. A member that is down is dialled dozens of times a
/// second.
const PAUSE: Duration = Duration::from_millis(200);

/// Maximum number of names; far more than a cluster has members. Beyond this number, all names are
/// forgotten.
const MAX_NAMES: usize = 256;

type Resolve = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync;

/// Resolves names, one lookup at a time for each, and remembers the last answers.
pub(crate) struct AddressBook {
    resolve: Box<Resolve>,
    names: Mutex<HashMap<String, watch::Sender<Entry>>>,
}

#[derive(Default)]
struct Entry {
    /// The last answer that had addresses.
    addresses: Vec<IpAddr>,
    /// The error from the last lookup.
    error: String,
    lookup: Lookup,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Lookup {
    #[default]
    Due,
    Running,
    Recent,
}

impl AddressBook {
    /// Creates an empty book whose queries carry this firewall mark.
    pub(crate) fn new(mark: u32) -> Self {
        Self::with(move |name| async move { names::resolve(&name, mark).await }.boxed())
    }

    fn with(
        resolve: impl Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            resolve: Box::new(resolve),
            names: Mutex::default(),
        }
    }

    /// Returns the addresses of a host. The lookup goes on if the caller stops waiting.
    ///
    /// # Errors
    /// If the name has never been resolved.
    pub(crate) async fn addresses(self: Arc<Self>, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let mut entry = self.look_up(host);
        let is_known = !entry.borrow().addresses.is_empty();
        let answered = entry.wait_for(|entry| entry.lookup != Lookup::Running);
        let _ = time::timeout(if is_known { FRESH } else { LOOKUP }, answered).await;
        let entry = entry.borrow();
        match entry.addresses.is_empty() {
            true => Err(io::Error::other(format!(
                "cannot look up {host}: {}",
                entry.error
            ))),
            false => Ok(entry.addresses.clone()),
        }
    }

    /// Starts a lookup if one is due.
    fn look_up(&self, host: &str) -> watch::Receiver<Entry> {
        let mut names = self.names.lock();
        if names.len() > MAX_NAMES {
            names.clear();
        }
        let entry = names.entry(host.to_owned()).or_default();
        if entry.borrow().lookup == Lookup::Due {
            entry.send_modify(|entry| entry.lookup = Lookup::Running);
            Task::contained("member-lookup")
                .spawn(note((self.resolve)(host.to_owned()), entry.clone()));
        }
        entry.subscribe()
    }
}

/// Writes the outcome of a lookup into its entry.
async fn note(lookup: BoxFuture<'static, io::Result<Vec<IpAddr>>>, entry: watch::Sender<Entry>) {
    let found = time::timeout(LOOKUP, lookup).await;
    entry.send_modify(|entry| {
        entry.lookup = Lookup::Recent;
        match found.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(addresses) if addresses.is_empty() => {
                entry.error = "the name has no address".to_owned();
            }
            Ok(addresses) => entry.addresses = addresses,
            Err(error) => entry.error = error.to_string(),
        }
    });
    time::sleep(PAUSE).await;
    entry.send_modify(|entry| entry.lookup = Lookup::Due);
}

impl fmt::Debug for AddressBook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddressBook").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future;
    use std::sync::atomic::{AtomicU8, AtomicU32, Ordering::Relaxed};

    const UNKNOWN: u8 = 0;
    const SILENT: u8 = 255;

    /// A name server that answers with host number `host`, and counts the queries.
    #[derive(Default)]
    struct Server {
        host: AtomicU8,
        asked: AtomicU32,
    }

    impl Server {
        fn answer(&self) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
            self.asked.fetch_add(1, Relaxed);
            match self.host.load(Relaxed) {
                UNKNOWN => future::err(io::ErrorKind::NotFound.into()).boxed(),
                SILENT => future::pending().boxed(),
                host => future::ok(vec![[192, 0, 2, host].into()]).boxed(),
            }
        }
    }

    #[tokio::test]
    async fn a_name_is_followed_and_outlasts_its_server() {
        let server = Arc::new(Server::default());
        let asked = Arc::clone(&server);
        let book = Arc::new(AddressBook::with(move |_| asked.answer()));
        let mut said = Vec::new();
        for host in [UNKNOWN, 1, 2, UNKNOWN, SILENT] {
            server.host.store(host, Relaxed);
            let many = (0..20).map(|_| Arc::clone(&book).addresses("m1.test"));
            let found = future::join_all(many).await.pop().unwrap();
            said.push(found.ok().map(|all| all[0].to_string()));
            if host != SILENT {
                let mut entry = book.names.lock()["m1.test"].subscribe();
                entry.wait_for(|e| e.lookup == Lookup::Due).await.unwrap();
            }
        }
        let at = |host| Some(format!("192.0.2.{host}"));
        assert_eq!(said, [None, at(1), at(2), at(2), at(2)]);
        assert_eq!(
            server.asked.load(Relaxed),
            5,
            "one query for twenty connections"
        );
    }
}
