//! The kernel's reports on traced packets, which `nft monitor trace` shows too, and questions about
//! the rules and chains of other programs.

use super::{
    ACK, Attributes, NftReply, Nftables, REQUEST, SUBSYSTEM,
    counter::{each, find},
};
use crate::{rtnl, sys};
use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::{Socket, protocols::NETLINK_NETFILTER};
use nix::{
    errno::Errno,
    sys::socket::{MsgFlags, recv},
};
use socket2::{SockFilter, SockRef};
use std::{
    ffi::CStr,
    fmt, io,
    os::fd::{AsFd, AsRawFd},
};

const GET_CHAIN: u16 = 4;
const GET_RULE: u16 = 7;
/// The multicast group of the reports.
const TRACES: u32 = 9;
/// The attributes of a report. The first three also name a rule in a question.
const TABLE: u16 = 1;
const CHAIN: u16 = 2;
const HANDLE: u16 = 3;
const VERDICT: u16 = 5;
const PACKET_ID: u16 = 6;
const NETWORK_HEADER: u16 = 8;
const TRANSPORT_HEADER: u16 = 9;
const INPUT: u16 = 10;
const OUTPUT: u16 = 12;
const POLICY: u16 = 16;
/// Bytes of reports that may wait, and reports that are read at once.
const BUFFER: i32 = 2 << 20;
const AT_ONCE: usize = 4096;

/// A rule, or the policy of a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulePlace {
    /// The family of the table (`NFPROTO_*`).
    pub family: u8,
    /// The name of the table.
    pub table: String,
    /// The name of the chain.
    pub chain: String,
    /// The rule's handle, as `nft -a` shows it; `None` for the policy.
    pub handle: Option<u64>,
}

impl fmt::Display for RulePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = match i32::from(self.family) {
            libc::NFPROTO_INET => "inet",
            libc::NFPROTO_IPV4 => "ip",
            libc::NFPROTO_IPV6 => "ip6",
            libc::NFPROTO_BRIDGE => "bridge",
            _ => "netdev",
        };
        match self.handle {
            Some(handle) => write!(f, "the rule with handle {handle} in")?,
            None => write!(f, "the policy of")?,
        }
        write!(f, " chain {} of table {family} {}", self.chain, self.table)
    }
}

/// What a rule shows of its author's intention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleScope {
    /// The rule is for certain ports, or types of ICMP.
    pub has_ports: bool,
    /// The rule is for certain addresses.
    pub has_addresses: bool,
    /// The rule's comment has the word "intended".
    pub is_intended: bool,
}

/// The last verdict of a base chain on a packet.
pub(crate) struct TraceReport<'a> {
    /// The same in all reports on a packet. A later packet may have it again.
    pub(crate) id: u32,
    pub(crate) place: RulePlace,
    /// A value of `NF_*`, such as `NF_DROP`.
    pub(crate) verdict: i32,
    /// The start of the network and the transport header. Like the interfaces, they are missing
    /// if an earlier rule of the chain has matched the traced packet.
    pub(crate) headers: [&'a [u8]; 2],
    pub(crate) input: Option<u32>,
    pub(crate) output: Option<u32>,
}

impl<'a> TraceReport<'a> {
    fn parse(mut message: &'a [u8]) -> Option<Self> {
        let family = *message.get(16)?;
        let all = NftReply::parse(&mut message)?.attributes;
        let of_rule = find(all, VERDICT).and_then(|verdict| number(verdict, 1));
        let handle = find(all, HANDLE).and_then(|bytes| bytes.try_into().ok());
        Some(Self {
            id: number(all, PACKET_ID)?,
            place: RulePlace {
                family,
                table: text(all, TABLE)?,
                chain: text(all, CHAIN)?,
                handle: handle.map(u64::from_be_bytes),
            },
            // The upper bits have a queue's number or a reason.
            verdict: (of_rule.or(number(all, POLICY))? & 0xff).cast_signed(),
            headers: [NETWORK_HEADER, TRANSPORT_HEADER]
                .map(|kind| find(all, kind).unwrap_or_default()),
            input: number(all, INPUT),
            output: number(all, OUTPUT),
        })
    }
}

/// Receives the reports of the network namespace in which it was opened.
pub(crate) struct TraceReports(Socket);

impl TraceReports {
    pub(crate) fn open() -> io::Result<Self> {
        let socket = rtnl::listen(NETLINK_NETFILTER, &[TRACES])?;
        for option in [libc::SO_RCVBUF, libc::SO_RCVBUFFORCE] {
            // In a user namespace the size is capped at `rmem_max`.
            let _ = sys::set_option(socket.as_fd(), libc::SOL_SOCKET, option, BUFFER);
        }
        SockRef::from(&socket).attach_filter(&last_verdicts())?;
        Ok(Self(socket))
    }

    /// Passes on the reports that wait. Returns false if some are missing.
    pub(crate) fn read(&self, mut each: impl FnMut(TraceReport<'_>)) -> bool {
        let mut buffer = [0; 2048];
        let mut is_complete = true;
        for _ in 0..AT_ONCE {
            match recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(len) => TraceReport::parse(&buffer[..len])
                    .into_iter()
                    .for_each(&mut each),
                Err(Errno::EAGAIN) => return is_complete,
                Err(_) => is_complete = false,
            }
        }
        false
    }
}

/// A socket filter against the reports on jumps and returns, whose verdicts are negative. Under ufw
/// there are dozens for each packet.
fn last_verdicts() -> [SockFilter; 9] {
    const SET_A: u16 = 0x00;
    const SET_X: u16 = 0x01;
    const LOAD: u16 = 0x20;
    const LOAD_BEHIND_X: u16 = 0x40;
    const A_TO_X: u16 = 0x07;
    const IF_EQUAL: u16 = 0x15;
    const IF_BITS: u16 = 0x45;
    const RETURN: u16 = 0x06;
    let find_attribute = (libc::SKF_AD_OFF + libc::SKF_AD_NLATTR).cast_unsigned();
    [
        SockFilter::new(SET_A, 0, 0, 20),
        SockFilter::new(SET_X, 0, 0, VERDICT.into()),
        SockFilter::new(LOAD, 0, 0, find_attribute),
        SockFilter::new(IF_EQUAL, 3, 0, 0),
        SockFilter::new(A_TO_X, 0, 0, 0),
        SockFilter::new(LOAD_BEHIND_X, 0, 0, 8),
        SockFilter::new(IF_BITS, 1, 0, 1 << 31),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

impl Nftables {
    /// Reads a rule. A policy, and a rule that is gone, are for all packets.
    pub(crate) fn scope_of(&mut self, place: &RulePlace) -> RuleScope {
        let mut scope = RuleScope::default();
        if let Some(handle) = place.handle {
            let rule = Attributes::default()
                .string(TABLE, &place.table)
                .string(CHAIN, &place.chain)
                .bytes(HANDLE, &handle.to_be_bytes());
            let _ = self.ask((GET_RULE, ACK), place.family, &rule.0, |rule| {
                scope = scope_of(rule)
            });
        }
        scope
    }

    /// Returns the names of the table and the chain, for all chains of all families.
    pub(crate) fn chains(&mut self) -> io::Result<Vec<(String, String)>> {
        const NAME: u16 = 3;
        let mut all = Vec::new();
        self.ask((GET_CHAIN, NLM_F_DUMP), 0, &[], |chain| {
            all.extend(text(chain, TABLE).zip(text(chain, NAME)))
        })?;
        Ok(all)
    }

    fn ask(
        &mut self,
        (kind, flags): (u16, u16),
        family: u8,
        body: &[u8],
        each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let mut question = Vec::new();
        self.put(
            &mut question,
            SUBSYSTEM << 8 | kind,
            REQUEST | flags,
            family,
            0,
            body,
        );
        self.socket.send(&question, 0)?;
        self.replies(self.sequence, self.sequence, each)
    }
}

fn scope_of(rule: &[u8]) -> RuleScope {
    const EXPRESSIONS: u16 = 4;
    /// The ranges of ports in a match of iptables that names none.
    const ALL_PORTS: [u8; 8] = [0, 0, 0xff, 0xff, 0, 0, 0xff, 0xff];
    let mut scope = RuleScope {
        is_intended: rule
            .split(|byte| !byte.is_ascii_lowercase())
            .any(|word| word == b"intended"),
        ..RuleScope::default()
    };
    for (_, expression) in each(find(rule, EXPRESSIONS).unwrap_or_default()) {
        let data = find(expression, 2).unwrap_or_default();
        match text(expression, 1).as_deref() {
            // The header, and the offset in it.
            Some("payload") => match (number(data, 2), number(data, 3)) {
                (Some(1), Some(8 | 12 | 16 | 24)) => scope.has_addresses = true,
                (Some(2), Some(0 | 2)) => scope.has_ports = true,
                _ => {}
            },
            Some("match") => match text(data, 1).as_deref() {
                Some("tcp" | "udp") => {
                    scope.has_ports |=
                        find(data, 3).is_some_and(|info| !info.starts_with(&ALL_PORTS))
                }
                Some("multiport" | "icmp" | "icmp6") => scope.has_ports = true,
                Some("set" | "iprange") => scope.has_addresses = true,
                _ => {}
            },
            _ => {}
        }
    }
    scope
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(find(attributes, kind)?.try_into().ok()?))
}

fn text(attributes: &[u8], kind: u16) -> Option<String> {
    let text = CStr::from_bytes_until_nul(find(attributes, kind)?).ok()?;
    Some(text.to_string_lossy().into_owned())
}
