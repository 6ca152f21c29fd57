//! The XDP program, which picks the frames that take the fast path, and its maps.
//!
//! The program considers untagged frames to the interface's own link address that carry a whole IP
//! packet without options or extension headers. Of these it takes:
//! - on an outer interface, ESP to an address of this host, plain or at the NAT port;
//! - on an inner interface, TCP, UDP and ICMP to a protected address, if the packet fits the tunnel
//!   device and has a hop left. A packet from a protected address is left to the leak filter.
//!
//! Everything else goes on to the kernel. The program copies headers to its stack, because
//! comparing pointers into the packet needs `CAP_PERFMON` on some kernels.

use super::assembler::{
    Assembler,
    Condition::{Above, Below, Equal, Unequal},
    Label,
    Operation::{Add, And, ShiftLeft, ShiftRight},
    Register::{self, R0, R1, R2, R3, R4, R6, R7, R8, R9, Stack},
    Size::{Byte, Half, Word},
};
use crate::sys::{Map, MapKind, Program, Receiver, XdpLink, XdpMode};
use evergate_esp::protocol;
use ipnet::IpNet;
use std::{
    io,
    os::fd::{AsFd, AsRawFd},
};

evergate_catalog::limits! {
    /// Queues of an interface on the fast path. Each locks 5 MiB of memory. The packets of further
    /// queues go to the kernel.
    pub(super) const MAX_QUEUES: u32 = 64;
    /// Protected prefixes and local addresses that the fast path knows. With more, the kernel gets
    /// all packets.
    const MAX_DESTINATIONS: u32 = 1 << 20;
}

/// The two kinds of packets that the program takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// ESP from peers.
    Outer,
    /// Packets for the tunnels.
    Inner,
}

/// What an address is to the program. The longest prefix decides. Those after `Local` are behind
/// tunnels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// An exception within a protected prefix.
    Kernel,
    /// An address of this host.
    Local,
    /// An address behind a tunnel.
    Protected,
    /// Likewise, but only the leak filter knows which packets may travel in the clear.
    Selective,
}

/// The settings of an interface's program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) mac: [u8; 6],
    pub(super) nat_port: u16,
    /// The longest frame that is taken on each [`Side`]; 0 takes none.
    pub(super) longest: [u16; 2],
    /// Whether packets whose checksum was left to the hardware are taken. In generic mode such a
    /// packet may be several (GSO), which the program cannot see.
    pub(super) takes_unfinished: bool,
}

/// Offsets in the encoded [`Settings`].
const NAT_PORT: i16 = 6;
const LONGEST: [i16; 2] = [8, 10];
const TAKES_UNFINISHED: i16 = 12;

/// A key of [`Destinations`]: the prefix length, and a word for the IP version before the address.
const KEY_LEN: usize = 24;

/// The destinations, which the programs of all interfaces share.
#[derive(Debug)]
pub(super) struct Destinations(Map<KEY_LEN, 1>);

impl Destinations {
    pub(super) fn new() -> io::Result<Self> {
        Map::new(MapKind::LpmTrie, MAX_DESTINATIONS).map(Self)
    }

    /// Enters a prefix, or removes it.
    pub(super) fn set(&self, prefix: IpNet, what: Option<Destination>) -> io::Result<()> {
        let mut key = [0; KEY_LEN];
        key[..4].copy_from_slice(&(32 + u32::from(prefix.prefix_len())).to_ne_bytes());
        let family = match prefix {
            IpNet::V4(prefix) => {
                key[8..12].copy_from_slice(&prefix.network().octets());
                &IPV4
            }
            IpNet::V6(prefix) => {
                key[8..].copy_from_slice(&prefix.network().octets());
                &IPV6
            }
        };
        key[4..8].copy_from_slice(&family.ethertype.to_ne_bytes());
        match what {
            Some(what) => self.0.insert(&key, &[what as u8]),
            None => self.0.remove(&key),
        }
    }
}

/// The program for one interface.
#[derive(Debug)]
pub(super) struct Classifier {
    program: Program,
    settings: Map<4, 16>,
    /// Two for each queue, by [`Side`]. The kernel removes a socket that is closed.
    sockets: Map<4, 4>,
}

impl Classifier {
    /// Loads a program that takes nothing until it is configured.
    pub(super) fn load(destinations: &Destinations) -> io::Result<Self> {
        let settings = Map::new(MapKind::Array, 1)?;
        let sockets = Map::new(MapKind::Sockets, 2 * MAX_QUEUES)?;
        Ok(Self {
            program: Program::load(&assemble(destinations, &settings, &sockets))?,
            settings,
            sockets,
        })
    }

    pub(super) fn configure(&self, settings: Settings) -> io::Result<()> {
        let mut value = [0; 16];
        value[..6].copy_from_slice(&settings.mac);
        value[6..8].copy_from_slice(&settings.nat_port.to_be_bytes());
        value[8..12].copy_from_slice(settings.longest.map(u16::to_ne_bytes).as_flattened());
        value[12] = settings.takes_unfinished.into();
        self.settings.insert(&[0; 4], &value)
    }

    /// Directs the packets of one side of a queue to a socket.
    pub(super) fn direct(&self, queue: u32, side: Side, to: &Receiver) -> io::Result<()> {
        let index = 2 * queue + side as u32;
        let socket = to.as_fd().as_raw_fd();
        self.sockets
            .insert(&index.to_ne_bytes(), &socket.to_ne_bytes())
    }

    pub(super) fn attach(&self, device: u32, mode: XdpMode) -> io::Result<XdpLink> {
        self.program.attach(device, mode)
    }
}

/// The layout of an IP header: its length, and the offsets of its fields.
struct Family {
    ethertype: i32,
    len: i16,
    length_field: i16,
    /// The part of the header that the length field includes.
    counted: i32,
    protocol: i16,
    hop_limit: i16,
    /// The source address, which the destination address follows.
    source: i16,
    address_len: i16,
    icmp: i32,
}

const IPV4: Family = Family {
    ethertype: 0x0800,
    len: 20,
    length_field: 2,
    counted: 20,
    protocol: 9,
    hop_limit: 8,
    source: 12,
    address_len: 4,
    icmp: libc::IPPROTO_ICMP,
};
const IPV6: Family = Family {
    ethertype: 0x86dd,
    len: 40,
    length_field: 4,
    counted: 0,
    protocol: 6,
    hop_limit: 7,
    source: 8,
    address_len: 16,
    icmp: libc::IPPROTO_ICMPV6,
};

/// Helper functions and constants of `linux/bpf.h`.
const MAP_LOOKUP_ELEM: i32 = 1;
const REDIRECT_MAP: i32 = 51;
const XDP_GET_BUFF_LEN: i32 = 188;
const XDP_LOAD_BYTES: i32 = 189;
const XDP_PASS: i32 = 2;
const RX_QUEUE_INDEX: i16 = 16;

const ETHERNET_LEN: i16 = 14;
/// Places in the stack: the headers, the TCP or UDP checksum, and the key for a lookup.
const IP: i16 = -96;
const ETHERNET: i16 = IP - ETHERNET_LEN;
const UPPER: i16 = -48;
const CHECKSUM: i16 = UPPER + 6;
const KEY: i16 = -24;

/// The registers that last: the frame, its length, the settings and the side.
const CONTEXT: Register = R6;
const LENGTH: Register = R7;
const SETTINGS: Register = R8;
const SIDE: Register = R9;

/// The program under construction, and its two outcomes.
struct Builder {
    code: Assembler,
    pass: Label,
    take: Label,
}

fn assemble(to: &Destinations, settings: &Map<4, 16>, sockets: &Map<4, 4>) -> Vec<[u8; 8]> {
    let mut code = Assembler::default();
    let pass = code.label();
    let take = code.label();
    let mut builder = Builder { code, pass, take };
    builder.ethernet(settings);
    for family in [&IPV4, &IPV6] {
        let (other, outer, checksum) = {
            let code = &mut builder.code;
            (code.label(), code.label(), code.label())
        };
        builder.code.load_be16(R0, (Stack, ETHERNET + 12));
        builder.code.jump_if(R0, Unequal, family.ethertype, other);
        builder.ip(family, to, outer);
        builder.inner(family, checksum);
        builder.code.place(outer);
        builder.outer(family);
        builder.code.place(checksum);
        builder.checksum(family);
        builder.code.place(other);
    }
    let mut code = builder.code;
    code.place(pass);
    code.set(R0, XDP_PASS);
    code.exit();

    code.place(take);
    code.set_to_map(R1, sockets.descriptor());
    code.load(Word, R2, (CONTEXT, RX_QUEUE_INDEX));
    code.compute(ShiftLeft, R2, 1);
    code.compute(Add, R2, SIDE);
    // The verdict if the queue has no socket.
    code.set(R3, XDP_PASS);
    code.call(REDIRECT_MAP);
    code.exit();
    code.finish()
}

impl Builder {
    /// Sets the lasting registers, and checks the link address.
    fn ethernet(&mut self, settings: &Map<4, 16>) {
        self.code.set(CONTEXT, R1);
        self.code.call(XDP_GET_BUFF_LEN);
        self.code.set(LENGTH, R0);
        self.code.store(KEY, 0);
        self.look_up(settings, self.pass);
        self.code.set(SETTINGS, R0);
        self.copy(0, ETHERNET, ETHERNET_LEN);
        for at in [0, 2, 4] {
            self.code.load(Half, R0, (Stack, ETHERNET + at));
            self.code.load(Half, R1, (SETTINGS, at));
            self.code.jump_if(R0, Unequal, R1, self.pass);
        }
    }

    /// Checks the IP header. Jumps to `local` for an address of this host, and goes on for a
    /// protected address.
    fn ip(&mut self, family: &Family, destinations: &Destinations, local: Label) {
        self.copy(ETHERNET_LEN, IP, family.len);
        let code = &mut self.code;
        if family.len == IPV4.len {
            code.load(Byte, R0, (Stack, IP));
            code.jump_if(R0, Unequal, 0x45, self.pass);
            // "More fragments" and the fragment offset.
            code.load_be16(R0, (Stack, IP + 6));
            code.compute(And, R0, 0x3fff);
            code.jump_if(R0, Unequal, 0, self.pass);
        }
        self.address_key(family, family.source + family.address_len);
        self.look_up(&destinations.0, self.pass);
        let code = &mut self.code;
        code.load(Byte, R0, (R0, 0));
        code.jump_if(R0, Equal, Destination::Local as i32, local);
        code.jump_if(R0, Unequal, Destination::Protected as i32, self.pass);
        let ordinary = code.label();
        self.address_key(family, family.source);
        self.look_up(&destinations.0, ordinary);
        let code = &mut self.code;
        code.load(Byte, R0, (R0, 0));
        code.jump_if(R0, Above, Destination::Local as i32, self.pass);
        code.place(ordinary);
    }

    /// Makes the key for the address at this offset of the IP header.
    fn address_key(&mut self, family: &Family, address: i16) {
        let code = &mut self.code;
        code.store(KEY, 32 + 8 * i32::from(family.address_len));
        code.store(KEY + 4, family.ethertype);
        for at in [0, 4, 8, 12] {
            if at < family.address_len {
                code.load(Word, R0, (Stack, IP + address + at));
                code.store(KEY + 8 + at, R0);
            } else {
                code.store(KEY + 8 + at, 0);
            }
        }
    }

    /// Checks a packet for a tunnel.
    fn inner(&mut self, family: &Family, checksum: Label) {
        self.side(Side::Inner);
        let udp = self.code.label();
        self.code.load(Byte, R0, (Stack, IP + family.hop_limit));
        self.code.jump_if(R0, Below, 2, self.pass);
        self.code.load(Byte, R0, (Stack, IP + family.protocol));
        self.code.jump_if(R0, Equal, family.icmp, self.take);
        self.code.jump_if(R0, Equal, i32::from(protocol::UDP), udp);
        self.code
            .jump_if(R0, Unequal, i32::from(protocol::TCP), self.pass);
        self.copy(ETHERNET_LEN + family.len + 16, CHECKSUM, 2);
        self.code.jump(checksum);
        self.code.place(udp);
        self.copy(ETHERNET_LEN + family.len + 6, CHECKSUM, 2);
        self.code.jump(checksum);
    }

    /// Checks a packet for this host, and goes on for ESP in UDP.
    fn outer(&mut self, family: &Family) {
        self.side(Side::Outer);
        self.code.load(Byte, R0, (Stack, IP + family.protocol));
        self.code
            .jump_if(R0, Equal, i32::from(protocol::ESP), self.take);
        self.code
            .jump_if(R0, Unequal, i32::from(protocol::UDP), self.pass);
        self.copy(ETHERNET_LEN + family.len, UPPER, 12);
        let code = &mut self.code;
        code.load(Half, R0, (Stack, UPPER + 2));
        code.load(Half, R1, (SETTINGS, NAT_PORT));
        code.jump_if(R0, Unequal, R1, self.pass);
        // A keepalive is shorter than the headers of UDP and ESP, but Ethernet may pad it.
        code.load_be16(R0, (Stack, UPPER + 4));
        code.jump_if(R0, Below, 16, self.pass);
        // The non-ESP marker (RFC 3948 §2.2).
        code.load(Word, R0, (Stack, UPPER + 8));
        code.jump_if(R0, Equal, 0, self.pass);
    }

    /// Takes the packet, unless its checksum is unfinished and such packets are not wanted. An
    /// unfinished checksum is the sum of the pseudo-header.
    fn checksum(&mut self, family: &Family) {
        let code = &mut self.code;
        code.load(Byte, R0, (SETTINGS, TAKES_UNFINISHED));
        code.jump_if(R0, Unequal, 0, self.take);
        code.load(Byte, R0, (Stack, IP + family.protocol));
        let addresses = (0..family.address_len).map(|word| family.source + 2 * word);
        for at in addresses.chain([family.length_field]) {
            code.load_be16(R1, (Stack, IP + at));
            code.compute(Add, R0, R1);
        }
        code.compute(Add, R0, -family.counted);
        for _ in 0..2 {
            code.set(R1, R0);
            code.compute(ShiftRight, R1, 16);
            code.compute(And, R0, 0xffff);
            code.compute(Add, R0, R1);
        }
        code.load_be16(R1, (Stack, CHECKSUM));
        code.jump_if(R0, Equal, R1, self.pass);
        code.jump(self.take);
    }

    /// Notes the side, and checks the frame's length against its limit.
    fn side(&mut self, side: Side) {
        self.code.set(SIDE, side as i32);
        self.code.load(Half, R0, (SETTINGS, LONGEST[side as usize]));
        self.code.jump_if(LENGTH, Above, R0, self.pass);
    }

    /// Copies bytes of the frame to the stack. A frame that is too short is passed.
    fn copy(&mut self, from: i16, to: i16, len: i16) {
        // Without `CAP_PERFMON`, the verifier does not rely on the helper to initialise the stack.
        for at in (to & !7..to + len).step_by(8) {
            self.code.clear(at);
        }
        self.code.set(R1, CONTEXT);
        self.code.set(R2, i32::from(from));
        self.code.set_to_stack(R3, to);
        self.code.set(R4, i32::from(len));
        self.code.call(XDP_LOAD_BYTES);
        self.code.jump_if(R0, Unequal, 0, self.pass);
    }

    /// Points `R0` to the value for the key in the stack. Without one, jumps to `missing`.
    fn look_up<const K: usize, const V: usize>(&mut self, map: &Map<K, V>, missing: Label) {
        self.code.set_to_map(R1, map.descriptor());
        self.code.set_to_stack(R2, KEY);
        self.code.call(MAP_LOOKUP_ELEM);
        self.code.jump_if(R0, Equal, 0, missing);
    }
}
