//! `evergate ctl remote-access`: a connection for the built-in clients of phones and laptops, with
//! its pool and its certificate.

use super::{
    Client, CtlArgs, error::CtlError, error_message, refusal, resources::read, tables::either,
    texts, timed, warned, warnings_of, with_remarks,
};
use evergate_proto::admin::{
    AcmeOrder, EnableRemoteAccessRequest, GatewayCertificate, GetRemoteAccessRequest, RemoteAccess,
};
use evergate_provision::{
    AuthorityError,
    authority::{Authority, KeyType, MAX_GATEWAY_DAYS, Terms, check_gateway_name},
};
use ipnet::IpNet;
use serde_json::json;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

/// The fields of EnableRemoteAccess, and the arguments that give them.
const ARGUMENTS: [(&str, &str); 5] = [
    ("name", "--name"),
    ("local_networks", "--local-net"),
    ("pool", "--pool"),
    ("dns", "--dns"),
    ("domains", "--domain"),
];

pub(super) const BEING_ORDERED: &str =
    "The certificate is being ordered; `evergate ctl certificates` shows when it is there.\n";

#[derive(Debug, clap::Subcommand)]
pub(super) enum RemoteAccessCommand {
    /// Add the connection "people", for users with a password, and get a certificate for it
    Enable(Box<EnableArgs>),
    /// Show the connections of remote access, their networks, the groups and the portal
    Show,
}

#[derive(Debug, clap::Args)]
pub(super) struct EnableArgs {
    /// The host name or address that devices connect to; by default the gateway's address
    #[arg(long)]
    name: Option<String>,
    /// The networks that users reach; by default those of the gateway's inner addresses
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    local_net: Vec<IpNet>,
    /// The addresses that devices get; by default 10.99.0.0/22
    #[arg(long, value_name = "NETWORK")]
    pool: Option<IpNet>,
    /// The DNS servers that devices use
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    dns: Vec<IpAddr>,
    /// The domains for which devices ask those servers; Apple's devices ask them for no other name
    #[arg(long, value_delimiter = ',', requires = "dns")]
    domain: Vec<String>,
    /// Give the devices' packets an address of the gateway, so that no route to the pool is needed
    #[arg(long)]
    masquerade: bool,
    /// Keep the users' CA in this directory, and not in the cluster; it is created if missing. You
    /// then renew the gateway's certificate yourself
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["acme", "gateway_cert"])]
    ca_directory: Option<PathBuf>,
    /// The domain to which the new CA is limited, since devices trust it as a root; by default the
    /// gateway's name
    #[arg(long, value_name = "DOMAIN")]
    #[arg(conflicts_with_all = ["acme", "gateway_cert"])]
    permit: Option<String>,
    /// The gateway's certificate with its intermediate ones, in PEM
    #[arg(
        long,
        value_name = "FILE",
        requires = "gateway_key",
        conflicts_with = "acme"
    )]
    gateway_cert: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", requires = "gateway_cert")]
    gateway_key: Option<PathBuf>,
    /// Order the certificate by ACME; the CA must reach TCP port 80 at the name
    #[arg(long, requires_all = ["name", "accept_terms"])]
    acme: bool,
    /// Agree to the terms of service of the ACME CA
    #[arg(long, requires = "acme")]
    accept_terms: bool,
    /// The URL of the ACME directory; by default that of Let's Encrypt
    #[arg(long, value_name = "URL", requires = "acme")]
    acme_directory: Option<String>,
    /// The CA that is trusted for TLS with that directory; by default those of the members' hosts
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    acme_ca: Option<PathBuf>,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &RemoteAccessCommand,
) -> Result<String, CtlError> {
    let present = client.get_remote_access(timed(arguments, GetRemoteAccessRequest {}));
    let present = present
        .await
        .map_err(|status| error_message(arguments, &status))?
        .into_inner();
    match command {
        RemoteAccessCommand::Enable(wanted) => enable(client, arguments, wanted, &present).await,
        RemoteAccessCommand::Show => Ok(arguments.show(&present, text(&present))),
    }
}

fn text(present: &RemoteAccess) -> String {
    if present.connections.is_empty() {
        return "remote access is off; `evergate ctl remote-access enable` turns it on\n"
            .to_owned();
    }
    let waiting = Some(present.devices_awaiting_approval).filter(|count| *count > 0);
    let lines = [
        ("connections", present.connections.join(", ")),
        ("without rules", present.without_rules.join(", ")),
        ("open to everybody", present.open_rules.join(", ")),
        ("networks", present.networks.join(", ")),
        ("groups", present.groups.join(", ")),
        ("portal", present.portal_url.clone()),
        (
            "devices to approve",
            waiting.iter().map(u64::to_string).collect(),
        ),
    ];
    let given = lines.iter().filter(|(_, value)| !value.is_empty());
    given
        .map(|(name, value)| format!("{name:<20}{value}\n"))
        .collect()
}

/// The order of a certificate, if the options ask for one.
pub(super) fn acme_order(
    is_wanted: bool,
    directory: Option<&str>,
    cacert: Option<&Path>,
) -> Result<Option<AcmeOrder>, CtlError> {
    let order = AcmeOrder {
        directory: directory.unwrap_or_default().to_owned(),
        cacert: cacert.map(read).transpose()?.unwrap_or_default(),
    };
    Ok(is_wanted.then_some(order))
}

async fn enable(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &EnableArgs,
    present: &RemoteAccess,
) -> Result<String, CtlError> {
    let request = EnableRemoteAccessRequest {
        name: wanted.name.clone().unwrap_or_default(),
        local_networks: texts(&wanted.local_net),
        pool: wanted.pool.iter().map(IpNet::to_string).collect(),
        dns: texts(&wanted.dns),
        domains: wanted.domain.clone(),
        masquerade: wanted.masquerade,
        permit: wanted.permit.clone().unwrap_or_default(),
        acme: acme_order(
            wanted.acme,
            wanted.acme_directory.as_deref(),
            wanted.acme_ca.as_deref(),
        )?,
        certificate: wanted.certificate(present)?,
    };
    let done = client.enable_remote_access(timed(arguments, request)).await;
    let done = done
        .map_err(|status| refusal(arguments, &status, &ARGUMENTS))?
        .into_inner();
    let warnings = warnings_of(done.applied.as_ref());
    let mut remarks = warned(&warnings);
    if !done.advice.is_empty() {
        remarks += &format!("{}\n", done.advice);
    }
    if wanted.acme {
        remarks += BEING_ORDERED;
    }
    if let Some(directory) = &wanted.ca_directory {
        remarks += &format!(
            "Only this host has the CA in {}: keep a copy, and renew the gateway's certificate within {MAX_GATEWAY_DAYS} days.\n",
            directory.display()
        );
    }
    remarks += "`evergate ctl user add NAME` adds a user, and `evergate ctl profile` writes the profile for a device.\n";
    let text = format!(
        "Devices connect to {} by IKEv2, with a user name and password, and reach {}.\n",
        done.name,
        done.local_networks.join(", ")
    );
    let value = json!({
        "connection": done.connection, "name": done.name, "local_networks": done.local_networks,
        "pool": done.pool, "warnings": warnings,
    });
    Ok(either(
        arguments.json,
        &value,
        with_remarks(arguments, text, &remarks),
    ))
}

impl EnableArgs {
    /// The certificate from this host's files, if the options name any.
    fn certificate(&self, present: &RemoteAccess) -> Result<Option<GatewayCertificate>, CtlError> {
        let mut given = GatewayCertificate::default();
        let [chain, key] = match (&self.gateway_cert, &self.gateway_key, &self.ca_directory) {
            (Some(chain), Some(key), _) => [chain.clone(), key.clone()],
            // The member will refuse, so no second CA must be created on this host.
            (.., Some(_)) if present.enabled => return Ok(Some(given)),
            (.., Some(directory)) => {
                let name = self.name.as_ref().unwrap_or(&present.address);
                if name.is_empty() {
                    return Err(CtlError::Usage(
                        "--name is needed, with the host name or address that devices connect to",
                    ));
                }
                let issued = self.issue(directory, name)?;
                given.users_ca = read(&directory.join("ca.pem"))?;
                given.crl = read(&directory.join("crl.pem"))?;
                issued
            }
            _ => return Ok(None),
        };
        Ok(Some(GatewayCertificate {
            chain: read(&chain)?,
            key: read(&key)?,
            ..given
        }))
    }

    /// Issues the gateway's certificate from the CA of a directory, and returns its file and its
    /// key's.
    fn issue(&self, directory: &Path, name: &str) -> Result<[PathBuf; 2], AuthorityError> {
        let authority = match Authority::open(directory) {
            Err(AuthorityError::Missing(_)) => {
                let permitted = self.permit.as_deref().unwrap_or(name);
                // A CA that could not certify the name would stay behind, and refuse the next try.
                check_gateway_name(&name.to_lowercase(), &[permitted.to_lowercase()])?;
                Authority::create(directory, "Evergate users", KeyType::Rsa, Some(permitted))
            }
            // The constraints of a CA cannot change.
            Ok(_) if self.permit.is_some() => Err(AuthorityError::Exists(directory.to_owned())),
            opened => opened,
        };
        let terms = Terms {
            days: MAX_GATEWAY_DAYS,
            renew: true,
        };
        authority?.issue_gateway(&[name.to_owned()], terms)
    }
}
