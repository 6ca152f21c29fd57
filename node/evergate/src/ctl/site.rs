//! `evergate ctl site add`: a site-to-site tunnel with a pre-shared key, and the settings for its
//! other end.

use super::{
    Client, CtlArgs,
    config::add_entries,
    error::CtlError,
    gateway_addresses::{GatewayAddresses, networks},
    tables::either,
    warned, with_remarks,
};
use crate::password;
use evergate_config::PolicyTable;
use evergate_provision::authority::random_password;
use ipnet::IpNet;
use serde_json::json;
use std::{
    net::{IpAddr, UdpSocket},
    path::PathBuf,
};
use toml::toml;
use zeroize::Zeroizing;

/// Algorithms that the gateways of all makers in docs/how-to/site-to-site.md have.
const IKE_PROPOSAL: &str = "aes256-sha256-ecp256";
const ESP_PROPOSAL: &str = "aes256gcm16-ecp256";

#[derive(Debug, clap::Subcommand)]
pub(super) enum SiteCommand {
    /// Add a tunnel with a pre-shared key, and print the other end's settings as a swanctl.conf
    Add(AddArgs),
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
    SiteCommand::Add(wanted): &SiteCommand,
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
    let mut connection = site.connection();
    if gateway.outer.iter().any(|net| net.addr() == address) {
        connection.insert("local_addrs".into(), vec![&site.address[..]].into());
    }
    let (ids, secret) = (vec![&site.peer_id[..]], &site.secret[..]);
    let entries = vec![
        (PolicyTable::Connections, &wanted.name[..], connection),
        (
            PolicyTable::Secrets,
            &wanted.name,
            toml! { ids = ids secret = secret },
        ),
    ];
    let warnings = add_entries(client, arguments, entries).await?;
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
    let text = with_remarks(arguments, site.other_end(), &remarks);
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

impl Site {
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
