//! `evergate ctl site`: a site-to-site tunnel with a pre-shared key, and the settings for its
//! other end.

use super::{
    Client, CtlArgs,
    draft::Draft,
    error::CtlError,
    gateway_addresses::{GatewayAddresses, networks},
    losses,
    tables::either,
    warned, with_remarks,
};
use crate::{output::is_stdout, password};
use evergate_config::PolicyTable;
use evergate_files::Readers;
use evergate_provision::authority::random_password;
use ipnet::IpNet;
use serde_json::json;
use std::{
    net::{IpAddr, UdpSocket},
    path::PathBuf,
};
use toml::{Value, toml};
use zeroize::Zeroizing;

/// Algorithms that the gateways of all makers in docs/how-to/site-to-site.md have.
const IKE_PROPOSAL: &str = "aes256-sha256-ecp256";
const ESP_PROPOSAL: &str = "aes256gcm16-ecp256";

/// Characters of a pre-shared key below which it can be guessed.
const SHORT_SECRET: usize = 16;

#[derive(Debug, clap::Subcommand)]
pub(super) enum SiteCommand {
    /// Add a tunnel with a pre-shared key, and print the other end's settings as a swanctl.conf
    Add(Box<AddArgs>),
    /// Remove a tunnel's connection and its pre-shared key
    Remove {
        /// The name of the connection and of its secret
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct AddArgs {
    /// The name of the connection and of its secret
    name: String,
    /// The other gateway's address or host name; without one, only that end sets the tunnel up
    #[arg(long, value_name = "ADDRESS")]
    peer: Option<String>,
    /// The networks behind the other gateway
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', required = true)]
    remote_net: Vec<IpNet>,
    /// The networks on this side; by default those of the gateway's inner addresses
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    local_net: Vec<IpNet>,
    /// The address at which the other gateway reaches this one, which is also our identity; by
    /// default the gateway's own. Behind a NAT, give the public address
    #[arg(long)]
    address: Option<IpAddr>,
    /// The other gateway's identity; by default --peer, or else the connection's name
    #[arg(long, value_name = "IDENTITY")]
    peer_id: Option<String>,
    /// File with the pre-shared key, or -; by default a key is generated
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Write the other end's settings to this new file, which only you can read; - is standard
    /// output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Both ends of a tunnel.
struct Site {
    address: String,
    peer: Option<String>,
    peer_id: String,
    local: Vec<String>,
    remote: Vec<String>,
    secret: Zeroizing<String>,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &SiteCommand,
) -> Result<String, CtlError> {
    let mut draft = Draft::read(client, arguments).await?;
    let name = match command {
        SiteCommand::Add(wanted) => return add(client, arguments, draft, wanted).await,
        SiteCommand::Remove { name } => name,
    };
    if !draft.remove(PolicyTable::Connections, name) {
        return Err(CtlError::Refused(format!(
            "there is no connection {name:?}"
        )));
    }
    draft.remove(PolicyTable::Secrets, name);
    let done = draft.apply(client, arguments, false).await?;
    let text = format!("{}removed {name:?}\n", losses::text(&done, false));
    let value = json!({ "connection": name, "loss_count": done.loss_count });
    Ok(either(arguments.json, &value, text))
}

async fn add(
    client: &mut Client,
    arguments: &CtlArgs,
    mut draft: Draft,
    wanted: &AddArgs,
) -> Result<String, CtlError> {
    let gateway = GatewayAddresses::of(client, arguments).await?;
    let address = wanted
        .address
        .or_else(|| own_address(&gateway, arguments, wanted));
    let address = address.ok_or(CtlError::Usage(
        "--address is needed, with the address at which the other gateway reaches this one",
    ))?;
    let peer_id = wanted.peer_id.as_ref().or(wanted.peer.as_ref());
    let site = Site {
        address: address.to_string(),
        peer: wanted.peer.clone(),
        peer_id: peer_id.unwrap_or(&wanted.name).clone(),
        local: gateway.protected(&wanted.local_net)?,
        remote: networks(&wanted.remote_net),
        secret: match &wanted.secret_file {
            Some(file) => password::obtain(Some(file))
                .map_err(|error| CtlError::file("read", file.display(), error))?,
            None => format!("{}-{}", *random_password()?, *random_password()?).into(),
        },
    };
    site.check(&draft, &wanted.name)?;
    let mut connection = site.connection();
    let is_own = match gateway.outer.is_empty() {
        true => !arguments.remote.is_used() && UdpSocket::bind((address, 0)).is_ok(),
        false => gateway.outer.iter().any(|net| net.addr() == address),
    };
    if is_own {
        connection.insert("local_addrs".into(), vec![&site.address[..]].into());
    }
    let (ids, secret) = (vec![&site.peer_id[..]], &site.secret[..]);
    draft.add(PolicyTable::Connections, &wanted.name, connection)?;
    draft.add(
        PolicyTable::Secrets,
        &wanted.name,
        toml! { ids = ids secret = secret },
    )?;
    // The file comes first, because nothing shows the key later.
    let file = wanted.out.as_deref().filter(|file| !is_stdout(file));
    if let Some(file) = file {
        evergate_files::create(file, site.other_end().as_bytes(), Readers::Owner)
            .map_err(|error| CtlError::file("create", file.display(), error))?;
    }
    let applied = draft.apply_harmless(client, arguments).await;
    if let (Some(file), Err(CtlError::Refused(_))) = (file, &applied) {
        drop(std::fs::remove_file(file));
    }
    let mut warnings = applied?;
    if secret.len() < SHORT_SECRET {
        warnings.push(format!(
            "the key has fewer than {SHORT_SECRET} characters, and can be guessed"
        ));
    }
    let remarks = format!(
        "{}Added {:?}; `evergate ctl connections` shows its state. {}",
        warned(&warnings),
        wanted.name,
        gateway.route_advice(&site.remote)
    );
    let value = json!({
        "connection": wanted.name, "address": site.address, "peer_id": site.peer_id,
        "local_networks": site.local, "remote_networks": site.remote, "secret": secret,
        "ike_proposal": IKE_PROPOSAL, "esp_proposal": ESP_PROPOSAL, "warnings": warnings,
    });
    let text = file.map_or_else(|| site.other_end(), |_| String::new());
    let text = with_remarks(arguments, text, &remarks);
    Ok(either(arguments.json, &value, text))
}

/// The gateway's address of the peer's family. A standalone member on this host has the one from
/// which it would send to the peer.
fn own_address(
    gateway: &GatewayAddresses,
    arguments: &CtlArgs,
    wanted: &AddArgs,
) -> Option<IpAddr> {
    let peer = wanted
        .peer
        .as_ref()
        .and_then(|peer| peer.parse::<IpAddr>().ok());
    if !gateway.outer.is_empty() || arguments.remote.is_used() {
        let mut outer = gateway.outer.iter().map(IpNet::addr);
        return outer.find(|own| peer.is_none_or(|peer| peer.is_ipv4() == own.is_ipv4()));
    }
    let socket = UdpSocket::bind(if peer?.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .ok()?;
    socket.connect((peer?, 500)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The networks that a value of the policy names, as a text or a list of texts.
fn networks_in(value: Option<&Value>) -> Vec<IpNet> {
    let items = value.map(|value| {
        value
            .as_array()
            .map_or(std::slice::from_ref(value), |all| all)
    });
    let texts = items.into_iter().flatten().filter_map(Value::as_str);
    texts.filter_map(|text| text.parse().ok()).collect()
}

impl Site {
    /// Refuses a site that would get in the way of an existing one, or that no peer could be.
    fn check(&self, draft: &Draft, name: &str) -> Result<(), CtlError> {
        let refuse = |why: String| Err(CtlError::Refused(format!("nothing was changed: {why}")));
        if self.peer_id == self.address {
            return refuse(format!("{} is this gateway's own address", self.address));
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if self.peer_id == name && !name.chars().all(is_plain) {
            return refuse(format!(
                "{name:?} cannot be the peer's identity: give --peer or --peer-id"
            ));
        }
        let remote: Vec<IpNet> = self
            .remote
            .iter()
            .filter_map(|net| net.parse().ok())
            .collect();
        let overlaps = |taken: &IpNet| {
            remote
                .iter()
                .any(|net| net.contains(taken) || taken.contains(net))
        };
        for (other, settings) in draft.entries(PolicyTable::Connections) {
            let id = settings.get("remote").and_then(|remote| remote.get("id"));
            if other == name || id.and_then(Value::as_str) == Some(&self.peer_id) {
                return refuse(format!(
                    "the connection {other:?} has this name or this peer already. `ctl set connection {other} children.net.remote_ts=NETWORK,NETWORK` changes its networks, and `ctl site remove {other}` removes it"
                ));
            }
            let children = settings.get("children").and_then(Value::as_table);
            let children = children.into_iter().flat_map(|all| all.values());
            let mut taken = children.flat_map(|child| networks_in(child.get("remote_ts")));
            // A default route, as of a route-based tunnel, gives way to any network.
            if let Some(net) = taken.find(|net| net.prefix_len() > 0 && overlaps(net)) {
                return refuse(format!("the connection {other:?} leads to {net} already"));
            }
        }
        for (pool, settings) in draft.entries(PolicyTable::Pools) {
            if let Some(net) = networks_in(settings.get("addrs"))
                .into_iter()
                .find(overlaps)
            {
                return refuse(format!("the pool {pool:?} has {net}"));
            }
        }
        Ok(())
    }

    fn connection(&self) -> toml::Table {
        let (own_id, peer_id) = (&self.address[..], &self.peer_id[..]);
        let (local, remote) = (self.local.clone(), self.remote.clone());
        // The other end starts the tunnel. If both did, there would be two.
        let start_action = if self.peer.is_some() { "trap" } else { "none" };
        let mut connection = toml! {
            proposals = [IKE_PROPOSAL]
            dpd_delay = "30s"
            local = { id = own_id }
            remote = { id = peer_id }

            [children.net]
            local_ts = local
            remote_ts = remote
            esp_proposals = [ESP_PROPOSAL]
            start_action = start_action
        };
        if let Some(peer) = &self.peer {
            connection.insert("remote_addrs".into(), vec![&peer[..]].into());
        }
        connection
    }

    /// A swanctl.conf, whose comment has the same settings in the terms of other makers.
    fn other_end(&self) -> String {
        let Self {
            address, peer_id, ..
        } = self;
        let (local, remote) = (self.local.join(","), self.remote.join(","));
        let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
        let (secret, own_id) = (quoted(&self.secret), quoted(peer_id));
        let name = format!("to-{}", address.replace(['.', ':'], "-"));
        format!(
            r#"# The other end, as a file for strongSwan's /etc/swanctl/conf.d. On any other gateway, set:
#   IKEv2 to {address}, with the pre-shared key below
#   identities  its own {peer_id}, remote {address}
#   networks    its own {remote}, remote {local}
#   phase 1     AES-256-CBC, SHA-256, DH group 19
#   phase 2     AES-256-GCM, PFS with DH group 19
connections {{
    {name} {{
        version = 2
        remote_addrs = {address}
        proposals = {IKE_PROPOSAL}
        dpd_delay = 30s
        keyingtries = 0
        local {{
            auth = psk
            id = "{own_id}"
        }}
        remote {{
            auth = psk
            id = {address}
        }}
        children {{
            net {{
                local_ts = {remote}
                remote_ts = {local}
                esp_proposals = {ESP_PROPOSAL}
                start_action = start
                dpd_action = restart
            }}
        }}
    }}
}}
secrets {{
    ike-{name} {{
        id = {address}
        secret = "{secret}"
    }}
}}
"#
        )
    }
}
