//! Children for single protocols, ports and message types, beside each other (RFC 4301 §4.4.1).
//!
//! Both gateways forward for a host with two IPv4 addresses. Not every kernel has SCTP, UDP-Lite
//! and the Mobility Header, so the hosts use raw sockets: usrsctp for SCTP, the drill for the rest.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::raw::checksum;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, millis, secs, until};
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The client behind the peer and the server behind the gateway, each in both families.
const CLIENT: (&str, [&str; 2]) = ("host1", ["10.10.1.10", "fd00:10:1::10"]);
const SERVER: (&str, [&str; 2]) = ("host", ["10.10.2.10", "fd00:10:2::10"]);

/// The children besides the one for TCP: name, the client's selectors, and the server's.
const CHILDREN: [(&str, &str, &str); 5] = [
    (
        "sctp",
        "'10.10.1.0/24[sctp]'",
        "'10.10.2.10[sctp/7]', '10.10.2.11[sctp/7]'",
    ),
    (
        "udplite",
        "'10.10.1.0/24[udplite]'",
        "'10.10.2.0/24[udplite/5004-5010]'",
    ),
    ("ping", "'10.10.1.0/24[icmp/8]'", "'10.10.2.0/24[icmp/0]'"),
    (
        "errors",
        "'fd00:10:1::/64[icmpv6/opaque]'",
        "'fd00:10:2::/64[icmpv6/1-3]'",
    ),
    ("mh", "'fd00:10:1::/64[mh/5]'", "'fd00:10:2::/64[mh/6-7]'"),
];

/// The selectors of `mh` for the kernel, which cannot tell the types of that protocol apart.
const ANY_MOBILITY: (&str, &str) = ("'fd00:10:1::/64[mh]'", "'fd00:10:2::/64[mh]'");

/// A message for a raw socket.
#[derive(Clone, Copy, Debug)]
enum Message {
    /// To this port.
    UdpLite(u16),
    /// Of this type.
    Icmp(u8),
    IcmpV6(u8),
    Mobility(u8),
}
use Message::{Icmp, IcmpV6, Mobility, UdpLite};

impl Message {
    /// Its protocol, and its family as an index.
    fn kind(self) -> (i32, usize) {
        match self {
            UdpLite(_) => (libc::IPPROTO_UDPLITE, 0),
            Icmp(_) => (libc::IPPROTO_ICMP, 0),
            IcmpV6(_) => (libc::IPPROTO_ICMPV6, 1),
            Mobility(_) => (libc::IPPROTO_MH, 1),
        }
    }

    /// Its header, and 32 bytes that tell it from others. The kernel makes the checksums of IPv6.
    fn bytes(self, [from, to]: [IpAddr; 2]) -> Vec<u8> {
        let mut bytes = match self {
            UdpLite(port) => [[0x80, 0], port.to_be_bytes(), [0; 2], [0; 2]].concat(),
            Icmp(kind) | IcmpV6(kind) => vec![kind, 0, 0, 0, 0, 0, 0, 0],
            Mobility(kind) => vec![59, 4, kind, 0, 0, 0, 0, 0],
        };
        bytes.extend(format!("{:32}", format!("{self:?} {from}")).bytes());
        match (self, from, to) {
            (UdpLite(_), IpAddr::V4(from), IpAddr::V4(to)) => {
                let pseudo = [from.octets(), to.octets(), [0, 136, 0, 40]].concat();
                let sum = checksum(&[pseudo, bytes.clone()].concat());
                bytes[6..8].copy_from_slice(&sum);
            }
            (Icmp(_), ..) => {
                let sum = checksum(&bytes);
                bytes[2..4].copy_from_slice(&sum);
            }
            _ => {}
        }
        bytes
    }
}

/// Two members with all the children up.
struct Sites {
    gateway: Member,
    peer: Member,
    lab: Lab,
    plane: Plane,
}

impl Sites {
    /// The gateway has this plane, and the peer that in user space.
    fn start(plane: Plane) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        lab.add_host_behind(1)?;
        lab.ip(CLIENT.0, "addr add 10.10.1.11/24 dev eth0")?;
        lab.ip(SERVER.0, "addr add 10.10.2.11/24 dev eth0")?;
        let mut theirs = Connection::peer(1, V4);
        theirs.local_ts = vec!["10.10.1.0/24[tcp]".into()];
        theirs.remote_ts = vec!["10.10.2.0/24[tcp]".into()];
        theirs.actions += "\npass_other_traffic = false";
        let mut ours = theirs.mirrored();
        ours.actions.clone_from(&theirs.actions);
        (ours.plane, theirs.plane) = (plane, Plane::Userspace);
        for (name, client, server) in CHILDREN {
            let (client, server) = match (plane, name) {
                (Plane::Kernel, "mh") => ANY_MOBILITY,
                _ => (client, server),
            };
            for (c, local, remote) in [(&mut theirs, client, server), (&mut ours, server, client)] {
                let table = format!("[connections.c1.children.{name}]");
                c.tables += &format!("{table}\nlocal_ts = [{local}]\nremote_ts = [{remote}]\n");
                c.tables += "pass_other_traffic = false\n";
                // The first packet of its kind brings the child up.
                let in_user_space = matches!(c.plane, Plane::Userspace);
                if in_user_space && [("errors", server), ("ping", client)].contains(&(name, local))
                {
                    c.tables += "start_action = 'trap'\n";
                }
            }
        }
        let gateway = Member::start(&lab, "gw", &[ours], &[])?;
        let peer = Member::start(&lab, "peer1", &[theirs], &[])?;
        for child in [C1, "sctp", "udplite", "mh"] {
            peer.initiate(C1, child)?;
        }
        // Only a plane in user space has traps here.
        if matches!(plane, Plane::Kernel) {
            peer.initiate(C1, "errors")?;
        }
        Ok(Self {
            gateway,
            peer,
            lab,
            plane,
        })
    }

    /// The packets that the gateway has received and sent on a child.
    fn counted(&self, child: &str) -> Result<u64> {
        let sas: Value = serde_json::from_str(&self.gateway.ctl(&["sas", "--json"])?)?;
        let sas = sas.as_array().into_iter().flatten();
        let all = sas.filter_map(|sa| sa["children"].as_array()).flatten();
        let stats = all.filter(|c| c["name"] == child).map(|c| &c["stats"]);
        let counts = stats.flat_map(|s| ["packets_in", "packets_out"].map(|key| s[key].as_u64()));
        Ok(counts.flatten().sum())
    }

    /// Checks that one message arrives, on this child, and that the others do not.
    fn carries(&self, child: &str, to_server: bool, good: Message, bad: &[Message]) -> Result<()> {
        let (protocol, family) = good.kind();
        let [from, to] = if to_server {
            [CLIENT, SERVER]
        } else {
            [SERVER, CLIENT]
        };
        let ends: [IpAddr; 2] = [from.1[family].parse()?, to.1[family].parse()?];
        let open = |host, address| {
            self.lab.on(host, || {
                let address = SocketAddr::new(address, 0);
                let socket = Socket::new(
                    Domain::for_address(address),
                    Type::RAW,
                    Some(protocol.into()),
                )?;
                socket.bind(&address.into())?;
                socket.set_read_timeout(Some(millis(200)))?;
                Ok(UdpSocket::from(socket))
            })
        };
        let sender = open(from.0, ends[0])?;
        let receiver = open(to.0, ends[1])?;
        let before = self.counted(child)?;
        let mut seen = Vec::new();
        let has = |seen: &[Vec<u8>], message: Message| {
            seen.iter()
                .any(|bytes| bytes.ends_with(&message.bytes(ends)[8..]))
        };
        until(secs(30), &format!("{good:?} arrives on {child}"), || {
            // The kernel reports only the first packet that has no Child SA.
            for message in [&good].into_iter().chain(bad).chain([&good]) {
                sender.send_to(&message.bytes(ends), (ends[1], 0))?;
            }
            let mut buffer = [0; 2000];
            let next = || {
                receiver
                    .recv(&mut buffer)
                    .ok()
                    .map(|len| buffer[..len].to_vec())
            };
            seen.extend(std::iter::from_fn(next).take(100));
            Ok(has(&seen, good) && self.counted(child)? > before)
        })?;
        let passed: Vec<_> = bad.iter().filter(|message| has(&seen, **message)).collect();
        ensure!(passed.is_empty(), "{passed:?} got through beside {good:?}");
        Ok(())
    }

    /// An association goes on over the server's second address when its first one fails.
    fn carries_multihomed_sctp(&self) -> Result<()> {
        let lab = &self.lab;
        let dir = self.lab.dir_of("sctp")?;
        let on = |host, script: &str, log: &str| {
            let namespace = lab.namespace(host);
            let script = format!("exec stdbuf -oL {script}");
            let command = ["ip", "netns", "exec", &namespace, "sh", "-c", &script];
            Process::start(&command, &[], &dir.join(log))
        };
        let lines = dir.join("lines");
        nix::unistd::mkfifo(&lines, nix::sys::stat::Mode::S_IRWXU)?;
        let mut input = fs::File::options().read(true).write(true).open(&lines)?;
        // The zeros turn encapsulation in UDP off.
        let _server = on(SERVER.0, "/usr/lib/usrsctp/echo_server 0 0", "server.log")?;
        until(secs(60), "the server has its raw socket", || {
            Ok(lab
                .exec(SERVER.0, &["cat", "/proc/net/raw"])?
                .contains(":0084 "))
        })?;
        let client = format!(
            "/usr/lib/usrsctp/client 10.10.2.10 7 0 0 0 <{}",
            lines.display()
        );
        let mut running = None;
        let mut echoes = |line: &str| {
            writeln!(input, "{line}")?;
            // On a loaded machine, SCTP measures long round trips and waits for several of them.
            until(secs(240), &format!("{line:?} comes back"), || {
                // The client gives up if the server does not listen yet.
                if running
                    .as_mut()
                    .is_none_or(|c: &mut Process| !matches!(c.ended(), Ok(None)))
                {
                    ensure!(line == "first path", "the association has ended");
                    running = Some(on(CLIENT.0, &client, "client.log")?);
                    // Its predecessor may have taken the line.
                    writeln!(input, "{line}")?;
                }
                Ok(fs::read_to_string(dir.join("client.log"))?.contains(line))
            })
        };
        echoes("first path")?;
        let cut = "add table ip cut; add chain ip cut in { type filter hook prerouting priority 0; }; \
                   add rule ip cut in ip daddr 10.10.2.10 ip protocol sctp drop";
        lab.exec(SERVER.0, &["nft", cut])?;
        echoes("second path")?;
        ensure!(self.counted("sctp")? > 8, "it took another child");
        Ok(())
    }

    fn carries_all(mut self) -> Result<()> {
        self.carries_multihomed_sctp()?;
        self.carries(
            "udplite",
            true,
            UdpLite(5010),
            &[UdpLite(5003), UdpLite(5011)],
        )?;
        self.carries("ping", true, Icmp(8), &[Icmp(0), Icmp(13)])?;
        self.carries("ping", false, Icmp(0), &[Icmp(8)])?;
        let (forth, back): (&[Message], &[Message]) = match self.plane {
            Plane::Userspace => (&[Mobility(0), Mobility(6)], &[Mobility(5), Mobility(8)]),
            Plane::Kernel => (&[], &[]),
        };
        self.carries("mh", true, Mobility(5), forth)?;
        self.carries("mh", false, Mobility(6), back)?;
        self.carries("errors", false, IcmpV6(3), &[IcmpV6(4), IcmpV6(128)])?;
        ensure!(
            self.counted(C1)? == 0,
            "the child for TCP has carried something else"
        );
        let children = self.peer.sas()?.pop().context("no IKE SA")?.children;
        ensure!(children.len() == CHILDREN.len() + 1, "{children:?}");
        drop((self.gateway, self.peer));
        self.lab.passed();
        Ok(())
    }
}

#[drill]
fn each_child_carries_its_protocol_and_nothing_else() -> Result<()> {
    Sites::start(Plane::Userspace)?.carries_all()
}

#[drill(everything, guest)]
fn the_kernel_tells_them_apart_in_the_same_way() -> Result<()> {
    Sites::start(Plane::Kernel)?.carries_all()
}
