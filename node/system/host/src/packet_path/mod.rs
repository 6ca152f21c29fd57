//! Follows single packets through this host's routing and netfilter hooks.
//!
//! A table has chains at the very start and the very end of a packet's way. The first ones pick a
//! few packets in a second, and have the kernel trace them. A packet that no last chain reports has
//! ended on this host, whatever the reason. If a rule of nf_tables has ended it, the kernel names
//! the rule. The table drops and changes no packet but its own test packets.

mod echo;
mod firewalls;
mod inject;
mod packet;
mod table;
#[cfg(test)]
mod tests;

pub use crate::nftables::trace::{RulePlace, RuleScope};
pub use echo::Echo;
pub use firewalls::Firewall;
pub use packet::Packet;
pub use table::SampleSettings;

use crate::nftables::{
    LastingTable, NftFamily, Nftables, TablePurpose,
    trace::{TraceReport, TraceReports},
};
use ipnet::IpNet;
use std::{
    collections::HashMap,
    fs, io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Packets in a second among which a host chooses its samples. Of more, a random share is
    /// looked at, so that a packet's cost does not depend on the sampling.
    const CANDIDATES: u64 = 2000;
}

/// The time that the kernel gets for a test packet.
const TEST_TIME: Duration = Duration::from_millis(50);

/// The reason why a packet was followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleKind {
    /// It is IKE or ESP, to or from this host, or opens a connection to one of our services.
    Outer,
    /// It has left a tunnel, or may be meant for one.
    Inner,
    /// [`PacketPath::test`] has made it.
    Test,
}

/// One packet's way through the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The reason why the packet was followed.
    pub kind: SampleKind,
    /// The packet before any translation.
    pub packet: Packet,
    /// The interface on which the packet arrived; `None` if this host has sent it.
    pub input: Option<String>,
    /// The rules and policies of other programs that have accepted or translated the packet.
    pub accepted_by: Vec<RulePlace>,
    /// The end of the way.
    pub fate: Fate,
}

/// The end of a packet's way through the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The packet was delivered to this host, in this form.
    Delivered(Packet),
    /// The packet was sent on this interface, in this form.
    Sent(String, Packet),
    /// A rule or a policy has dropped or rejected the packet.
    Dropped(RulePlace, RuleScope),
    /// A rule has passed the packet to a program, which has not returned it.
    Diverted(RulePlace),
    /// The packet has ended outside nf_tables, as in the routing.
    Vanished,
}

/// The table and its reports, in the network namespace of the thread that opens them.
pub struct PacketPath {
    table: LastingTable,
    reports: TraceReports,
    questions: Nftables,
    /// What the table was made from, with the power of two by which candidates are thinned out.
    installed: Option<(SampleSettings, u8)>,
    /// The last reading of the counter of candidates.
    counted: (u64, Instant),
    samples: Vec<Sample>,
    suspects: Vec<IpNet>,
}

impl PacketPath {
    /// Opens the sockets of the member with this tunnel device. Changes nothing yet.
    ///
    /// # Errors
    /// If the kernel has no nf_tables.
    pub fn open(tun: &str) -> io::Result<Self> {
        Ok(Self {
            table: LastingTable::new(TablePurpose::PacketPath, tun),
            reports: TraceReports::open()?,
            questions: Nftables::open()?,
            installed: None,
            counted: (0, Instant::now()),
            samples: Vec::new(),
            suspects: Vec::new(),
        })
    }

    /// Keeps the table in place, and returns the samples since the last call.
    ///
    /// # Errors
    /// If the kernel refuses the table.
    pub fn take_samples(&mut self, settings: &SampleSettings) -> io::Result<Vec<Sample>> {
        self.read_reports();
        let count = self
            .questions
            .count(NftFamily::Inet, self.table.name(), table::COUNTER);
        let power = match (self.installed.take(), count) {
            (Some((installed, power)), Ok(count)) if installed == *settings => {
                self.adapt(power, count)?
            }
            _ => {
                self.table
                    .replace(|all, name| table::fill(all, name, settings))?;
                self.counted = (0, Instant::now());
                self.suspects.clear();
                0
            }
        };
        self.installed = Some((settings.clone(), power));
        Ok(std::mem::take(&mut self.samples))
    }

    /// Gives the packets of these remote networks a share of the samples of their own.
    ///
    /// # Errors
    /// If there is no table.
    pub fn suspect(&mut self, networks: &[IpNet]) -> io::Result<()> {
        if self.suspects != networks {
            self.table
                .change(|all, name| table::set_suspects(all, name, networks))?;
            self.suspects = networks.to_vec();
        }
        Ok(())
    }

    /// Follows a packet as if it had arrived on `input`, or else as if this host had sent it. The
    /// packet is dropped at the end of its way, so it reaches nobody. Returns `None` if it has
    /// ended before the `prerouting` hook.
    ///
    /// # Errors
    /// If there is no table, or the kernel cannot inject packets.
    pub fn test(&mut self, packet: &Packet, input: Option<&str>) -> io::Result<Option<Sample>> {
        let (_, power) = self
            .installed
            .as_ref()
            .ok_or_else(|| io::Error::other("this host's packets are not observed"))?;
        let power = *power;
        let cookie = packet::cookie();
        self.table
            .change(|all, name| table::set_ends(all, name, power, Some(&cookie)))?;
        let injected = inject::inject(packet, &cookie, input);
        thread::sleep(TEST_TIME);
        self.read_reports();
        self.table
            .change(|all, name| table::set_ends(all, name, power, None))?;
        let own = self
            .samples
            .extract_if(.., |sample| sample.kind == SampleKind::Test)
            .last();
        // The sender of a packet that a rule drops gets an error.
        own.map_or(injected.map(|()| None), |sample| Ok(Some(sample)))
    }

    /// Keeps the rate of candidates below its limit, and returns the new power of two.
    fn adapt(&mut self, power: u8, count: u64) -> io::Result<u8> {
        let (before, since) = std::mem::replace(&mut self.counted, (count, Instant::now()));
        let rate =
            u128::from(count.saturating_sub(before)) * 1000 / since.elapsed().as_millis().max(1);
        let limit = u128::from(CANDIDATES);
        let fitting = (0..20)
            .find(|new| (rate << power) >> new <= limit / 2)
            .unwrap_or(20);
        if fitting == power || (limit / 8..=limit).contains(&rate) {
            return Ok(power);
        }
        self.table
            .change(|all, name| table::set_ends(all, name, fitting, None))?;
        Ok(fitting)
    }

    fn read_reports(&mut self) {
        let mut samples = Vec::new();
        let mut positions = HashMap::new();
        let is_complete = self.reports.read(|report| {
            let is_own = report.place.table == self.table.name();
            if is_own && let Some(sample) = Sample::begin(&report) {
                positions.insert(report.id, samples.len());
                samples.push(sample);
            } else if let Some(&position) = positions.get(&report.id) {
                samples[position].follow(report, is_own, &mut self.questions);
            }
        });
        samples.retain(|sample| is_complete || sample.fate != Fate::Vanished);
        self.samples.append(&mut samples);
    }
}

impl Sample {
    fn begin(report: &TraceReport<'_>) -> Option<Self> {
        Some(Self {
            kind: table::kind_of(&report.place)?,
            packet: Packet::parse(report.headers)?,
            input: report.input.map(interface_name),
            accepted_by: Vec::new(),
            fate: Fate::Vanished,
        })
    }

    fn follow(&mut self, report: TraceReport<'_>, is_own: bool, questions: &mut Nftables) {
        let packet = Packet::parse(report.headers).unwrap_or(self.packet);
        let place = report.place;
        self.fate = match (is_own, place.chain.as_str(), report.verdict) {
            // An ICMP error or a reset about a dropped packet may be traced under the same ID.
            _ if matches!(self.fate, Fate::Dropped(..) | Fate::Delivered(_)) => return,
            (true, table::DELIVERED, _) => Fate::Delivered(packet),
            (true, table::SENT, _) if !matches!(self.fate, Fate::Sent(..)) => Fate::Sent(
                report.output.map(interface_name).unwrap_or_default(),
                packet,
            ),
            (true, ..) => return,
            (false, _, libc::NF_ACCEPT) if place.table.starts_with("evergate") => return,
            (false, _, libc::NF_ACCEPT) => return self.accepted_by.push(place),
            (false, _, libc::NF_DROP) => {
                let scope = questions.scope_of(&place);
                Fate::Dropped(place, scope)
            }
            (false, ..) => Fate::Diverted(place),
        };
    }
}

fn interface_name(index: u32) -> String {
    let name = nix::net::if_::if_indextoname(index).unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Whether the host has tables of iptables-legacy, and a logger that they would use for traces.
pub fn logs_traces() -> bool {
    let logger = fs::read_to_string("/proc/sys/net/netfilter/nf_log/2");
    // Only root may read the names.
    let has_tables = || match fs::read("/proc/thread-self/net/ip_tables_names") {
        Ok(names) => !names.is_empty(),
        Err(_) => Path::new("/sys/module/iptable_filter/refcnt").exists(),
    };
    logger.is_ok_and(|name| name.trim() != "NONE") && has_tables()
}
