//! `[dataplane]`: packet processing.

use super::member::MemberTable;
use crate::{
    schema::{Value, items, keywords, numbers, table},
    validator::Validator,
};
use evergate_model::Mark;
use ipnet::IpNet;
use std::{num::NonZeroU16, ops::RangeInclusive};
use toml::Spanned;

/// Allowed MTUs of the TUN device. IPv6 needs 1280 (RFC 8200 §5).
pub(crate) const MTU: RangeInclusive<u16> = 1280..=65_000;

evergate_catalog::limits! {
    /// Length of a device's name, in bytes. The kernel's limit: IFNAMSIZ without the terminator.
    pub(crate) const MAX_DEVICE_NAME: usize = 15;

    /// Interfaces on each side of the fast path. Each queue of theirs locks 5 MiB of memory.
    const MAX_FAST_PATH_DEVICES: usize = 16;
}

/// Maximum number of `management_ports`. A member has five ports besides.
const MAX_MANAGEMENT_PORTS: usize = evergate_state::MAX_MEMBER_PORTS - 5;

/// Maximum number of data plane workers.
pub const MAX_PLANE_WORKERS: usize = 64;

table! {
    /// `[dataplane]`: packet processing.
    pub struct DataplaneTable {
        /// Data plane: the member process itself, or the kernel's IPsec. See
        /// [data planes](data-planes.md#the-kernels-data-plane) for the kernel's
        /// limitations. Cluster members may differ: they then negotiate only features that all
        /// support, and a handover to or from the kernel drops packets that arrive during it.
        #[default(PlaneKind::Userspace)]
        kind: PlaneKind,
        /// Name of the device that protected prefixes are routed to, a TUN device or an XFRM
        /// interface: up to 15 visible characters without `/` and `:`.
        #[default("evergate0".into())]
        tun: String,
        /// Device MTU in bytes. In user space it also clamps the TCP MSS announced to peers and
        /// hosts.
        #[default(1400)]
        #[range(numbers(MTU))]
        mtu: u16,
        /// User space only: number of threads per direction. Packets are distributed by flow on the
        /// inside and by peer on the outside. See
        /// [data planes](data-planes.md#workers-of-the-data-plane).
        #[absent("one for each CPU, at most 16")]
        #[range(numbers(1..=MAX_PLANE_WORKERS))]
        workers: Option<usize>,
        /// User space only: outer Ethernet interfaces on which ESP, plain and in UDP, takes the
        /// [fast path](data-planes.md#the-fast-path) by AF_XDP. That needs much less CPU
        /// time. The host's firewall does not see these packets.
        #[range(items(0..=MAX_FAST_PATH_DEVICES))]
        fast_path: Vec<String>,
        /// Inner Ethernet interfaces on which the packets of tunnels take the fast path too. **They
        /// bypass the host's firewall and NAT.** Needs `fast_path`.
        #[range(items(0..=MAX_FAST_PATH_DEVICES))]
        fast_path_inner: Vec<String>,
        /// The former name of `fast_path`.
        #[range(items(0..=MAX_FAST_PATH_DEVICES))]
        link_devices: Vec<String>,
        /// [Firewall mark](#marks) for outer packets, which exempts them from the routes into the
        /// tunnel; not 0. With a mask, only those bits are checked and children may set the others
        /// (`set_mark_out`). With `xfrm` the mark is also the ID (`if_id`) of the device and of all
        /// the member's states and policies.
        #[default(Mark { value: 0xe6, mask: u32::MAX })]
        mark: Mark,
        /// Routing table for protected prefixes, and priority of the rule that leads to it.
        #[default(220)]
        route_table: u32,
        /// Whether protected prefixes stay blocked after a clean shutdown. After a kill they always
        /// do. See [data planes](data-planes.md#routes-and-failing-closed).
        #[default(true)]
        keep_closed: bool,
        /// Give packets out of tunnels an address of their gateway, or else of this host, where the
        /// network [has no route back](containers.md#masquerading) to the peers.
        masquerade: bool,
        /// Sources within tunnels that [may
        /// reach](data-planes.md#what-peers-cannot-reach) the members' API, metrics and
        /// health ports. With any, the answers of the API and the metrics follow the routes into
        /// tunnels. The cluster port stays closed.
        management_from: Vec<IpNet>,
        /// More TCP ports of this host that all members close to tunnels, and that
        /// `management_from` opens.
        #[range(items(0..=MAX_MANAGEMENT_PORTS))]
        management_ports: Vec<NonZeroU16>,
        /// Link-local and cloud metadata addresses that packets out of tunnels may reach.
        allow_link_local: Vec<IpNet>,
    }
}

impl DataplaneTable {
    /// The outer interfaces of the fast path, under the key's present and former name.
    pub fn fast_path_outer(&self) -> Vec<String> {
        [&self.fast_path[..], &self.link_devices[..]].concat()
    }
}

impl Default for DataplaneTable {
    fn default() -> Self {
        Self::absent().expect("no key is required")
    }
}

/// The data plane implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaneKind {
    /// This process, between a TUN device and sockets.
    Userspace,
    /// The kernel's IPsec.
    Xfrm,
}

keywords!(PlaneKind, "a data plane": "userspace" => Userspace, "xfrm" => Xfrm);

impl Validator<'_> {
    pub(crate) fn dataplane(
        &mut self,
        table: &Spanned<DataplaneTable>,
        member: Option<&MemberTable>,
    ) {
        let span = table.span();
        let plane = table.get_ref();
        if plane.mark.value == 0 {
            let what = "mark must not be zero: that is the mark of all other packets";
            self.error(span.clone(), what);
        }
        if plane.kind == PlaneKind::Xfrm && member.is_some_and(|m| m.listen_tcp) {
            let what = "kind is xfrm, but listen_tcp is set: the kernel's data plane has no TCP";
            self.error(span.clone(), what);
        }
        if !is_device(&plane.tun) {
            let what = format!(
                "tun is not the name of a device, expected up to {MAX_DEVICE_NAME} characters"
            );
            self.error(span, what);
        }
    }
}

/// Whether the kernel accepts this as a device name (`dev_valid_name`).
pub(crate) fn is_device(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_graphic() && c != '/' && c != ':';
    !name.is_empty() && name.len() <= MAX_DEVICE_NAME && name.chars().all(fits)
}
