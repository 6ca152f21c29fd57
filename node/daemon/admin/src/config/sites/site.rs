//! A new site: the checks of its fields, their defaults, and its entries in the policy.

use super::{aliases, entry};
use crate::peer_settings::{HYBRID_PROPOSAL, Tunnel, Vendor};
use evergate_config::{
    PolicyTable,
    edit::{Edit, EditError, Edited, FieldError, parse_key},
};
use evergate_gateway::clock::calendar;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::Policy,
};
use evergate_model::alias::Aliases;
use evergate_proto::admin::{AddSiteRequest, AddSiteResponse};
use evergate_provision::site_key::is_plain;
use ipnet::{IpNet, Ipv4Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use toml::{Table, toml};

/// Algorithms that all vendors have.
const IKE_PROPOSAL: &str = "aes256-sha256-ecp256";
const ESP_PROPOSAL: &str = "aes256gcm16-ecp256";

/// Characters of a pre-shared key below which it can be guessed.
const SHORT_SECRET: usize = 16;

evergate_catalog::limits! {
    /// Networks on one side of a new site. A payload has no more traffic selectors.
    const MAX_SITE_NETWORKS: usize = 255;
}

/// The wrong fields of a request, each with its first problem.
#[derive(Default)]
pub(crate) struct Violations(pub(crate) Vec<FieldError>);

impl Violations {
    pub(crate) fn check<T>(&mut self, field: &str, result: Result<T, String>) -> Option<T> {
        if let Err(message) = &result
            && !self.0.iter().any(|earlier| earlier.key == field)
        {
            self.0.push(violation(field, message.clone()));
        }
        result.ok()
    }
}

pub(crate) fn violation(field: &str, message: String) -> FieldError {
    FieldError {
        key: field.to_owned(),
        message,
    }
}

/// A request whose fields are valid, with their defaults.
pub(super) struct Site {
    name: String,
    vendor: &'static Vendor,
    address: IpAddr,
    /// Empty if the peer has no fixed address.
    peer: String,
    peer_id: String,
    local: Vec<IpNet>,
    remote: Vec<IpNet>,
    aliases: Aliases,
}

impl Site {
    /// Refuses a site whose name or peer is taken, or that no peer could be.
    pub(super) fn read(policy: &Policy, request: &AddSiteRequest) -> Result<Self, Vec<FieldError>> {
        let mut wrong = Violations::default();
        let name = &request.name;
        let peer = &request.peer;
        let vendor = wrong.check("vendor", Vendor::find(&request.vendor));
        let cloud = vendor.and_then(|vendor| vendor.cloud_address);
        wrong.check("name", check_name(policy, name, cloud.is_some()));
        let address = own_address(policy, request);
        wrong.check(
            "peer",
            check_peer(policy, peer, cloud, address.clone().ok()),
        );
        let address = wrong.check("address", address);
        let sources = [("peer_id", &request.peer_id), ("peer", peer)];
        let given = sources.into_iter().find(|(_, text)| !text.is_empty());
        let (id_field, peer_id) = given.unwrap_or(("name", name));
        if given.is_none() && !is_plain(name) {
            let why = format!(
                "{name:?} cannot be the peer's identity: give the peer's address or identity"
            );
            wrong.check::<()>("name", Err(why));
        }
        wrong.check(id_field, check_identity(policy, name, peer_id, address));
        let local = wrong.check(
            "local_networks",
            local_networks(policy, &request.local_networks),
        );
        let remote = wrong.check("remote_networks", host_networks(&request.remote_networks));
        let aliases = remote
            .as_ref()
            .map(|all| aliases::parse(&request.aliases, all));
        let aliases = aliases
            .and_then(|read| wrong.check("aliases", read))
            .unwrap_or_default();
        if !aliases.is_empty() && request.vendor == "google" {
            wrong.check::<()>("aliases", Err(aliases::NOT_WITH_BGP.into()));
        }
        for (field, all) in [
            ("local_networks", &request.local_networks),
            ("remote_networks", &request.remote_networks),
        ] {
            if cloud.is_some() && all.iter().any(|network| network.contains(':')) {
                wrong.check::<()>(
                    field,
                    Err("a cloud's site is for IPv4 networks only".into()),
                );
            }
        }
        match (vendor, address, local, remote) {
            (Some(vendor), Some(address), Some(local), Some(remote)) if wrong.0.is_empty() => {
                Ok(Self {
                    name: name.clone(),
                    vendor,
                    address,
                    peer: peer.clone(),
                    peer_id: peer_id.clone(),
                    local,
                    remote,
                    aliases,
                })
            }
            _ => Err(wrong.0),
        }
    }

    /// The policy with this site, and the response without the change and the key.
    pub(super) fn add_to(
        &self,
        present: &Policy,
        key: &str,
    ) -> Result<(Edited, AddSiteResponse), Vec<FieldError>> {
        let create = |table, settings| entry(table, &self.name, Edit::Create(settings));
        let ids = vec![&self.peer_id[..]];
        let mut others = vec![create(
            PolicyTable::Secrets,
            toml! { ids = ids secret = key },
        )];
        if self.vendor.cloud_address.is_some() {
            others.push(create(PolicyTable::Interfaces, self.interface(present)));
        }
        let own = create(PolicyTable::Connections, self.connection(present));
        let mut edited =
            own.apply_with(&others, present, calendar())
                .map_err(|error| match error {
                    EditError::Invalid(all) => {
                        all.into_iter().map(|one| blame(&self.name, one)).collect()
                    }
                    other => vec![violation("name", other.to_string())],
                })?;
        edited.warnings.extend(weakness(key));
        let connection = edited.policy.connection(&self.name);
        let settings = connection
            .ok_or_else(|| "the connection was not added".to_owned())
            .and_then(|connection| Tunnel::of(&edited.policy, connection))
            .and_then(|mut tunnel| {
                tunnel.routed.clone_from(&self.local);
                self.vendor.settings(&tunnel)
            });
        let response = AddSiteResponse {
            peer_settings: Some(settings.map_err(|why| vec![violation("vendor", why)])?),
            advice: route_advice(present, &self.routed()),
            address: self.address.to_string(),
            peer_id: self.peer_id.clone(),
            local_networks: texts(&self.local),
            remote_networks: texts(&self.remote),
            aliases: aliases::texts(&self.aliases),
            ike_proposal: self.proposals(present).join(", "),
            esp_proposal: ESP_PROPOSAL.into(),
            ..AddSiteResponse::default()
        };
        Ok((edited, response))
    }

    /// The remote networks as our hosts see them.
    fn routed(&self) -> Vec<String> {
        texts(&self.aliases.translate_networks(&self.remote))
    }

    /// The usual IKE proposals for the vendor, without those that the algorithm profile refuses. If
    /// it refuses all, they stay, so that the validation says why.
    fn proposals(&self, present: &Policy) -> Vec<&'static str> {
        let usual = match self.vendor.id {
            "evergate" | "strongswan" => vec![HYBRID_PROPOSAL, IKE_PROPOSAL],
            _ => vec![IKE_PROPOSAL],
        };
        let is_allowed = |text: &&str| {
            let proposal = text.parse();
            proposal.is_ok_and(|proposal| present.algorithms.narrow_ike(&proposal).is_some())
        };
        let allowed = Vec::from_iter(usual.iter().copied().filter(is_allowed));
        if allowed.is_empty() { usual } else { allowed }
    }

    fn connection(&self, present: &Policy) -> Table {
        let own_id = self.address.to_string();
        let peer_id = &self.peer_id[..];
        let is_cloud = self.vendor.cloud_address.is_some();
        let (local, remote) = match is_cloud {
            true => (vec!["0.0.0.0/0".to_owned()], vec!["0.0.0.0/0".to_owned()]),
            false => (texts(&self.local), texts(&self.remote)),
        };
        // The other end starts the tunnel, unless it is a cloud. If both did, there would be two.
        let start_action = match (is_cloud, self.peer.is_empty()) {
            (true, _) => "start",
            (false, false) => "trap",
            (false, true) => "none",
        };
        let mut child = toml! {
            local_ts = local
            remote_ts = remote
            esp_proposals = [ESP_PROPOSAL]
            start_action = start_action
        };
        if is_cloud {
            child.insert("interface".into(), self.name.clone().into());
        }
        if !self.aliases.is_empty() {
            child.insert("alias".into(), aliases::table(&self.aliases).into());
        }
        // AWS ends a Child SA after an hour, and we are to rekey first.
        if self.vendor.id == "aws" {
            child.insert("rekey_time".into(), "50m".into());
        }
        // An SA whose rekey is due must outlast a holdover. A cloud has lifetimes of its own.
        if !is_cloud {
            child.extend(toml! {
                life_time = "130m"
                rand_time = "6m"
            });
        }
        let dpd_delay = if is_cloud { "10s" } else { "30s" };
        let mut connection = toml! {
            proposals = (self.proposals(present))
            dpd_delay = dpd_delay
            always_up = true
            local = { id = own_id }
            remote = { id = peer_id }
        };
        if !is_cloud {
            connection.extend(toml! {
                over_time = "70m"
                rand_time = "24m"
            });
        }
        let children = Table::from_iter([("net".to_owned(), toml::Value::Table(child))]);
        connection.insert("children".into(), children.into());
        if !self.peer.is_empty() {
            connection.insert("remote_addrs".into(), vec![&self.peer[..]].into());
        }
        let is_own = match outer(present) {
            [] => UdpSocket::bind((self.address, 0)).is_ok(),
            all => all.iter().any(|net| net.addr() == self.address),
        };
        if is_own {
            connection.insert("local_addrs".into(), vec![self.address.to_string()].into());
        }
        connection
    }

    /// A cloud's interface: with static routes, or for Google, which needs BGP, with a free /30.
    fn interface(&self, present: &Policy) -> Table {
        let remote = self.routed();
        if self.vendor.id != "google" {
            return toml! { routes = remote };
        }
        let taken = || present.interfaces.iter().flat_map(|i| &i.addresses);
        let links =
            (20..=254).map(|n| IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, n, 2), 30)));
        let free = links.filter(|link| !taken().any(|net| overlap(net, link)));
        let addresses = texts(&Vec::from_iter(free.take(1)));
        toml! { addresses = addresses blackholes = remote }
    }
}

/// Assigns a problem of the resulting policy to the field that has caused it, if one has.
pub(super) fn blame(site: &str, error: FieldError) -> FieldError {
    let path = parse_key(&error.key).unwrap_or_default();
    let path = Vec::from_iter(path.iter().map(String::as_str));
    let field = match path[..] {
        [_, name, ..] if name != site => return error,
        [_, _] => "name",
        [.., "children", _, "alias"] | [.., "children", _, "alias", _] => "aliases",
        [.., "secret"] => "secret",
        [.., "remote_addrs"] => "peer",
        [.., "local_addrs"] | [.., "local", "id"] => "address",
        [.., "ids" | "id"] => "peer_id",
        [.., "local_ts"] => "local_networks",
        [.., "remote_ts" | "routes" | "blackholes"] => "remote_networks",
        [.., "interface"] => "name",
        _ => return error,
    };
    violation(
        field,
        error.message.trim_start_matches("alias: ").to_owned(),
    )
}

pub(crate) fn texts(networks: &[IpNet]) -> Vec<String> {
    networks.iter().map(ToString::to_string).collect()
}

/// The warning about a pre-shared key that is short.
pub(super) fn weakness(key: &str) -> Option<String> {
    let warning =
        || format!("the key has fewer than {SHORT_SECRET} characters, and can be guessed");
    (key.len() < SHORT_SECRET).then(warning)
}

/// Tells the operator how hosts on this side reach these networks.
pub(crate) fn route_advice(policy: &Policy, networks: &[String]) -> String {
    let via = policy
        .gateways
        .first()
        .and_then(|gateway| gateway.inner.first());
    let via = via.map_or("the gateway".into(), |net| net.addr().to_string());
    let networks = networks.join(", ");
    format!("Hosts on this side need a route to {networks} via {via}.")
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

/// The outer addresses of the first virtual gateway. A standalone member has none.
pub(crate) fn outer(policy: &Policy) -> &[IpNet] {
    policy
        .gateways
        .first()
        .map_or(&[][..], |gateway| &gateway.outer[..])
}

/// The outer and inner addresses of all virtual gateways, with the lengths of their prefixes.
pub(crate) fn own_networks(policy: &Policy) -> impl Iterator<Item = &IpNet> {
    let gateways = policy.gateways.iter();
    gateways.flat_map(|gateway| gateway.outer.iter().chain(&gateway.inner))
}

fn check_name(policy: &Policy, name: &str, is_interface: bool) -> Result<(), String> {
    if name.is_empty() {
        Err("a name is needed".into())
    } else if name.contains(char::is_control) {
        Err("expected a name without control characters".into())
    } else if policy.connection(name).is_some() {
        Err(format!(
            "the connection {name:?} has this name already: change its networks, or remove the site first"
        ))
    } else if is_interface && (name.len() > 15 || !is_plain(name)) {
        Err(
            "a cloud's site also names an interface: expected up to 15 letters, digits, - or _"
                .into(),
        )
    } else {
        Ok(())
    }
}

pub(super) fn check_peer(
    policy: &Policy,
    peer: &str,
    cloud_address: Option<&str>,
    own: Option<IpAddr>,
) -> Result<(), String> {
    // A name that ends in a number is a mistyped address.
    let is_name = is_plain(peer)
        && !peer
            .rsplit('.')
            .take(1)
            .all(|top| top.parse::<u32>().is_ok());
    match (peer.parse::<IpAddr>(), cloud_address) {
        (Ok(ip), _) if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST => {
            Err(format!("{ip} is not the address of one host"))
        }
        (Ok(ip), _) if Some(ip) == own || own_networks(policy).any(|net| net.addr() == ip) => {
            Err(format!("{ip} is this gateway's own address"))
        }
        (Ok(_), _) => Ok(()),
        (Err(_), Some(how)) => Err(format!("the cloud's address is needed: {how}")),
        (Err(_), None) if peer.is_empty() || is_name => Ok(()),
        (Err(_), None) => Err(format!("{peer:?} is neither an address nor a host name")),
    }
}

pub(super) fn check_identity(
    policy: &Policy,
    site: &str,
    text: &str,
    own: Option<IpAddr>,
) -> Result<(), String> {
    let id = text
        .parse::<Identity>()
        .map_err(|error| error.to_string())?;
    if own.is_some_and(|own| id == Identity::Address(own)) {
        return Err(format!("{id} is this gateway's own address"));
    }
    if text.contains('<') {
        return Err("expected an identity without <".into());
    }
    let id = IdPattern::Exact(id);
    let mut namesakes = policy.connections.with_remote_id(&id);
    match namesakes.find(|other| other.name != site) {
        Some(other) => Err(format!(
            "the connection {:?} has this peer already: change its networks, or remove that site first",
            other.name
        )),
        None => Ok(()),
    }
}

/// The given address, or else the gateway's of the peer's family. A standalone member has the one
/// from which it would send to the peer.
fn own_address(policy: &Policy, request: &AddSiteRequest) -> Result<IpAddr, String> {
    let peer = request.peer.parse::<IpAddr>().ok();
    let fits = |own: &IpAddr| peer.is_none_or(|peer| peer.is_ipv4() == own.is_ipv4());
    let found = match (&request.address[..], outer(policy)) {
        ("", []) => peer.and_then(source_towards),
        ("", all) => all.iter().map(IpNet::addr).find(fits),
        (given, _) => match given.parse::<IpAddr>() {
            Ok(own) if !fits(&own) => return Err(format!("{own} is not of the peer's family")),
            Ok(own) if !own.is_unspecified() && !own.is_multicast() => Some(own),
            _ => return Err(format!("{given:?} is not the address of one host")),
        },
    };
    found.ok_or_else(|| "the address at which the other gateway reaches this one is needed".into())
}

fn source_towards(peer: IpAddr) -> Option<IpAddr> {
    let any = match peer {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((peer, 500)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

pub(super) fn networks(texts: &[String]) -> Result<Vec<IpNet>, String> {
    if !(1..=MAX_SITE_NETWORKS).contains(&texts.len()) {
        return Err(format!(
            "expected 1 to {MAX_SITE_NETWORKS} networks, such as 10.1.0.0/24"
        ));
    }
    let parse = |text: &String| match text.parse::<IpNet>() {
        Ok(network) => Ok(network.trunc()),
        Err(_) => Err(format!("{text:?} is not a network, such as 10.1.0.0/24")),
    };
    texts.iter().map(parse).collect()
}

pub(crate) fn local_networks(policy: &Policy, given: &[String]) -> Result<Vec<IpNet>, String> {
    match (given, policy.gateways.first()) {
        ([], Some(gateway)) if !gateway.inner.is_empty() => {
            Ok(gateway.inner.iter().map(IpNet::trunc).collect())
        }
        ([], _) => {
            Err("the gateway has no inner address, so the networks on this side are needed".into())
        }
        _ => networks(given),
    }
}

/// Networks for other hosts: behind a peer, or of a pool.
pub(crate) fn host_networks(texts: &[String]) -> Result<Vec<IpNet>, String> {
    let all = networks(texts)?;
    let is_special = |net: &&IpNet| net.addr().is_loopback() || net.addr().is_multicast();
    match all.iter().find(is_special) {
        Some(net) => Err(format!("{net} is not a network of other hosts")),
        None => Ok(all),
    }
}
