//! `[connections.NAME.children.NAME]`: the Child SAs of a connection.

mod alias;
pub(super) mod iptfs;
mod marks;
mod mesh;
mod nat;
mod selection;

pub(crate) use mesh::Reach;
pub(crate) use selection::Parent;

use super::dataplane::{DataplaneTable, PlaneKind};
use crate::{
    Severity,
    exporter::Exporter,
    schema::{Named, Tracked, items, keywords, numbers, table, unplaced, zero_or},
    validator::Validator,
    values::Proposals,
};
use evergate_ike::{
    policy::{ChildConfig, ChildMode, Connection, StartAction, Volume, Wesp},
    proposal::EspProposal,
};
use evergate_model::{
    HeaderPolicy, HwOffload, IptfsSettings, Mark, Marks, selector::SelectorTemplate,
};
use ipnet::IpNet;
use iptfs::Bandwidth;
use marks::SetMark;
use selection::Selection;
use std::{net::IpAddr, ops::Range, time::Duration};
use toml::Spanned;

evergate_catalog::limits! {
    /// Per-CPU Child SAs for the same selectors, and the default of `max_per_cpu_sas`. As many as
    /// there can be workers; none is added once an IKE SA has 128 Child SAs, so that other children
    /// find room.
    const MAX_PER_CPU_SAS: u16 = 64;

    /// Length of the path and arguments of a hook, in bytes. Longer commands belong in a script.
    const MAX_COMMAND: usize = 1024;
}

/// The default selector.
const DYNAMIC: SelectorTemplate = SelectorTemplate::Dynamic {
    protocol: 0,
    start_port: 0,
    end_port: u16::MAX,
};

table! {
    /// `[connections.NAME.children.NAME]`: a Child SA.
    pub(crate) struct ChildTable {
        /// Local [traffic selectors](#traffic-selectors): the networks on our side.
        #[default(Tracked::unset(vec![DYNAMIC]))]
        #[range(items(1..=usize::MAX))]
        local_ts: Tracked<Vec<SelectorTemplate>>,
        /// Remote traffic selectors. These prefixes are protected from startup, with or without a
        /// Child SA. However wide they are, members reach each other directly, and a peer is never
        /// granted a single address that belongs to a member, a virtual gateway or a pool, except
        /// its own virtual address.
        #[default(Tracked::unset(vec![DYNAMIC]))]
        #[range(items(1..=usize::MAX))]
        remote_ts: Tracked<Vec<SelectorTemplate>>,
        /// `"transport"`: omit the inner IP header if both ends agree and the Child SA is between
        /// their outer addresses (which is what `dynamic` means without virtual addresses);
        /// otherwise use tunnel mode. See [Transport mode](#transport-mode). `"iptfs"`: a tunnel
        /// with [IP-TFS](iptfs-and-wesp.md#ip-tfs) if the peer agrees. `"pass"`: a bypass policy
        /// instead of a Child SA. Packets between its `local_ts`, which is then any address by
        /// default, and its `remote_ts` [travel in the clear](packet-policy.md#exceptions).
        #[default(Tracked::unset(Mode::Tunnel))]
        mode: Tracked<Mode>,
        /// Whether [other traffic](packet-policy.md#other-traffic) to and from `remote_ts`, of
        /// other hosts, protocols or ports, follows the host's routes in the clear. Otherwise it is
        /// dropped. A new child whose selectors name a protocol or a port must have this key.
        #[absent("false")]
        pass_other_traffic: Option<Spanned<bool>>,
        /// Send outer packets of one size at this constant rate, from `"10kbit"` to `"10Gbit"`,
        /// counting their IP headers, and padded where there is nothing to send. The Child SA then
        /// exists with IP-TFS or not at all. Not with `per_cpu_sas`. Without this key, packets are
        /// sent on demand. Changes of the `iptfs_` keys apply from the next rekey.
        iptfs_bandwidth: Option<Spanned<Bandwidth>>,
        /// Size of a full outer IP packet in bytes, at most the path MTU, and up to a cipher block
        /// less. Zero: the path MTU.
        #[default(Tracked::unset(IptfsSettings::default().packet_size))]
        #[range(zero_or(256..=u16::MAX))]
        iptfs_packet_size: Tracked<u16>,
        /// Spread inner packets over several outer ones, unless the peer forbids it. Otherwise the
        /// senders of packets that do not fit are notified. Fragments are accepted either way.
        #[default(Tracked::unset(IptfsSettings::default().fragmentation))]
        iptfs_fragmentation: Tracked<bool>,
        /// How many outer packets may overtake one before the fragments that wait for it are
        /// dropped. Whole packets never wait.
        #[default(Tracked::unset(IptfsSettings::default().reorder_window))]
        iptfs_reorder_window: Tracked<u8>,
        /// Bytes of inner packets that may wait for `iptfs_bandwidth`. More are dropped.
        #[default(Tracked::unset(IptfsSettings::default().max_queue_size))]
        #[range(numbers(16 << 10..=64 << 20))]
        iptfs_max_queue_size: Tracked<u32>,
        /// [Proposals](#proposals) to offer and accept, in order of preference. With the default,
        /// there is a key exchange (perfect forward secrecy, PFS) if the peer wants one.
        #[default(Proposals::default_list())]
        #[range(items(1..=usize::MAX))]
        esp_proposals: Vec<Proposals<EspProposal>>,
        /// Rekey the Child SA after this time. Zero: never.
        #[default(Duration::from_secs(3600))]
        rekey_time: Duration,
        /// Delete after this time. Zero: never; otherwise it must exceed `rekey_time`. A peer that
        /// initiated the IKE SA and rejects our rekeys is left to do the rekey. Without this key,
        /// each rejection then grants the SA the same time again, up to an age of 25 hours. A value
        /// that you set is never exceeded by more than a second; such a peer is asked to
        /// reauthenticate.
        #[absent("110 % of `rekey_time`")]
        life_time: Option<Spanned<Duration>>,
        /// Maximum random time by which a rekey is brought forward, capped at half of `rekey_time`.
        #[absent("`life_time` less `rekey_time`")]
        rand_time: Option<Spanned<Duration>>,
        /// Rekey after this many bytes of inner traffic in one direction. Zero: no limit. After a
        /// takeover, counting resumes from the last reported count, which is short by at most a
        /// 64th plus the last second's traffic.
        #[default(0)]
        rekey_bytes: u64,
        /// Delete after this much traffic. Zero: never; otherwise it must exceed the rekey limit.
        /// The rekey always gets 10 s. If the peer rejects it, an immediate reauthentication
        /// creates a new Child SA. A peer that initiated the IKE SA is asked to reauthenticate, and
        /// is otherwise left to do the rekey.
        #[absent("110 % of `rekey_bytes`")]
        life_bytes: Option<Spanned<u64>>,
        /// Maximum random amount by which a rekey is brought forward.
        #[absent("`life_bytes` less `rekey_bytes`")]
        rand_bytes: Option<Spanned<u64>>,
        /// Like `rekey_bytes`, in packets.
        #[default(0)]
        rekey_packets: u64,
        /// Like `life_bytes`, in packets.
        #[absent("110 % of `rekey_packets`")]
        life_packets: Option<Spanned<u64>>,
        /// Like `rand_bytes`, in packets.
        #[absent("`life_packets` less `rekey_packets`")]
        rand_packets: Option<Spanned<u64>>,
        /// Delete the Child SA after this long without a packet in either direction; its IKE SA
        /// stays. A rekey does not restart the time, and a takeover does. Only a trap brings it
        /// back. Zero: never.
        #[default(Tracked::unset(Duration::ZERO))]
        inactivity: Tracked<Duration>,
        /// `"start"`: initiate. `"trap"`: initiate on the first matching packet; packets are
        /// dropped until the SA is up. In both cases, if the peer narrows the selectors, [further
        /// Child SAs](peers.md#one-pair-of-networks-for-each-child-sa)
        /// follow. Requires a single address or a name in `remote_addrs`, except for [a
        /// mesh](#a-mesh-of-hosts). Failed attempts are retried after 1 s, doubling up to 60 s,
        /// with jitter of a quarter either way.
        #[default(Tracked::unset(StartAction::None))]
        start_action: Tracked<StartAction>,
        /// Action when the peer closes the Child SA or it expires. An SA terminated by an operator
        /// stays down until the next start, takeover or policy change.
        #[absent("as `start_action`")]
        close_action: Option<Spanned<StartAction>>,
        /// Action when dead peer detection (DPD) finds that the peer has stopped responding, or
        /// when the peer proves that it has lost the SA (`crash_detection`).
        #[absent("as `start_action`")]
        dpd_action: Option<Spanned<DpdAction>>,
        /// Ask for and grant [Wrapped ESP](iptfs-and-wesp.md#wesp-and-aes-gmac) (RFC 5840). `"yes"`
        /// uses ESP if the peer declines, or a member has the data plane `xfrm`; with `"require"`
        /// there is no Child SA then.
        #[default(Tracked::unset(Wesp::default()))]
        wesp: Tracked<Wesp>,
        /// Size of the anti-replay window in packets. 0 accepts replayed packets, which an anycast
        /// peer needs, whose machines count separately. Extended sequence numbers are then not
        /// negotiated, and a changed NAT mapping is not learnt from ESP.
        #[default(Tracked::unset(1024))]
        #[range(zero_or(64..=4096))]
        replay_window: Tracked<u32>,
        /// Makes the child [route-based](../sites/bgp.md): it carries what is routed into
        /// this one of `[interfaces]`, and no routes are made for `remote_ts`.
        interface: Option<Spanned<String>>,
        /// [Source NAT](../sites/nat.md#source-nat): networks of ours, each with the address in
        /// `local_ts` that the peer sees in its place: `{ "10.0.0.0/16" = "172.31.0.1" }`.
        snat: Named<Spanned<IpAddr>>,
        /// [One-to-one NAT](../sites/nat.md#overlapping-networks): networks of ours, each with the
        /// prefix of the same length in `local_ts` that the peer sees in its place: `{
        /// "10.0.0.0/24" = "172.31.1.0/24" }`.
        netmap: Named<Spanned<IpNet>>,
        /// [Aliases](../sites/nat.md#partners-with-the-same-network): networks of `remote_ts`, each
        /// with the prefix of the same length that our hosts see in its place: `{ "10.0.0.0/24" =
        /// "100.64.1.0/24" }`. Needs the data plane `userspace`.
        alias: Named<Spanned<IpNet>>,
        /// Of the Child SAs with the same selectors that are up, the one with the lowest value
        /// sends. Narrower selectors still come first.
        #[default(0)]
        priority: u32,
        /// If the peer agrees, negotiate [a Child SA for each
        /// CPU](data-planes.md#child-sas-for-each-cpu) (RFC 9611), so that its traffic
        /// can use all of them.
        per_cpu_sas: bool,
        /// Maximum number of per-CPU Child SAs for the same selectors, besides the fallback SA. We
        /// ask for no more, and refuse the peer more (TS_MAX_QUEUE).
        #[default(MAX_PER_CPU_SAS)]
        #[range(numbers(1..=MAX_PER_CPU_SAS))]
        max_per_cpu_sas: u16,
        /// Copy DSCP from the inner header to the outer one (`"out"`; otherwise it is zero there),
        /// from the outer header to the inner one (`"in"`), or both ways (`"yes"`). Copying inwards
        /// trusts every router on the way.
        #[default(CopyDscp::Out)]
        copy_dscp: CopyDscp,
        /// Copy ECN to the outer header, and congestion marks to the inner one (RFC 6040).
        /// Otherwise outer packets are marked as not ECN-capable.
        #[default(true)]
        copy_ecn: bool,
        /// Set DF on outer packets; oversized packets are fragmented before encryption, or their
        /// sender is notified. With `false`, outer packets have no DF and may be fragmented here or
        /// en route, and senders are not notified. Use that where path MTU discovery fails. It is
        /// expensive in user space, because packets are sent one by one. The kernel (`xfrm`) still
        /// notifies senders of packets too large for our own device. Tunnel mode only.
        #[default(true)]
        copy_df: bool,
        /// Only packets with this [mark](#marks) enter the tunnel, which distinguishes children
        /// with the same selectors. Firewall rules must set the mark before the route lookup
        /// (`prerouting`, and `output` of type `route`).
        mark_out: Option<Mark>,
        /// Mark to set on outer packets, for routing rules and firewalls, or `"%same"`. Its bits
        /// must not overlap the `mark` of `[dataplane]`; with `xfrm`, the remaining bits come from
        /// the inner packet.
        set_mark_out: Option<Spanned<SetMark>>,
        /// Only packets with this mark are accepted from the tunnel. With `xfrm` they carry the
        /// outer packet's mark, unless `set_mark_in` changes it.
        mark_in: Option<Mark>,
        /// Mark to set on inbound packets after decryption, or `"%same"`.
        set_mark_in: Option<SetMark>,
        /// Offload encryption and decryption to the NIC that has our outer address. `"auto"`: if
        /// supported. `"crypto"` (or `"yes"`): required, or the Child SA fails (`plane-refused`).
        /// Needs `xfrm`; `"auto"` has no effect in user space. See
        /// [data planes](data-planes.md#the-kernels-data-plane).
        #[default(Tracked::unset(HwOffload::default()))]
        hw_offload: Tracked<HwOffload>,
        /// Program to run when a Child SA goes up or down: an absolute path, and arguments. Blanks
        /// separate arguments and quotes protect them, but there is no shell. See
        /// [updown scripts](updown.md).
        updown: Option<Spanned<String>>,
    }
}

/// The handling of a child's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Tunnel,
    Transport,
    Iptfs,
    /// The traffic is exempt from protection by other children.
    Pass,
}

/// The action on a DPD timeout, in swanctl's terms.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DpdAction {
    Clear,
    Trap,
    Restart,
}

/// The directions in which DSCP is copied, as in swanctl.conf.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CopyDscp {
    Out,
    In,
    Yes,
    No,
}

keywords!(Mode, "a mode":
    "tunnel" => Tunnel, "transport" => Transport, "iptfs" => Iptfs, "pass" => Pass);
keywords!(StartAction, "a start action": "none" => None, "trap" => Trap, "start" => Start);
keywords!(DpdAction, "a DPD action":
    "clear" | "none" => Clear, "trap" => Trap, "restart" | "start" => Restart);
keywords!(Wesp, "a use of WESP": "no" => No, "yes" => Yes, "require" => Require);
keywords!(CopyDscp, "a DSCP copy mode": "out" => Out, "in" => In, "yes" => Yes, "no" => No);
keywords!(HwOffload, "a hardware offload mode":
    "no" => No, "auto" => Auto, "crypto" | "yes" => Crypto);

impl Validator<'_> {
    pub(crate) fn children(
        &mut self,
        parent: Parent<'_>,
        children: Named<ChildTable>,
        reach: Reach<'_>,
    ) -> Vec<ChildConfig> {
        if children.0.is_empty() {
            let name = parent.name.get_ref();
            let what = format!("connection {name:?} has no children: it carries nothing");
            self.problem(parent.name.span(), Severity::Warning, what);
        }
        let children = children.0.into_iter();
        children
            .map(|(name, child)| self.child(parent, name, child, reach))
            .collect()
    }

    fn child(
        &mut self,
        parent: Parent<'_>,
        name: Spanned<String>,
        mut c: ChildTable,
        reach: Reach<'_>,
    ) -> ChildConfig {
        self.name(&name, "child");
        self.check_plane_support(&c);
        let aliases = self.child_aliases(&mut c);
        self.check_sides_differ(&c);
        let marks = marks::of(&c);
        let nat = self.child_nat(&c);
        let mode = self.child_mode(&c);
        let [start_action, close_action, dpd_action] = self.actions(&mut c, reach);
        if start_action == StartAction::Start && !c.inactivity.value.is_zero() {
            let what = "a Child SA that is closed for inactivity stays down, expected start_action = \"trap\" to bring it back";
            self.problem(c.inactivity.span(), Severity::Warning, what);
        }
        let Selection {
            local_ts,
            remote_ts,
            pass_from,
            pass_other_traffic,
        } = self.child_selection(parent, &name, &c);
        let esp_proposals = self.esp_proposals(&c.replay_window, c.esp_proposals);
        let is_life_time_strict = c.life_time.is_some();
        let (life_time, rand_time) =
            self.child_margins("time", c.rekey_time, c.life_time, c.rand_time);
        let mut volume = |unit, rekey, life, rand| {
            let (life, rand) = self.child_margins(unit, rekey, life, rand);
            Volume { rekey, life, rand }
        };
        ChildConfig {
            name: name.into_inner(),
            local_ts,
            remote_ts,
            aliases,
            pass_other_traffic,
            pass_from,
            mode,
            esp_proposals: esp_proposals.into(),
            wesp: c.wesp.value,
            rekey_time: c.rekey_time,
            life_time,
            is_life_time_strict,
            rand_time,
            bytes: volume("bytes", c.rekey_bytes, c.life_bytes, c.rand_bytes),
            packets: volume("packets", c.rekey_packets, c.life_packets, c.rand_packets),
            inactivity: c.inactivity.value,
            start_action,
            close_action,
            dpd_action,
            replay_window: c.replay_window.value,
            headers: HeaderPolicy {
                dscp_out: matches!(c.copy_dscp, CopyDscp::Out | CopyDscp::Yes),
                dscp_in: matches!(c.copy_dscp, CopyDscp::In | CopyDscp::Yes),
                ecn: c.copy_ecn,
                df: c.copy_df,
            },
            marks,
            interface: c.interface.map(|name| self.interface_of_child(name)),
            nat,
            priority: c.priority,
            per_cpu_sas: c.per_cpu_sas,
            max_per_cpu_sas: c.max_per_cpu_sas,
            hw_offload: c.hw_offload.value,
            updown: c.updown.map(|program| self.program("updown", program)),
        }
    }

    fn esp_proposals(
        &mut self,
        replay_window: &Tracked<u32>,
        given: Vec<Proposals<EspProposal>>,
    ) -> Vec<EspProposal> {
        let proposals = Proposals::flatten(given);
        if replay_window.value == 0 && proposals.iter().any(|p| !p.esn.contains(&false)) {
            let what = "replay_window is 0, but esp_proposals require esn, which needs a window";
            self.error(replay_window.span(), what);
        }
        for_window(replay_window.value, proposals)
    }

    /// Refuses a network that is on both sides: packets for the local hosts would be routed into
    /// the tunnel. Where interfaces or marks tell the two apart, that does not happen.
    fn check_sides_differ(&mut self, c: &ChildTable) {
        let is_tunnel = matches!(c.mode.value, Mode::Tunnel | Mode::Iptfs);
        if !is_tunnel || c.interface.is_some() || c.mark_out.is_some_and(|mark| !mark.is_none()) {
            return;
        }
        let networks = |side: &[SelectorTemplate]| -> Vec<_> {
            let each = side.iter().flat_map(SelectorTemplate::fixed_networks);
            each.filter(|net| net.prefix_len() > 0).collect()
        };
        let ours = networks(&c.local_ts.value);
        if let Some(net) = networks(&c.remote_ts.value)
            .iter()
            .find(|net| ours.contains(net))
        {
            let [first, second] = [&c.local_ts, &c.remote_ts].map(|side| self.line_of(side.span()));
            let keys = match first == second {
                true => "local_ts and in remote_ts".to_owned(),
                false => format!("local_ts (line {first}) and in remote_ts (line {second})"),
            };
            let what = format!(
                "{net} is in {keys}, so packets for local hosts would go into the tunnel, expected different networks: renumber one site, or translate the addresses of both (netmap and alias)"
            );
            self.error(c.remote_ts.span(), what);
        }
    }

    /// Reports settings the data plane does not support. In a cluster they may be meant for other
    /// members, so the child is only skipped while this member is present.
    fn check_plane_support(&mut self, c: &ChildTable) {
        let found = self.plane.as_ref().map(|plane| unsupported(c, plane));
        for (span, what) in found.into_iter().flatten() {
            match self.clustered {
                true => self.problem(
                    span,
                    Severity::Warning,
                    format!("{what}; the child is left out while this member is in the cluster"),
                ),
                false => self.error(span, what),
            }
        }
    }

    /// Validates a program with its arguments. The path must be absolute, so that it is independent
    /// of the working directory.
    pub(crate) fn program(&mut self, key: &str, command: Spanned<String>) -> String {
        let text = command.get_ref();
        let words = shlex::split(text).unwrap_or_default();
        let is_for_shell = |word: &String| {
            let operator = word.trim_start_matches(['1', '2']);
            operator.starts_with(['|', '&', ';', '<', '>', '$']) && !text.contains(['\'', '"'])
        };
        let has_path = words.first().is_some_and(|path| path.starts_with('/'));
        if !has_path || text.len() > MAX_COMMAND || text.contains('\0') {
            let message = format!(
                "{key} names no program, expected an absolute path and its arguments in up to {MAX_COMMAND} bytes"
            );
            self.error(command.span(), message);
        } else if let Some(word) = words.iter().find(|word| is_for_shell(word)) {
            let message = format!(
                "{key} is run without a shell, so {word:?} would be an argument, expected \"/bin/sh -c '…'\""
            );
            self.error(command.span(), message);
        }
        command.into_inner()
    }

    /// Validates the start, close and DPD actions. The last two default to the first.
    fn actions(&mut self, c: &mut ChildTable, reach: Reach<'_>) -> [StartAction; 3] {
        let start = c.start_action.value;
        let on_timeout = |action: &DpdAction| match action {
            DpdAction::Clear => StartAction::None,
            DpdAction::Trap => StartAction::Trap,
            DpdAction::Restart => StartAction::Start,
        };
        let given = [
            Some((c.start_action.span(), start)),
            c.close_action.as_ref().map(|a| (a.span(), *a.get_ref())),
            c.dpd_action
                .as_ref()
                .map(|a| (a.span(), on_timeout(a.get_ref()))),
        ];
        let is_mesh = start == StartAction::Trap
            && reach.name_hosts(&mut c.remote_ts.value, c.mode.value == Mode::Transport);
        for (what, given) in ["start", "close", "dpd"].into_iter().zip(&given) {
            let (span, or) = match given {
                _ if matches!(reach, Reach::Peer) => continue,
                None | Some((_, StartAction::None)) => continue,
                Some((_, StartAction::Trap)) if is_mesh => continue,
                Some((span, StartAction::Trap)) if what == "start" => (
                    span,
                    "; or, to reach each host of remote_ts at its own address, mode = \"transport\"",
                ),
                Some((span, _)) => (span, ""),
            };
            let message = format!(
                "{what}_action needs a peer to connect to, expected a single address or a name in remote_addrs, and a port{or}"
            );
            self.error(span.clone(), message);
        }
        given.map(|given| given.map_or(start, |(_, action)| action))
    }
}

/// Without an anti-replay window, extended sequence numbers are not negotiated: their high half is
/// inferred from the window (RFC 4303 §2.2.1).
pub(super) fn for_window(replay_window: u32, mut proposals: Vec<EspProposal>) -> Vec<EspProposal> {
    for proposal in proposals.iter_mut().filter(|_| replay_window == 0) {
        proposal.esn = vec![false];
    }
    proposals
}

/// The settings of a child that a data plane does not support, with location and reason.
fn unsupported(c: &ChildTable, plane: &DataplaneTable) -> Vec<(Range<usize>, String)> {
    let mut found = Vec::new();
    if plane.kind == PlaneKind::Userspace && c.hw_offload.value == HwOffload::Crypto {
        let what = "hw_offload needs a data plane of kind xfrm, or to be \"auto\": only the kernel can offload to network cards";
        found.push((c.hw_offload.span(), what.to_owned()));
    }
    if let Some(bandwidth) = &c.iptfs_bandwidth
        && plane.kind != PlaneKind::Userspace
    {
        let what =
            "iptfs_bandwidth needs a data plane of kind userspace: the kernel has no constant rate";
        found.push((bandwidth.span(), what.to_owned()));
    }
    if plane.kind == PlaneKind::Xfrm && c.wesp.value == Wesp::Require {
        let what =
            "wesp is required, but Linux has no WESP, expected a data plane of kind userspace";
        found.push((c.wesp.span(), what.to_owned()));
    }
    if let Some((real, _)) = c.alias.0.first()
        && plane.kind != PlaneKind::Userspace
    {
        let what = "alias needs a data plane of kind userspace: the kernel's cannot translate";
        found.push((real.span(), what.to_owned()));
    }
    if let Some(set) = &c.set_mark_out
        && marks::of(c).set_mark_out.mask & plane.mark.mask != 0
    {
        let what = format!(
            "set_mark_out overlaps the [dataplane] mark {:#x}/{:#x}, which identifies outer packets for routing, expected bits outside its mask",
            plane.mark.value, plane.mark.mask
        );
        found.push((set.span(), what));
    }
    found
}

impl Exporter<'_> {
    #[expect(clippy::too_many_lines, reason = "every field and every key is named")]
    pub(crate) fn child(&self, child: &ChildConfig, connection: &Connection) -> ChildTable {
        let ChildConfig {
            name: _,
            local_ts,
            remote_ts,
            aliases,
            pass_other_traffic: _,
            pass_from,
            mode,
            esp_proposals,
            wesp,
            rekey_time,
            life_time,
            is_life_time_strict,
            rand_time,
            bytes,
            packets,
            inactivity,
            start_action,
            close_action,
            dpd_action,
            replay_window,
            headers,
            marks,
            interface,
            nat,
            priority,
            per_cpu_sas,
            max_per_cpu_sas,
            hw_offload,
            updown,
        } = child.clone();
        let (mode, iptfs) = match mode {
            _ if child.is_pass() => (Mode::Pass, IptfsSettings::default()),
            ChildMode::Tunnel => (Mode::Tunnel, IptfsSettings::default()),
            ChildMode::Transport => (Mode::Transport, IptfsSettings::default()),
            ChildMode::Iptfs(settings) => (Mode::Iptfs, settings),
        };
        let (local_ts, remote_ts) = match mode {
            Mode::Pass if pass_from.is_empty() => (Tracked::unset(vec![DYNAMIC]), local_ts),
            Mode::Pass => (Tracked::set(pass_from), local_ts),
            _ if connection.is_mesh(child) => (
                Tracked::set(local_ts),
                mesh::unname_hosts(remote_ts, &connection.remote_addrs),
            ),
            _ => (
                Tracked::set(local_ts),
                aliases.translate_templates(&remote_ts),
            ),
        };
        let IptfsSettings {
            packet_size,
            fragmentation,
            reorder_window,
            kbit_per_second,
            max_queue_size,
        } = iptfs;
        let is_iptfs = mode == Mode::Iptfs;
        let margins = |Volume { rekey, life, rand }| self.child_margins(rekey, life, rand);
        let (life_bytes, rand_bytes) = margins(bytes);
        let (life_packets, rand_packets) = margins(packets);
        let HeaderPolicy {
            dscp_out,
            dscp_in,
            ecn,
            df,
        } = headers;
        let Marks {
            mark_in,
            mark_out,
            set_mark_in,
            set_mark_out,
        } = marks;
        let if_set = |mark: Mark| (!mark.is_none()).then_some(mark);
        let dpd_action = self
            .unless(dpd_action, &start_action)
            .map(|action| match action {
                StartAction::None => DpdAction::Clear,
                StartAction::Trap => DpdAction::Trap,
                StartAction::Start => DpdAction::Restart,
            });
        ChildTable {
            local_ts,
            remote_ts: Tracked::set(remote_ts),
            mode: Tracked::set(mode),
            pass_other_traffic: selection::stated(child, connection).map(unplaced),
            iptfs_bandwidth: iptfs
                .is_paced()
                .then(|| unplaced(Bandwidth(kbit_per_second))),
            iptfs_packet_size: Tracked::set_if(is_iptfs, packet_size),
            iptfs_fragmentation: Tracked::set_if(is_iptfs, fragmentation),
            iptfs_reorder_window: Tracked::set_if(is_iptfs, reorder_window),
            iptfs_max_queue_size: Tracked::set_if(
                iptfs.is_paced() || max_queue_size != IptfsSettings::default().max_queue_size,
                max_queue_size,
            ),
            esp_proposals: Proposals::list(
                &esp_proposals,
                &for_window(replay_window, self.policy.algorithms.default_esp()),
            ),
            rekey_time,
            // To write the default would make it strict.
            life_time: is_life_time_strict.then(|| unplaced(life_time)),
            rand_time: self.child_margins(rekey_time, life_time, rand_time).1,
            rekey_bytes: bytes.rekey,
            life_bytes,
            rand_bytes,
            rekey_packets: packets.rekey,
            life_packets,
            rand_packets,
            inactivity: Tracked::set(inactivity),
            start_action: Tracked::set(start_action),
            close_action: self.unless(close_action, &start_action).map(unplaced),
            dpd_action: dpd_action.map(unplaced),
            wesp: Tracked::set(wesp),
            replay_window: Tracked::set(replay_window),
            interface: interface.map(unplaced),
            snat: nat::written(nat.snat),
            netmap: nat::written(nat.netmap),
            alias: nat::written(aliases.iter().map(|one| (one.real, one.alias))),
            priority,
            per_cpu_sas,
            max_per_cpu_sas,
            copy_dscp: match (dscp_out, dscp_in) {
                (true, false) => CopyDscp::Out,
                (false, true) => CopyDscp::In,
                (true, true) => CopyDscp::Yes,
                (false, false) => CopyDscp::No,
            },
            copy_ecn: ecn,
            copy_df: df,
            mark_out: if_set(mark_out),
            set_mark_out: if_set(set_mark_out).map(SetMark::To).map(unplaced),
            mark_in: if_set(mark_in),
            set_mark_in: if_set(set_mark_in).map(SetMark::To),
            hw_offload: Tracked::set(hw_offload),
            updown: updown.map(unplaced),
        }
    }
}
