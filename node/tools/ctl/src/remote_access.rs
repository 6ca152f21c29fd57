//! `evergate ctl remote-access enable`: a connection for the built-in clients of phones and
//! laptops, with its pool and its certificate.

use super::{
    Client, CtlArgs, ca,
    draft::Draft,
    error::CtlError,
    gateway_addresses::{GatewayAddresses, networks},
    tables::either,
    warned, with_remarks,
};
use evergate_config::PolicyTable;
use evergate_proto::admin::{IssueCertificateRequest, change_users_ca_request::Change};
use evergate_provision::{
    AuthorityError,
    authority::{Authority, KeyType, MAX_GATEWAY_DAYS, Terms},
};
use ipnet::IpNet;
use serde_json::json;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};
use toml::{Table, toml};

/// The name of the connection, and of its pool, key and ACME certificate.
const NAME: &str = "people";

/// The name of the users' CA in the policy.
const AUTHORITY: &str = "users";

#[derive(Debug, clap::Subcommand)]
pub(super) enum RemoteAccessCommand {
    /// Add the connection "people", for users with a password, and get a certificate for it
    Enable(Box<EnableArgs>),
}

#[derive(Debug, clap::Args)]
pub(super) struct EnableArgs {
    /// The host name or address that devices connect to; by default the gateway's address
    #[arg(long)]
    name: Option<String>,
    /// The networks that users reach; by default those of the gateway's inner addresses
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    local_net: Vec<IpNet>,
    /// The addresses that devices get
    #[arg(long, value_name = "NETWORK", default_value = "10.99.0.0/22")]
    pool: IpNet,
    /// The DNS servers that devices use
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    dns: Vec<IpAddr>,
    /// The domains for which devices ask those servers; Apple's devices ask them for no other name
    #[arg(long, value_delimiter = ',', requires = "dns")]
    domain: Vec<String>,
    /// Give the devices' packets the member's address, so that no route to the pool is needed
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

/// Entries for the policy.
type Entries = Vec<(PolicyTable, &'static str, Table)>;

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    RemoteAccessCommand::Enable(wanted): &RemoteAccessCommand,
) -> Result<String, CtlError> {
    let mut draft = Draft::read(client, arguments).await?;
    // This comes first, so that no second CA is created on another host.
    if draft.has(PolicyTable::Connections, NAME) || draft.has(PolicyTable::Authorities, AUTHORITY) {
        return Err(CtlError::Refused(format!(
            "remote access is enabled already, and nothing was changed: there is the connection {NAME:?} or the authority {AUTHORITY:?}. `ctl set` changes them"
        )));
    }
    let gateway = GatewayAddresses::of(client, arguments).await?;
    let address = gateway.outer.first().map(|net| net.addr().to_string());
    let name = wanted.name.clone().or(address).ok_or(CtlError::Usage(
        "--name is needed, with the host name or address that devices connect to",
    ))?;
    let local = gateway.protected(&wanted.local_net)?;
    let pool = networks(&[wanted.pool]);
    let (mut connection, mut entries) = wanted
        .authentication(client, arguments, &mut draft, &name)
        .await?;
    connection.extend(toml! {
        pools = [NAME]
        children = { net = { local_ts = (local.clone()) } }
    });
    let addrs = &pool[0][..];
    let masquerade = wanted.masquerade;
    let mut settings = toml! { addrs = addrs masquerade = masquerade };
    if !wanted.dns.is_empty() {
        let dns = Vec::from_iter(wanted.dns.iter().map(IpAddr::to_string));
        settings.insert("dns".into(), dns.into());
    }
    if !wanted.domain.is_empty() {
        settings.insert("domains".into(), wanted.domain.clone().into());
    }
    entries.push((PolicyTable::Pools, NAME, settings));
    entries.push((PolicyTable::Connections, NAME, connection));
    for (table, name, settings) in entries {
        draft.add(table, name, settings)?;
    }
    let warnings = draft.apply_harmless(client, arguments).await?;
    let mut remarks = warned(&warnings);
    if !masquerade {
        remarks += &gateway.route_advice(&pool);
    }
    if wanted.acme {
        remarks += "The certificate is being ordered; `evergate ctl certificates` shows when it is there.\n";
    }
    if let Some(directory) = &wanted.ca_directory {
        remarks += &format!(
            "Only this host has the CA in {}: keep a copy, and renew the gateway's certificate within {MAX_GATEWAY_DAYS} days.\n",
            directory.display()
        );
    }
    remarks += "`evergate ctl user add NAME` adds a user, and `evergate ctl profile` writes the profile for a device.\n";
    let value = json!({
        "connection": NAME, "name": name, "local_networks": local, "pool": addrs,
        "warnings": warnings,
    });
    let text = format!(
        "Devices connect to {name} by IKEv2, with a user name and password, and reach {}.\n",
        local.join(", ")
    );
    Ok(either(
        arguments.json,
        &value,
        with_remarks(arguments, text, &remarks),
    ))
}

impl EnableArgs {
    /// The connection's `local` and `remote`, and the entries that they need.
    async fn authentication(
        &self,
        client: &mut Client,
        arguments: &CtlArgs,
        draft: &mut Draft,
        name: &str,
    ) -> Result<(Table, Entries), CtlError> {
        let text = |path: &Path| path.display().to_string();
        let mut connection = toml! { remote = { auth = "eap-mschapv2" } };
        if self.acme {
            let mut acme = toml! { names = [name] accept_terms = true };
            let optional = [
                ("directory", self.acme_directory.clone()),
                ("cacert", self.acme_ca.as_deref().map(text)),
            ];
            acme.extend(
                optional
                    .into_iter()
                    .filter_map(|(key, value)| Some((key.to_owned(), value?.into()))),
            );
            connection.extend(toml! { local = { acme = NAME } });
            return Ok((connection, vec![(PolicyTable::Acme, NAME, acme)]));
        }
        let mut entries = Entries::new();
        let mut trust = |authority: Table| {
            let cacerts = vec![authority["cacert"].clone()];
            connection = toml! { remote = { auth = "eap-dynamic", cacerts = cacerts } };
            entries.push((PolicyTable::Authorities, AUTHORITY, authority));
        };
        let given = self.gateway_cert.clone().zip(self.gateway_key.clone());
        let [certificate, key] = match (given, &self.ca_directory) {
            (Some(given), _) => given.into(),
            (None, Some(directory)) => {
                let [cacert, crl] = ["ca.pem", "crl.pem"].map(|file| text(&directory.join(file)));
                trust(toml! { cacert = cacert crl = crl });
                self.issue(directory, name)?
            }
            (None, None) => {
                let domain = self.permit.as_deref().unwrap_or(name).to_owned();
                ca::change(client, arguments, Change::Create(domain)).await?;
                let terms = IssueCertificateRequest {
                    name: name.to_owned(),
                    gateway: true,
                    ..IssueCertificateRequest::default()
                };
                let (key, issued) = ca::certified_key(client, arguments, terms).await?;
                let cacert = text(&draft.attach(&issued.authority)?);
                let crl = text(&draft.attach(&issued.crl)?);
                trust(toml! { cacert = cacert crl = crl });
                [
                    draft.attach(&issued.certificate)?,
                    draft.attach(key.pkcs8())?,
                ]
            }
        };
        let certificate = text(&certificate);
        let key = text(&key);
        connection.extend(toml! { local = { auth = "pubkey", id = name, certs = [certificate] } });
        entries.push((PolicyTable::Secrets, NAME, toml! { file = key }));
        Ok((connection, entries))
    }

    /// Issues the gateway's certificate from the CA of a directory, and returns its file and its
    /// key's.
    fn issue(&self, directory: &Path, name: &str) -> Result<[PathBuf; 2], AuthorityError> {
        let authority = match Authority::open(directory) {
            Err(AuthorityError::Missing(_)) => Authority::create(
                directory,
                "Evergate users",
                KeyType::Rsa,
                Some(self.permit.as_deref().unwrap_or(name)),
            ),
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
