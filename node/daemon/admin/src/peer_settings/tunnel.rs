//! What the other end must know of a connection.

use super::suite::{Esp, Ike};
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{ChildConfig, ChildMode, Connection, LocalAuth, Policy, RemoteAuth, TunnelInterface},
};
use evergate_model::selector::SelectorTemplate;
use evergate_provision::site_key::is_plain;
use ipnet::IpNet;
use std::{net::IpAddr, time::Duration};

evergate_catalog::limits! {
    /// Pairs of a local and a remote network in the settings for the other end of a tunnel. Some
    /// products need an entry for each pair.
    const MAX_NETWORK_PAIRS: usize = 240;
}

/// The networks of a child: those on our side, and those behind the peer.
pub(super) struct Networks {
    pub(super) ours: Vec<IpNet>,
    pub(super) theirs: Vec<IpNet>,
}

/// A connection with a pre-shared key between fixed networks.
pub(crate) struct Tunnel {
    /// The address at which the peer reaches us.
    pub(super) address: IpAddr,
    /// The peer's address, if it is fixed.
    pub(super) peer: Option<IpAddr>,
    pub(super) our_id: Identity,
    pub(super) their_id: Identity,
    pub(super) children: Vec<Networks>,
    /// The first child, whose lifetimes stand for those of all.
    pub(super) child: ChildConfig,
    pub(super) connection: Connection,
    pub(super) interface: Option<TunnelInterface>,
    /// The networks on our side, which the selectors of a route-based tunnel do not tell.
    pub(crate) routed: Vec<IpNet>,
    pub(super) ike: Option<Ike>,
    pub(super) esp: Option<Esp>,
}

fn single(networks: &[IpNet]) -> Option<IpAddr> {
    let host = networks
        .iter()
        .find(|n| n.prefix_len() == n.max_prefix_len());
    host.map(IpNet::addr)
}

pub(crate) fn whole_networks(selectors: &[SelectorTemplate]) -> Result<Vec<IpNet>, String> {
    let mut all = Vec::new();
    for selector in selectors {
        match selector {
            SelectorTemplate::Fixed(s)
                if (s.protocol, s.start_port, s.end_port) == (0, 0, u16::MAX) =>
            {
                all.extend(s.networks());
            }
            _ => return Err("a traffic selector is dynamic, or names a protocol or ports".into()),
        }
    }
    Ok(all)
}

impl Tunnel {
    /// The error says why the connection is no such tunnel.
    pub(crate) fn of(policy: &Policy, connection: &Connection) -> Result<Self, String> {
        let auth = &connection.auth;
        if auth.local != LocalAuth::Psk || auth.remote != RemoteAuth::Psk || connection.has_rounds()
        {
            return Err("settings are written only for a pre-shared key at both ends".into());
        }
        if auth.ppk.as_ref().is_some_and(|ppk| ppk.required) || !connection.pools.is_empty() {
            return Err("settings are not written for pools or ppk_required".into());
        }
        let tunnels = Vec::from_iter(connection.children.iter().filter(|c| !c.is_pass()));
        let child = *tunnels.first().ok_or("it has no child")?;
        let mut children = Vec::new();
        for one in &tunnels {
            if one.mode != ChildMode::Tunnel || one.interface != child.interface {
                return Err(
                    "its children are not all in tunnel mode, or differ in interface".into(),
                );
            }
            let ours = whole_networks(&one.local_ts)?;
            let theirs = whole_networks(&one.aliases.translate_templates(&one.remote_ts))?;
            children.push(Networks { ours, theirs });
        }
        let peer = single(&connection.remote_addrs);
        let gateway = policy.gateways.first();
        let mut outer = gateway.into_iter().flat_map(|g| &g.outer).map(IpNet::addr);
        let address = match &connection.local_id {
            // Behind a NAT, only the identity has the public address.
            Some(Identity::Address(address)) => Some(*address),
            _ => single(&connection.local_addrs)
                .or_else(|| outer.find(|own| peer.is_none_or(|p| p.is_ipv4() == own.is_ipv4()))),
        };
        let address = address.ok_or("our address is not known: set local_addrs")?;
        let their_id = match (&connection.remote_id, peer) {
            (IdPattern::Exact(id), _) => id.clone(),
            (IdPattern::Any, Some(peer)) => Identity::Address(peer),
            _ => return Err("it is not for one peer: set remote.id to one identity".into()),
        };
        let our_id = connection
            .local_id
            .clone()
            .unwrap_or(Identity::Address(address));
        // An identity must not end its line, or be taken for the placeholder of the key.
        if format!("{our_id}{their_id}").contains(|c: char| c == '<' || c.is_control()) {
            return Err("an identity has < or a control character".into());
        }
        let proposals = Vec::from_iter(tunnels.iter().map(|c| &c.esp_proposals[..]));
        let mut interfaces = policy.interfaces.iter();
        let inner = gateway.into_iter().flat_map(|g| &g.inner);
        Ok(Self {
            address,
            peer,
            our_id,
            their_id,
            children,
            child: child.clone(),
            connection: connection.clone(),
            interface: interfaces
                .find(|i| child.interface.as_ref() == Some(&i.name))
                .cloned(),
            routed: inner.map(IpNet::trunc).collect(),
            ike: Ike::choose(&connection.proposals),
            esp: Esp::choose(&proposals),
        })
    }

    /// The name of the tunnel at the other end.
    pub(super) fn name(&self) -> String {
        format!("to-{}", self.address.to_string().replace(['.', ':'], "-"))
    }

    /// A name that fits an interface: it has the last 32 bits of our address.
    pub(super) fn short_name(&self) -> String {
        let bits = match self.address {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits() & 0xffff_ffff,
        };
        format!("eg-{bits:08x}")
    }

    pub(super) fn suite(&self) -> Result<(Ike, Esp), String> {
        let ike = self.ike.ok_or("add aes256-sha256-ecp256 to proposals")?;
        Ok((
            ike,
            self.esp.ok_or("add aes256gcm16-ecp256 to esp_proposals")?,
        ))
    }

    /// Our identity and the peer's, for products in whose settings they are not quoted.
    pub(super) fn plain_ids(&self) -> Result<(&Identity, &Identity), String> {
        let is_fit = |id: &Identity| match id {
            Identity::Address(_) => true,
            Identity::Fqdn(_) | Identity::Email(_) => id.to_string().split('@').all(is_plain),
            _ => false,
        };
        match is_fit(&self.our_id) && is_fit(&self.their_id) {
            true => Ok((&self.our_id, &self.their_id)),
            false => {
                Err("each identity must be an address, a host name or an e-mail address".into())
            }
        }
    }

    /// Each network behind the peer with each of ours of the same family.
    pub(super) fn pairs(&self) -> Result<Vec<(IpNet, IpNet)>, String> {
        let all = self.children.iter().flat_map(|child| {
            let with_ours = move |theirs: &IpNet| {
                let theirs = *theirs;
                child.ours.iter().map(move |ours| (theirs, *ours))
            };
            child.theirs.iter().flat_map(with_ours)
        });
        let alike = all.filter(|(a, b)| a.addr().is_ipv4() == b.addr().is_ipv4());
        let pairs = Vec::from_iter(alike.take(MAX_NETWORK_PAIRS + 1));
        match (1..=MAX_NETWORK_PAIRS).contains(&pairs.len()) {
            true => Ok(pairs),
            false => Err(format!(
                "expected 1 to {MAX_NETWORK_PAIRS} pairs of networks of one family"
            )),
        }
    }

    /// Our lifetimes of the IKE SA and the Child SA in seconds, within what the products take.
    pub(super) fn lifetimes(&self) -> (u64, u64) {
        let seconds = |time: Duration| match time.as_secs() {
            0 => 86_400,
            seconds => seconds.clamp(900, 86_400),
        };
        let ike = self.connection.rekey_time.max(self.connection.reauth_time);
        (
            seconds(ike.saturating_add(self.connection.over_time)),
            seconds(self.child.life_time),
        )
    }
}
