//! `[connections.NAME.children.NAME]`.

use super::{
    document, marks,
    problem::Severity,
    validate::Validator,
    values::{ModeSetting, Named, Text},
    wesp,
};
use evergate_ike::{
    policy::{ChildConfig, ChildMode, StartAction, Wesp},
    proposal::{EspProposal, default_esp},
};
use evergate_model::{
    HeaderPolicy, HwOffload,
    selector::{SelectorTemplate, TrafficSelector},
};
use ipnet::IpNet;
use std::{ops::RangeInclusive, time::Duration};
use toml::Spanned;

/// Allowed anti-replay window sizes, in packets.
const REPLAY_WINDOW: RangeInclusive<u32> = 64..=4096;
evergate_catalog::limits! {
    /// Per-CPU Child SAs for the same selectors, and the default of `max_per_cpu_sas`. As many as
    /// there can be workers; none is added once an IKE SA has 128 Child SAs, so that other children
    /// find room.
    const MAX_PER_CPU_SAS: u16 = 64;
    /// Length of the path and arguments of an `updown` program, in bytes. Longer commands belong in
    /// a script.
    const MAX_COMMAND: usize = 1024;
}

/// The default selector.
const DYNAMIC: SelectorTemplate = SelectorTemplate::Dynamic {
    protocol: 0,
    start_port: 0,
    end_port: u16::MAX,
};

/// The peers that a connection can initiate to.
#[derive(Clone, Copy)]
pub(super) enum Reach<'a> {
    /// Its peer, which has an address or a name.
    Peer,
    /// Any host of these networks, or of any if there are none.
    Hosts(&'a [IpNet]),
    /// Nobody: it has no port.
    Nobody,
}

impl<'a> Reach<'a> {
    pub(super) fn of(addresses: &'a [IpNet], names: &[String], port: u16) -> Self {
        let is_host =
            |net: &IpNet| net.prefix_len() == net.max_prefix_len() && !net.addr().is_unspecified();
        match port {
            0 => Self::Nobody,
            _ if names.is_empty() && !addresses.iter().any(is_host) => Self::Hosts(addresses),
            _ => Self::Peer,
        }
    }
}

impl Validator<'_> {
    pub(super) fn children(
        &mut self,
        connection: &Spanned<String>,
        children: Named<document::ChildTable>,
        reach: Reach<'_>,
    ) -> Vec<ChildConfig> {
        if children.0.is_empty() {
            let name = connection.get_ref();
            let what = format!("connection {name:?} has no children: it carries nothing");
            self.problem(connection.span(), Severity::Warning, what);
        }
        let children = children.0.into_iter();
        children
            .map(|(name, child)| self.child(name, child, reach))
            .collect()
    }

    fn child(
        &mut self,
        name: Spanned<String>,
        mut c: document::ChildTable,
        reach: Reach<'_>,
    ) -> ChildConfig {
        self.name(&name, "child");
        self.check_plane_support(&c);
        self.check_sides_differ(&c);
        let marks = marks::of(&c);
        let mode = self.child_mode(&mut c);
        let [start_action, close_action, dpd_action] = self.actions(&mut c, reach);
        let rekey_time = c.rekey_time.map_or(Duration::from_secs(3600), |t| t.0);
        let is_life_time_strict = c.life_time.is_some();
        let life_time = self.child_life_time(c.life_time, rekey_time);
        let rand_time = self.rand_time(
            c.rand_time,
            life_time.saturating_sub(rekey_time),
            rekey_time,
        );
        let dynamic = || vec![DYNAMIC];
        let inactivity = self.inactivity(c.inactivity, start_action);
        let mut esp_proposals = self.proposals(c.esp_proposals, default_esp);
        let replay_window = self.replay_window(c.replay_window, &mut esp_proposals);
        let passes = c
            .mode
            .as_ref()
            .filter(|m| m.get_ref().0 == ModeSetting::Pass);
        let passes = passes.map(Spanned::span);
        let mut local_ts = self.list(c.local_ts, dynamic, "traffic selector");
        let mut remote_ts = self.list(c.remote_ts, dynamic, "traffic selector");
        if let Some(span) = passes {
            let is_fixed = |t: &SelectorTemplate| matches!(t, SelectorTemplate::Fixed(_));
            if !remote_ts.iter().all(is_fixed) || start_action != StartAction::None {
                let what = "mode is \"pass\": remote_ts bypasses the tunnels, expected networks in remote_ts and no start_action";
                self.error(span, what);
            }
            // Nothing is negotiated for a pass child. Like local networks, these are excluded from
            // the peers' selectors.
            local_ts = std::mem::take(&mut remote_ts);
        }
        ChildConfig {
            name: name.into_inner(),
            local_ts,
            remote_ts,
            mode,
            esp_proposals,
            wesp: c.wesp.map_or(Wesp::No, |w| w.into_inner().0),
            rekey_time,
            life_time,
            is_life_time_strict,
            rand_time,
            bytes: self.volume("bytes", c.rekey_bytes, c.life_bytes, c.rand_bytes),
            packets: self.volume("packets", c.rekey_packets, c.life_packets, c.rand_packets),
            inactivity,
            start_action,
            close_action,
            dpd_action,
            replay_window,
            headers: HeaderPolicy {
                dscp_out: c.copy_dscp.out,
                dscp_in: c.copy_dscp.inwards,
                ecn: c.copy_ecn,
                df: c.copy_df,
            },
            marks,
            interface: c.interface.map(|name| self.interface_of_child(name)),
            priority: c.priority,
            per_cpu_sas: c.per_cpu_sas,
            max_per_cpu_sas: self.max_per_cpu_sas(c.max_per_cpu_sas),
            hw_offload: c.hw_offload.map_or(HwOffload::No, |o| o.into_inner().0),
            updown: c.updown.map(|program| self.program(program)),
        }
    }

    fn max_per_cpu_sas(&mut self, given: Option<Spanned<u16>>) -> u16 {
        self.within(
            given,
            "max_per_cpu_sas",
            1..=MAX_PER_CPU_SAS,
            MAX_PER_CPU_SAS,
        )
    }

    /// The size of the anti-replay window. Without one, extended sequence numbers are not
    /// negotiated: their high half is inferred from the window (RFC 4303 §2.2.1).
    fn replay_window(&mut self, given: Option<Spanned<u32>>, proposals: &mut [EspProposal]) -> u32 {
        let Some(off) = given.as_ref().filter(|size| *size.get_ref() == 0) else {
            return self.within(given, "replay_window", REPLAY_WINDOW, 1024);
        };
        if proposals.iter().any(|p| !p.esn.contains(&false)) {
            let what = "replay_window is 0, but esp_proposals require esn, which needs a window";
            self.error(off.span(), what);
        }
        for proposal in proposals {
            proposal.esn = vec![false];
        }
        0
    }

    /// Refuses a network that is on both sides: packets for the local hosts would be routed into
    /// the tunnel. Where interfaces or marks tell the two apart, that does not happen.
    fn check_sides_differ(&mut self, c: &document::ChildTable) {
        let (Some(local), Some(remote)) = (&c.local_ts, &c.remote_ts) else {
            return;
        };
        let others = [
            ModeSetting::Protect(ChildMode::Transport),
            ModeSetting::Pass,
        ];
        let is_tunnel = (c.mode.as_ref()).is_none_or(|m| !others.contains(&m.get_ref().0));
        if !is_tunnel || c.interface.is_some() || c.mark_out.is_some() {
            return;
        }
        let networks = |side: &[Text<SelectorTemplate>]| -> Vec<_> {
            let each = side.iter().flat_map(|template| match &template.0 {
                SelectorTemplate::Fixed(ts) => ts.networks(),
                SelectorTemplate::Dynamic { .. } => Vec::new(),
            });
            each.filter(|net| net.prefix_len() > 0).collect()
        };
        let (ours, theirs) = (networks(local.get_ref()), networks(remote.get_ref()));
        if let Some(net) = theirs.iter().find(|net| ours.contains(net)) {
            let (first, second) = (self.line_of(local.span()), self.line_of(remote.span()));
            let what = format!(
                "{net} is in local_ts (line {first}) and in remote_ts (line {second}), so packets for local hosts would go into the tunnel, expected different networks: renumber one site, or translate its addresses"
            );
            self.error(remote.span(), what);
        }
    }

    /// The hard lifetime of a Child SA, which must leave time to rekey.
    fn child_life_time(
        &mut self,
        given: Option<Spanned<Text<Duration>>>,
        rekey_time: Duration,
    ) -> Duration {
        match given {
            None => rekey_time * 11 / 10,
            Some(life) => {
                let value = life.get_ref().0;
                if !value.is_zero() && value <= rekey_time {
                    self.error(
                        life.span(),
                        "life_time is not longer than rekey_time, expected a margin for rekeying",
                    );
                }
                value
            }
        }
    }

    /// Reports settings the data plane does not support. In a cluster they may be meant for other
    /// members, so the child is only skipped while this member is present.
    fn check_plane_support(&mut self, c: &document::ChildTable) {
        let found = self.plane.as_ref().map(|plane| marks::problems(c, plane));
        let wesp = self.plane.as_ref().and_then(|p| wesp::problem(c, p));
        for (span, what) in found.into_iter().flatten().chain(wesp) {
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
    fn program(&mut self, command: Spanned<String>) -> String {
        let text = command.get_ref();
        let words = shlex::split(text).unwrap_or_default();
        let is_for_shell = |word: &String| {
            let operator = word.trim_start_matches(['1', '2']);
            operator.starts_with(['|', '&', ';', '<', '>', '$']) && !text.contains(['\'', '"'])
        };
        let has_path = words.first().is_some_and(|path| path.starts_with('/'));
        if !has_path || text.len() > MAX_COMMAND || text.contains('\0') {
            let message = format!(
                "updown names no program, expected an absolute path and its arguments in up to {MAX_COMMAND} bytes"
            );
            self.error(command.span(), message);
        } else if let Some(word) = words.iter().find(|word| is_for_shell(word)) {
            let message = format!(
                "updown is run without a shell, so {word:?} would be an argument, expected \"/bin/sh -c '…'\""
            );
            self.error(command.span(), message);
        }
        command.into_inner()
    }

    fn inactivity(
        &mut self,
        given: Option<Spanned<Text<Duration>>>,
        start: StartAction,
    ) -> Duration {
        let Some(given) = given.filter(|t| !t.get_ref().0.is_zero()) else {
            return Duration::ZERO;
        };
        if start == StartAction::Start {
            let what = "a Child SA that is closed for inactivity stays down, expected start_action = \"trap\" to bring it back";
            self.problem(given.span(), Severity::Warning, what);
        }
        given.into_inner().0
    }

    /// Validates the start, close and DPD actions. The last two default to the first.
    fn actions(&mut self, c: &mut document::ChildTable, reach: Reach<'_>) -> [StartAction; 3] {
        let given = [
            c.start_action.as_ref().map(|a| (a.span(), a.get_ref().0)),
            c.close_action.as_ref().map(|a| (a.span(), a.get_ref().0)),
            c.dpd_action.as_ref().map(|a| (a.span(), a.get_ref().0.0)),
        ];
        let start = given[0].as_ref().map_or(StartAction::None, |(_, a)| *a);
        let is_mesh = match reach {
            Reach::Hosts(networks) => start == StartAction::Trap && name_hosts(c, networks),
            Reach::Peer | Reach::Nobody => false,
        };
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

/// Whether a child says which hosts are peers of their own. They are those of `remote_ts` in
/// transport mode. For `dynamic` they are those of `remote_addrs`, which then take its place.
fn name_hosts(c: &mut document::ChildTable, networks: &[IpNet]) -> bool {
    let transport = ModeSetting::Protect(ChildMode::Transport);
    let is_transport = c.mode.as_ref().is_some_and(|m| m.get_ref().0 == transport);
    let is_bounded = !networks.is_empty() && networks.iter().all(|net| net.prefix_len() > 0);
    let default = || Spanned::new(0..0, vec![Text(DYNAMIC)]);
    let selectors = c.remote_ts.get_or_insert_with(default).get_mut();
    let mut hosts = Vec::new();
    for Text(template) in selectors.iter() {
        match *template {
            SelectorTemplate::Fixed(_) if is_transport => hosts.push(Text(*template)),
            SelectorTemplate::Dynamic {
                protocol,
                start_port,
                end_port,
            } if is_bounded => hosts.extend(networks.iter().map(|net| {
                Text(SelectorTemplate::Fixed(TrafficSelector {
                    protocol,
                    start_port,
                    end_port,
                    ..TrafficSelector::network(*net)
                }))
            })),
            _ => return false,
        }
    }
    *selectors = hosts;
    true
}
