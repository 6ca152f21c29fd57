//! A mesh of hosts: a trap in a connection that names no peer initiates to the destination of each
//! packet.

use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use ipnet::IpNet;

/// The peers that a connection can initiate to.
#[derive(Clone, Copy)]
pub(crate) enum Reach<'a> {
    /// The connection's peer, which has an address or a name.
    Peer,
    /// Any host of these networks, or of any if there are none.
    Hosts(&'a [IpNet]),
    /// No peer: the connection has no remote port.
    Nobody,
}

impl<'a> Reach<'a> {
    pub(crate) fn of(addresses: &'a [IpNet], names: &[String], port: u16) -> Self {
        let is_host =
            |net: &IpNet| net.prefix_len() == net.max_prefix_len() && !net.addr().is_unspecified();
        match port {
            0 => Self::Nobody,
            _ if names.is_empty() && !addresses.iter().any(is_host) => Self::Hosts(addresses),
            _ => Self::Peer,
        }
    }

    /// Whether `remote_ts` says which hosts are peers of their own. In transport mode these are the
    /// hosts of its networks. For `dynamic` they are the hosts of `remote_addrs`, whose networks
    /// then take its place.
    pub(super) fn name_hosts(
        self,
        remote_ts: &mut Vec<SelectorTemplate>,
        is_transport: bool,
    ) -> bool {
        let Self::Hosts(networks) = self else {
            return false;
        };
        let mut hosts = Vec::new();
        for template in remote_ts.iter().copied() {
            match template {
                SelectorTemplate::Fixed(_) if is_transport => hosts.push(template),
                SelectorTemplate::Dynamic { .. } if is_bounded(networks) => {
                    hosts.extend(within(template, networks));
                }
                _ => return false,
            }
        }
        *remote_ts = hosts;
        true
    }
}

fn is_bounded(networks: &[IpNet]) -> bool {
    !networks.is_empty() && networks.iter().all(|net| net.prefix_len() > 0)
}

/// The protocol and ports of a selector, for each of the networks.
fn within(template: SelectorTemplate, networks: &[IpNet]) -> Vec<SelectorTemplate> {
    let (SelectorTemplate::Dynamic {
        protocol,
        start_port,
        end_port,
    }
    | SelectorTemplate::Fixed(TrafficSelector {
        protocol,
        start_port,
        end_port,
        ..
    })) = template;
    let selectors = networks.iter().map(|net| TrafficSelector {
        protocol,
        start_port,
        end_port,
        ..TrafficSelector::network(*net)
    });
    selectors.map(SelectorTemplate::Fixed).collect()
}

/// The inverse of [`Reach::name_hosts`]: puts `dynamic` where the networks have taken its place.
pub(super) fn unname_hosts(
    hosts: Vec<SelectorTemplate>,
    networks: &[IpNet],
) -> Vec<SelectorTemplate> {
    let mut rest = &hosts[..];
    let mut written = Vec::new();
    while let Some((&first, others)) = rest.split_first() {
        let after = rest.strip_prefix(&within(first, networks)[..]);
        let (template, after) = match (first, after.filter(|_| is_bounded(networks))) {
            (SelectorTemplate::Fixed(ts), Some(after)) => {
                let TrafficSelector {
                    protocol,
                    start_port,
                    end_port,
                    ..
                } = ts;
                (
                    SelectorTemplate::Dynamic {
                        protocol,
                        start_port,
                        end_port,
                    },
                    after,
                )
            }
            _ => (first, others),
        };
        written.push(template);
        rest = after;
    }
    written
}
