//! `[member]`: this member's name, paths and ports.

use crate::{
    schema::{items, keywords, numbers, table},
    validator::Validator,
};
use evergate_state::{MAX_WEIGHT, MemberPlacement};
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};
use toml::Spanned;

evergate_catalog::limits! {
    /// IKE workers. The limit is above the number of cores of any machine.
    const MAX_WORKERS: usize = 256;

    /// Addresses in `inner_probes`. Each is probed every second.
    const MAX_INNER_PROBES: usize = 8;
}

/// Maximum length of a zone name, as for other names.
const MAX_ZONE: usize = 64;

table! {
    /// `[member]`: this member's name, paths and ports.
    pub struct MemberTable {
        /// Name of this member, unique in the cluster.
        name: String,
        /// Directory for durable state, created if missing. Never share it with another process or
        /// restore it from a copy: see [restored members](cluster.md#restored-and-cloned-members).
        #[default("/var/lib/evergate".into())]
        state_dir: PathBuf,
        /// File with the cluster key, which seals the durable state. During [a
        /// rotation](../operate/keys.md) its second line holds the previous key.
        /// Mode 0600 or stricter, or [shared by root](containers.md#user-and-files) with
        /// a group.
        #[default("/etc/evergate/cluster.key".into())]
        key_file: PathBuf,
        /// Unix socket of the administration API, mode 0600.
        #[default("/run/evergate/admin.sock".into())]
        admin_socket: PathBuf,
        /// TCP address for gRPC and HTTP [health checks](containers.md#health-checks), in
        /// plain text and open to anyone who can reach it.
        health_listen: Option<SocketAddr>,
        /// UDP port for IKE. Must differ from `nat_port`.
        #[default(500)]
        ike_port: u16,
        /// UDP port for NAT traversal (NAT-T): IKE, and ESP in UDP.
        #[default(4500)]
        nat_port: u16,
        /// Accept peers over TCP (RFC 9329): see
        /// [data planes](data-planes.md#peers-that-can-only-use-tcp). Must be the same on
        /// all members.
        listen_tcp: bool,
        /// TCP port to listen on for peers.
        #[default(4500)]
        tcp_port: u16,
        /// Workers that serve the IKE SAs of each virtual gateway.
        #[absent("one for each core")]
        #[range(numbers(1..=MAX_WORKERS))]
        workers: Option<usize>,
        /// Interface for the outer addresses of virtual gateways.
        #[absent("the one with an address in the same network, or else `lo` for a /32 or /128")]
        outer_interface: Option<String>,
        /// Interface for the inner addresses of virtual gateways.
        #[absent("the one with an address in the same network, or else `lo` for a /32 or /128")]
        inner_interface: Option<String>,
        /// How the [DNS servers that peers give us](addresses.md#as-a-client) reach this
        /// host's resolver.
        #[default(ResolverKind::Auto)]
        resolver: ResolverKind,
        /// Whether this member runs the policy's `updown` programs and route hooks, and [what they
        /// may do](updown.md#what-a-script-may-do). `"auto"` is `"confined"` if the
        /// policy names any when the member starts, and `"off"` otherwise.
        #[default(HookMode::Auto)]
        hooks: HookMode,
        /// Directories that confined hooks may write to, beside the temporary ones and `/var/log`.
        hook_dirs: Vec<PathBuf>,
        /// Routers or hosts on the inner side, whose route and next hop are
        /// [checked](failover.md#when-a-link-fails) like those of peers. Give all members
        /// the same list.
        #[range(items(0..=MAX_INNER_PROBES))]
        inner_probes: Vec<IpAddr>,
        /// How far a cluster member checks its path to the peers, to decide [which member
        /// serves](failover.md#when-a-link-fails). Each level includes the checks of the
        /// levels before it.
        #[default(UplinkCheck::Neighbour)]
        uplink_check: UplinkCheck,
        /// This member's failure domain, such as a rack or site. Virtual gateways are spread across
        /// zones as far as possible.
        #[default(String::new())]
        zone: String,
        /// This member's relative share of the virtual gateways, and of the peers that are [spread
        /// by load](cluster.md#spreading-the-load).
        #[default(MemberPlacement::DEFAULT_WEIGHT)]
        #[range(numbers(1..=MAX_WEIGHT))]
        weight: u32,
    }
}

/// The program that configures this host's resolver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResolverKind {
    /// Whichever of the two this host has.
    #[default]
    Auto,
    /// systemd-resolved, through resolvectl.
    SystemdResolved,
    /// Debian's resolvconf, or openresolv.
    Resolvconf,
    /// The resolver is left alone.
    None,
}

keywords!(ResolverKind, "a resolver":
    "auto" => Auto, "systemd-resolved" => SystemdResolved, "resolvconf" => Resolvconf,
    "none" => None);

/// The way in which a member runs `updown` programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookMode {
    /// As [`Self::Confined`] if the policy has a hook when the member starts, or else as
    /// [`Self::Off`].
    Auto,
    /// The member runs no programs.
    Off,
    /// The programs cannot reach the member's secrets. If the kernel cannot enforce that, the
    /// member runs no programs.
    Confined,
    /// The programs may use all files and sockets of the member's user.
    Trusted,
}

keywords!(HookMode, "a mode for updown programs":
    "auto" => Auto, "off" => Off, "confined" => Confined, "trusted" => Trusted);

/// The checks of a member's links. Each level includes the levels before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UplinkCheck {
    /// Nothing is checked.
    None,
    /// The links of gateway addresses have a carrier.
    Link,
    /// There are routes to the peers.
    Route,
    /// The next hops of those routes answer.
    Neighbour,
}

keywords!(UplinkCheck, "a level of checks":
    "none" => None, "link" => Link, "route" => Route, "neighbour" | "neighbor" => Neighbour);

impl Validator<'_> {
    pub(crate) fn member(&mut self, table: &Spanned<MemberTable>) {
        let span = table.span();
        let member = table.get_ref();
        self.name(&Spanned::new(span.clone(), member.name.clone()), "member");
        if member.ike_port == member.nat_port {
            let what = "ike_port and nat_port are the same, expected two ports";
            self.error(span.clone(), what);
        }
        for address in &member.inner_probes {
            if address.is_unspecified() || address.is_multicast() || address.is_loopback() {
                let what = format!("inner_probes has {address}, expected another host's address");
                self.error(span.clone(), what);
            }
        }
        if member.zone.len() > MAX_ZONE || member.zone.chars().any(char::is_control) {
            let what =
                format!("zone is not a name, expected up to {MAX_ZONE} printable characters");
            self.error(span, what);
        }
    }
}
