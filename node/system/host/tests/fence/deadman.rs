use crate::{Link, ip, mac};
use evergate_host::{
    Addresses, AddressesConfig, Announcer, AssignedAddress, DeadMan, DeadManConfig, HostError,
};
use evergate_netns::{Capture, Host, PATIENCE, privileged};
use nix::sys::signal::{Signal, kill, raise};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::{IpAddr, SocketAddr, UdpSocket},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

const ADDRESS: &str = "192.0.2.100";
const ADDRESS6: &str = "2001:db8::100";
const LEASE: Duration = Duration::from_millis(300);

fn addresses() -> Vec<IpAddr> {
    vec![ip(ADDRESS), ip(ADDRESS6)]
}

fn install(host: &Host) -> DeadMan {
    host.run(install_here)
}

/// Installs the switch once no other socket owns its tables. The socket of a dropped switch lives
/// on in any process that another test has forked and that has not called `exec` yet.
fn install_here() -> DeadMan {
    let end = Instant::now() + PATIENCE;
    loop {
        let config = DeadManConfig {
            table: "evergate-test".into(),
            devices: vec!["wire".into()],
        };
        match DeadMan::install(config, &addresses()) {
            Err(HostError { source, .. })
                if source.kind() == ErrorKind::PermissionDenied && Instant::now() < end =>
            {
                thread::sleep(Duration::from_millis(10))
            }
            installed => return installed.unwrap(),
        }
    }
}

fn refresh(switch: &mut DeadMan, lease: Duration) {
    let live: Vec<_> = addresses().into_iter().map(|a| (a, lease)).collect();
    switch.refresh(&live).unwrap();
}

/// The first member has the addresses and their switch.
fn guarded() -> (Link, DeadMan) {
    let link = Link::new();
    let host = &link.members[0];
    host.address("192.0.2.100/24", "wire");
    host.address("2001:db8::100/64", "wire");
    let switch = install(host);
    assert!(switch.guards_packet_sockets(), "this kernel is too old");
    (link, switch)
}

/// Returns the kinds of packets that the neighbour receives from the addresses within this time.
fn heard(capture: &Capture, within: Duration) -> BTreeSet<&'static str> {
    let end = Instant::now() + within;
    let packets = capture.until(|_| Instant::now() >= end);
    packets.iter().filter_map(|p| spoken(p)).collect()
}

/// Collects packet kinds until all wanted ones have arrived, calling `renew` periodically.
fn heard_all(
    capture: &Capture,
    wanted: &BTreeSet<&'static str>,
    mut renew: impl FnMut(),
) -> BTreeSet<&'static str> {
    let end = Instant::now() + PATIENCE;
    let mut all = BTreeSet::new();
    while !all.is_superset(wanted) && Instant::now() < end {
        renew();
        all.extend(heard(capture, LEASE / 10));
    }
    all
}

fn spoken(packet: &[u8]) -> Option<&'static str> {
    let v4 = [192, 0, 2, 100];
    let IpAddr::V6(v6) = ip(ADDRESS6) else {
        unreachable!()
    };
    let at = |from: usize, what: &[u8]| packet.get(from..from + what.len()) == Some(what);
    if at(0, &[0, 1, 8, 0, 6, 4]) && at(14, &v4) {
        return Some("arp");
    }
    if at(0, &[0x45]) && at(12, &v4) {
        return match packet.get(9) {
            Some(50) => Some("esp"),
            _ => Some("udp"),
        };
    }
    if packet.first().is_some_and(|b| b >> 4 == 6) {
        if packet.get(6) == Some(&58) && at(40, &[136]) && at(48, &v6.octets()) {
            return Some("advertisement");
        }
        if at(8, &v6.octets()) {
            return Some("udp6");
        }
    }
    None
}

/// Sends every kind of member traffic: IKE and ESP over UDP (IPv4 and IPv6), raw ESP, and
/// announcements. Ignores send errors.
struct Voice {
    sockets: [UdpSocket; 2],
    raw: Socket,
    announcer: Announcer,
    device: u32,
}

impl Voice {
    /// Opened in the network namespace of the calling thread.
    fn open() -> Self {
        let bound = |address: &str| UdpSocket::bind((ip(address), 500)).unwrap();
        let raw = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(50))).unwrap();
        raw.bind(&SockAddr::from(SocketAddr::new(ip(ADDRESS), 0)))
            .unwrap();
        Self {
            sockets: [bound(ADDRESS), bound(ADDRESS6)],
            raw,
            announcer: Announcer::open().unwrap(),
            device: nix::net::if_::if_nametoindex("wire").unwrap(),
        }
    }

    fn speak(&self) {
        let [v4, v6] = &self.sockets;
        let _ = v4.send_to(b"ike", "192.0.2.3:500");
        let _ = v6.send_to(b"ike", "[2001:db8::3]:500");
        let to: SocketAddr = "192.0.2.3:0".parse().unwrap();
        let _ = self.raw.send_to(&[7; 64], &to.into());
        for address in addresses() {
            let address = ipnet::IpNet::from(address);
            let device = self.device;
            let _ = self
                .announcer
                .announce(&AssignedAddress { address, device });
        }
    }
}

/// A member that sends every few milliseconds until this is dropped.
struct Speaker {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Speaker {
    fn on(host: &Host) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let voice = host.run(Voice::open);
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                voice.speak();
                thread::sleep(Duration::from_millis(5));
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Speaker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

const EVERYTHING: [&str; 5] = ["advertisement", "arp", "esp", "udp", "udp6"];

#[test]
fn all_falls_silent_by_itself() {
    privileged(|| {
        let (link, mut switch) = guarded();
        let _speaker = Speaker::on(&link.members[0]);
        let capture = link.neighbour.capture("wire");
        let nothing = BTreeSet::new();
        let everything = BTreeSet::from(EVERYTHING);
        assert_eq!(heard(&capture, LEASE), nothing, "before any lease");
        for _ in 0..2 {
            let fresh = link.neighbour.capture("wire");
            // More than one lease, renewed in time.
            for _ in 0..10 {
                refresh(&mut switch, LEASE);
                thread::sleep(Duration::from_millis(40));
            }
            let all = heard_all(&fresh, &everything, || refresh(&mut switch, LEASE));
            assert_eq!(all, everything);
            thread::sleep(LEASE + LEASE / 3);
            let after = link.neighbour.capture("wire");
            assert_eq!(heard(&after, LEASE), nothing, "after the lease");
        }
        refresh(&mut switch, Duration::from_secs(3600));
        let fresh = link.neighbour.capture("wire");
        assert_eq!(heard_all(&fresh, &everything, || ()), everything);
        // A shorter time replaces a longer one, and zero silences the address.
        refresh(&mut switch, LEASE);
        thread::sleep(LEASE + LEASE / 3);
        let after = link.neighbour.capture("wire");
        assert_eq!(heard(&after, LEASE), nothing);
        refresh(&mut switch, Duration::from_secs(3600));
        switch.silence(&addresses()).unwrap();
        let after = link.neighbour.capture("wire");
        assert_eq!(heard(&after, LEASE), nothing);
    });
}

/// Whether the neighbour can resolve an address. Resolution is instant, but the machine may be
/// slow.
fn resolves(link: &Link, address: &str) -> bool {
    resolves_within(link, address, PATIENCE)
}

/// Whether the neighbour cannot resolve an address.
fn is_silent(link: &Link, address: &str) -> bool {
    !resolves_within(link, address, Duration::from_millis(700))
}

fn resolves_within(link: &Link, address: &str, within: Duration) -> bool {
    link.neighbour.ip("neigh flush dev wire");
    let any = if address.contains(':') {
        "[::]:0"
    } else {
        "0.0.0.0:0"
    };
    let client = link.neighbour.udp(any);
    let end = Instant::now() + within;
    let found = Some(mac(&link.members[0]));
    while Instant::now() < end && link.cached(address) != found {
        let _ = client.send_to(b"?", (ip(address), 7));
        thread::sleep(Duration::from_millis(10));
    }
    link.cached(address) == found
}

#[test]
fn the_kernel_answers_for_an_address_only_during_the_lease() {
    privileged(|| {
        let (link, mut switch) = guarded();
        for address in [ADDRESS, ADDRESS6] {
            assert!(is_silent(&link, address), "{address} without a lease");
            refresh(&mut switch, 2 * PATIENCE);
            assert!(resolves(&link, address), "{address} with a lease");
            refresh(&mut switch, LEASE);
            thread::sleep(LEASE + LEASE / 3);
            assert!(is_silent(&link, address), "{address} after its lease");
        }
        // The member's own addresses are unaffected.
        assert!(resolves(&link, "192.0.2.1"));
        assert!(resolves(&link, "2001:db8::1"));
    });
}

/// The child process of [`a_stopped_process_is_silent_when_it_goes_on`]. It refreshes and sends.
/// After being stopped it knows that its lease has ended but keeps sending, like a thread that had
/// just checked the lease. It stops itself when its input ends, because an outside signal would
/// sometimes land just before a refresh, which it would then complete.
#[test]
#[ignore = "is the child process of another test"]
fn child() {
    assert!(std::env::var_os(CHILD).is_some(), "no test has started it");
    let mut switch = install_here();
    let voice = Voice::open();
    let told = thread::spawn(|| std::io::stdin().read_line(&mut String::new()));
    let mut stopped = false;
    // The test ends it long before.
    let end = Instant::now() + 6 * PATIENCE;
    while Instant::now() < end {
        if !stopped {
            refresh(&mut switch, LEASE);
        }
        voice.speak();
        if !stopped && told.is_finished() {
            stopped = true;
            raise(Signal::SIGSTOP).unwrap();
        }
        thread::sleep(Duration::from_millis(5));
    }
}

const CHILD: &str = "FENCE_TEST_CHILD";

#[test]
fn a_stopped_process_is_silent_when_it_goes_on() {
    privileged(|| {
        let (link, switch) = guarded();
        drop(switch);
        let mut child = link.members[0].run(|| {
            Command::new(std::env::current_exe().unwrap())
                .args(["deadman::child", "--exact", "--ignored", "--nocapture"])
                .env(CHILD, "1")
                .stdin(std::process::Stdio::piped())
                .stdout(std::process::Stdio::null())
                .spawn()
                .unwrap()
        });
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
        let capture = link.neighbour.capture("wire");
        let everything = BTreeSet::from(EVERYTHING);
        let all = heard_all(&capture, &everything, || ());
        // The end of its input tells it to stop.
        drop(child.stdin.take());
        let stopped = waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
        assert_eq!(stopped, WaitStatus::Stopped(pid, Signal::SIGSTOP));
        thread::sleep(LEASE * 2);
        let unanswered = is_silent(&link, ADDRESS) && is_silent(&link, ADDRESS6);
        let fresh = link.neighbour.capture("wire");
        kill(pid, Signal::SIGCONT).unwrap();
        let after = heard(&fresh, Duration::from_secs(1));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(all, everything, "before it was stopped");
        assert!(unanswered, "while it was stopped");
        assert_eq!(after, BTreeSet::new(), "after it was stopped");
        // The tables outlive it, and the next process makes its own in their place.
        let mut switch = install(&link.members[0]);
        assert!(is_silent(&link, ADDRESS));
        refresh(&mut switch, 2 * PATIENCE);
        assert!(resolves(&link, ADDRESS));
    });
}

#[test]
fn addresses_are_guarded_while_they_should_be() {
    privileged(|| {
        let (link, mut switch) = guarded();
        switch.release(&addresses()).unwrap();
        switch.release(&addresses()).unwrap();
        assert!(resolves(&link, ADDRESS) && resolves(&link, ADDRESS6));
        switch.guard(&addresses()).unwrap();
        switch.guard(&addresses()).unwrap();
        assert!(is_silent(&link, ADDRESS) && is_silent(&link, ADDRESS6));
        switch.remove().unwrap();
        assert!(resolves(&link, ADDRESS) && resolves(&link, ADDRESS6));
    });
}

/// A clean exit removes the switch, unless a guarded address remains.
#[test]
fn the_switch_goes_when_no_guarded_address_is_left() {
    privileged(|| {
        let (link, switch) = guarded();
        let host = &link.members[0];
        let remove = |switch: DeadMan| {
            host.run(move || {
                let mut addresses = Addresses::open(AddressesConfig::default()).unwrap();
                switch.remove_after(&mut addresses).unwrap()
            })
        };
        let left: BTreeSet<IpAddr> = remove(switch).into_iter().collect();
        assert_eq!(left, addresses().into_iter().collect());
        assert!(is_silent(&link, ADDRESS) && is_silent(&link, ADDRESS6));
        host.ip("addr del 2001:db8::100/64 dev wire");
        assert_eq!(remove(install(host)), [ip(ADDRESS)]);
        assert!(is_silent(&link, ADDRESS));
        host.ip("addr del 192.0.2.100/24 dev wire");
        assert!(remove(install(host)).is_empty());
        // Nothing guards them any more.
        host.address("192.0.2.100/24", "wire");
        host.address("2001:db8::100/64", "wire");
        assert!(resolves(&link, ADDRESS) && resolves(&link, ADDRESS6));
    });
}

#[test]
fn an_absent_interface_is_an_error_and_leaves_no_table() {
    privileged(|| {
        let host = Host::new();
        let made = host.run(|| {
            let config = DeadManConfig {
                table: "evergate-test".into(),
                devices: vec!["absent".into()],
            };
            DeadMan::install(config, &addresses()).map(|s| s.guards_packet_sockets())
        });
        assert!(made.is_err(), "{made:?}");
    });
}

#[test]
fn without_the_egress_hook_only_packet_sockets_escape() {
    privileged(|| {
        let (link, switch) = guarded();
        switch.remove().unwrap();
        let mut switch = link.members[0].run(|| {
            let config = DeadManConfig {
                table: "evergate-test".into(),
                devices: vec![],
            };
            DeadMan::install(config, &addresses()).unwrap()
        });
        assert!(!switch.guards_packet_sockets());
        assert!(is_silent(&link, ADDRESS) && is_silent(&link, ADDRESS6));
        let speaker = Speaker::on(&link.members[0]);
        let capture = link.neighbour.capture("wire");
        let escaping = BTreeSet::from(["advertisement", "arp"]);
        let mut all = heard_all(&capture, &escaping, || ());
        all.extend(heard(&capture, LEASE));
        assert_eq!(all, escaping);
        drop(speaker);
        refresh(&mut switch, 4 * PATIENCE);
        assert!(resolves(&link, ADDRESS) && resolves(&link, ADDRESS6));
    });
}
