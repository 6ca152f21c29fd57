//! Keeps the fast path in step with the host: attaches it to interfaces as they appear, tells the
//! XDP program its destinations, and notices changes of next hops.

use super::{
    FastPath, FastPathPrograms, Interface, Port, Side,
    program::{Classifier, Destination, Destinations},
};
use crate::userspace::context::PlaneContext;
use evergate_catalog::log;
use evergate_host::{
    hop::{EthernetDevice, HopChanges, HopResolver},
    routes::PrefixPolicy,
    rtnl,
};
use ipnet::IpNet;
use netlink_sys::{Socket, protocols::NETLINK_ROUTE};
use std::{
    collections::{HashMap, HashSet},
    io,
    net::IpAddr,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

/// Multicast groups of rtnetlink: links and neighbours; addresses, routes and rules of both
/// families.
const GROUPS: [u32; 8] = [1, 3, 5, 7, 8, 9, 11, 19];
/// Maximum number of notifications read before acting on them.
const AT_ONCE: usize = 1024;
/// Destinations that no router forwards to.
const UNROUTED: [&str; 6] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "224.0.0.0/3",
    "::/127",
    "fe80::/10",
    "ff00::/8",
];
evergate_catalog::limits! {
    /// Debounce time for changes that concern the fast path. The watch also rests ten times as long
    /// as it has worked, up to twenty times this.
    const SETTLE: Duration = Duration::from_millis(10);
    /// Longest interval between attempts to set up the fast path. After that, only a change of an
    /// interface causes another attempt.
    const LAST_RETRY: Duration = Duration::from_secs(3);
}

/// Listens to the kernel, on a thread of its own.
pub(crate) struct FastPathWatch {
    shared: Arc<PlaneContext>,
    programs: Arc<FastPathPrograms>,
    socket: Socket,
    /// Apart from the workers' resolver, so that they do not wait for a listing.
    resolver: HopResolver,
    devices: HashMap<String, EthernetDevice>,
    locals: HashSet<IpAddr>,
    /// The entries that the XDP program has.
    entered: HashMap<IpNet, Destination>,
    /// Whether the last update has failed in a way that may pass.
    should_retry: bool,
}

impl FastPathWatch {
    /// Starts listening in the network namespace of the calling thread, and attaches the fast path
    /// where it can.
    pub(crate) fn open(
        shared: Arc<PlaneContext>,
        programs: Arc<FastPathPrograms>,
    ) -> io::Result<Self> {
        let mut watch = Self {
            socket: rtnl::listen(NETLINK_ROUTE, &GROUPS)?,
            resolver: HopResolver::open(shared.config.protection.mark)?,
            shared: Arc::clone(&shared),
            programs,
            devices: HashMap::new(),
            locals: HashSet::new(),
            entered: HashMap::new(),
            should_retry: false,
        };
        if let Some(fast_path) = &shared.fast_path {
            watch.update(fast_path, &HopChanges::all());
        }
        Ok(watch)
    }

    /// Runs until the plane stops, and then detaches the fast path.
    pub(crate) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let Some(fast_path) = shared
            .fast_path
            .as_ref()
            .filter(|_| self.programs.0.is_ok())
        else {
            return;
        };
        // The kernel frees the queues of a former process a moment after its end.
        let mut pause = SETTLE;
        let mut due = Instant::now();
        loop {
            let retries = self.should_retry && pause <= LAST_RETRY;
            let timeout = retries.then(|| due.saturating_duration_since(Instant::now()));
            if shared
                .wait(&[&self.socket, &fast_path.wake], timeout)
                .is_none()
            {
                break;
            }
            let began = Instant::now();
            let mut changes = self.hear(fast_path);
            let has_new_rules = fast_path.wake.read().is_ok();
            if changes.links {
                (pause, due) = (SETTLE, began + SETTLE);
            } else if retries && began >= due {
                (changes.links, changes.addresses) = (true, true);
                (pause, due) = (pause * 2, began + pause * 2);
            }
            if changes.hops {
                fast_path.hops.invalidate();
                shared.invalidate_path_mtus(&shared.clock());
            }
            if changes.links || changes.addresses || has_new_rules {
                self.update(fast_path, &changes);
            }
            thread::sleep((began.elapsed() * 10).clamp(SETTLE, SETTLE * 20));
        }
        fast_path.ports.store(Arc::default());
    }

    /// Reads the notifications.
    fn hear(&self, fast_path: &FastPath) -> HopChanges {
        let mut changes = HopChanges::default();
        for _ in 0..AT_ONCE {
            match self.socket.recv_from_full() {
                Ok((datagram, _)) => fast_path.hops.hear(&datagram, &mut changes),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                // The socket overflowed.
                Err(_) => (changes.hops, changes.links, changes.addresses) = (true, true, true),
            }
        }
        changes
    }

    /// Brings the program and the ports up to date, and reports the interfaces that fail.
    fn update(&mut self, fast_path: &FastPath, changes: &HopChanges) {
        let programs = Arc::clone(&self.programs);
        let (destinations, classifiers) = match &programs.0 {
            Ok(loaded) => loaded,
            Err(why) => {
                for interface in &fast_path.interfaces {
                    report(interface, Some(why.clone()));
                }
                return;
            }
        };
        let known = self.survey(fast_path, changes);
        let known = known.and_then(|()| self.enter(fast_path, destinations));
        self.should_retry = known.is_err() || self.should_retry && !changes.links;
        let obstacles = fast_path.rules.lock().obstacles.clone();
        let everywhere = known
            .err()
            .map(|e| format!("cannot follow the host's network: {e}"));
        let everywhere = everywhere.or(obstacles.outer);
        let mut ports = Vec::new();
        for (interface, classifier) in fast_path.interfaces.iter().zip(classifiers) {
            let mut port = match self.port(fast_path, interface, classifier, changes) {
                Ok(Some(port)) => port,
                Ok(None) => continue,
                Err(why) => {
                    report(interface, Some(why));
                    continue;
                }
            };
            // The program cannot see a tag that the interface has removed.
            let tagged = "the interface has VLANs; name those instead";
            let tagged = port.device.has_vlans.then(|| tagged.to_owned());
            let inner = obstacles.inner.clone().or(tagged);
            let inner = inner.filter(|_| interface.sides[Side::Inner as usize]);
            port.sides = interface.sides.map(|side| side && everywhere.is_none());
            port.sides[Side::Inner as usize] &= inner.is_none();
            let refused = port.configure(classifier, &self.shared.config).err();
            let refused = refused.map(|e| format!("cannot configure the XDP program: {e}"));
            report(interface, refused.or(everywhere.clone()).or(inner));
            ports.push(port);
        }
        fast_path.ports.store(Arc::new(ports));
    }

    /// Reads the interfaces and addresses that have changed.
    fn survey(&mut self, fast_path: &FastPath, changes: &HopChanges) -> io::Result<()> {
        if changes.links {
            self.devices = self.resolver.ethernet_devices()?;
            let tun = self.shared.config.protection.tun_name.as_str();
            let tun = nix::net::if_::if_nametoindex(tun).unwrap_or(0);
            fast_path.hops.set_tun(tun);
        }
        if changes.addresses {
            self.locals = self.resolver.locals()?;
        }
        Ok(())
    }

    /// Gives the XDP program its destinations.
    fn enter(&mut self, fast_path: &FastPath, map: &Destinations) -> io::Result<()> {
        let mut wanted = HashMap::new();
        if !self.shared.config.fast_path_inner.is_empty() {
            let rules = fast_path.rules.lock();
            let selective = rules.selective.networks();
            wanted.extend(selective.map(|prefix| (prefix, Destination::Selective)));
            for (prefix, policy) in rules.protected.iter() {
                let what = match policy {
                    PrefixPolicy::Protect(_) if rules.selective.passes_some_of(prefix) => {
                        Destination::Selective
                    }
                    PrefixPolicy::Protect(_) => Destination::Protected,
                    PrefixPolicy::Bypass => Destination::Kernel,
                };
                wanted.insert(prefix, what);
            }
            let unrouted = UNROUTED.iter().filter_map(|net| net.parse::<IpNet>().ok());
            wanted.extend(unrouted.map(|net| (net, Destination::Kernel)));
        }
        // The kernel drops packets from the network to a loopback address, and a link-local address
        // needs its interface.
        let is_scoped = |a: &IpAddr| matches!(a, IpAddr::V6(a) if a.is_unicast_link_local());
        let locals = self
            .locals
            .iter()
            .filter(|a| !a.is_loopback() && !is_scoped(a));
        wanted.extend(locals.map(|address| (IpNet::from(*address), Destination::Local)));

        // Exceptions are entered before the prefixes around them, and removed after them.
        let mut new: Vec<_> = wanted
            .iter()
            .map(|(prefix, what)| (*prefix, *what))
            .collect();
        new.retain(|(prefix, what)| self.entered.get(prefix) != Some(what));
        new.sort_by_key(|(_, what)| *what == Destination::Protected);
        let mut gone: Vec<_> = self
            .entered
            .iter()
            .map(|(prefix, what)| (*prefix, *what))
            .collect();
        gone.retain(|(prefix, _)| !wanted.contains_key(prefix));
        gone.sort_by_key(|(_, what)| *what != Destination::Protected);
        for (prefix, _) in gone {
            map.set(prefix, None)?;
            self.entered.remove(&prefix);
        }
        for (prefix, what) in new {
            map.set(prefix, Some(what))?;
            self.entered.insert(prefix, what);
        }
        Ok(())
    }

    /// Returns an interface's port, which is attached anew if the interface is another than before.
    /// `None` if the last attempt has failed and the interfaces are unchanged.
    fn port(
        &mut self,
        fast_path: &FastPath,
        interface: &Arc<Interface>,
        classifier: &Classifier,
        changes: &HopChanges,
    ) -> Result<Option<Port>, String> {
        let device = self.devices.get(&interface.name).copied();
        let device = device.ok_or("there is no Ethernet interface of this name")?;
        let is_same = |port: &&Port| {
            port.interface.number == interface.number
                && port.device.index == device.index
                && !changes.removed.contains(&device.index)
        };
        if let Some(mut port) = fast_path.ports().iter().find(is_same).cloned() {
            port.device = device;
            return Ok(Some(port));
        }
        if !changes.links {
            return Ok(None);
        }
        let port = Port::attach(fast_path, interface, device, classifier).map_err(|error| {
            self.should_retry = true;
            let hint = match error.raw_os_error() {
                Some(libc::ENOBUFS) => " (it needs CAP_IPC_LOCK or a higher RLIMIT_MEMLOCK)",
                Some(libc::EBUSY | libc::EEXIST) => " (another program uses XDP there)",
                _ => "",
            };
            format!("cannot set up AF_XDP{hint}: {error}")
        })?;
        let (mode, queues) = port.shape();
        log!(FastPathAttached, interface = %interface.name, ?mode, queues, "the fast path is attached");
        Ok(Some(port))
    }
}

/// Records the reason why an interface is not fully on the fast path, and logs a new reason.
fn report(interface: &Interface, failure: Option<String>) {
    let mut known = interface.failure.lock();
    if let Some(why) = failure.as_ref().filter(|_| *known != failure) {
        log!(FastPathUnavailable, interface = %interface.name, "packets take the ordinary path: {why}");
    }
    *known = failure;
}
