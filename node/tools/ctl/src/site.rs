//! `evergate ctl site`: a site-to-site tunnel with a pre-shared key, and the settings for its
//! other end.

use super::{
    Client, CtlArgs,
    config::{ChangeArgs, edited},
    error::CtlError,
    error_message, losses, refusal,
    tables::either,
    timed, warned, warnings_of, with_remarks,
};
use crate::{output::is_stdout, password};
use evergate_files::Readers;
use evergate_proto::admin::{
    AddSiteRequest, AddSiteResponse, GetPeerSettingsRequest, ListVendorsRequest, PeerSettings,
    RemoveSiteRequest, UpdateSiteRequest,
};
use evergate_provision::site_key::{random_key, with_key};
use serde_json::json;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};
use tonic::{Code, Status};
use zeroize::Zeroizing;

/// The fields of AddSite and UpdateSite, and the arguments that give them.
const ARGUMENTS: [(&str, &str); 9] = [
    ("name", "NAME"),
    ("peer", "--peer"),
    ("remote_networks", "--remote-net"),
    ("aliases", "--alias"),
    ("local_networks", "--local-net"),
    ("address", "--address"),
    ("peer_id", "--peer-id"),
    ("secret", "--secret-file"),
    ("vendor", "--vendor"),
];

#[derive(Debug, clap::Subcommand)]
pub(super) enum SiteCommand {
    /// Add a tunnel with a pre-shared key, and print the other end's settings
    Add(Box<AddArgs>),
    /// Change a tunnel's peer, networks or pre-shared key
    Set(Box<SetArgs>),
    /// Remove a tunnel's connection and its pre-shared key
    Remove {
        /// The name of the connection and of its secret
        name: String,
        /// Show the changes, and who would lose access, without applying them
        #[arg(long)]
        dry_run: bool,
    },
    /// Print the settings for the other end of a tunnel, without the pre-shared key
    Settings {
        /// The name of the connection
        name: String,
        /// The product at the other end, as `site vendors` lists it; by default strongswan
        #[arg(long, value_name = "ID")]
        vendor: Option<String>,
    },
    /// List the products for which the other end's settings can be printed
    Vendors,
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
    remote_net: Vec<String>,
    /// The prefix under which hosts on this side see such a network, as when another site has the
    /// same one. With several networks, say which: NETWORK=ALIAS
    #[arg(long, value_name = "ALIAS", value_delimiter = ',')]
    alias: Vec<String>,
    /// The networks on this side; by default those of the gateway's inner addresses
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    local_net: Vec<String>,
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
    /// The product at the other end, as `site vendors` lists it; by default strongswan
    #[arg(long, value_name = "ID")]
    vendor: Option<String>,
    /// Show the changes, and who would lose access, without applying them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(group(
    clap::ArgGroup::new("change")
        .args(["peer", "remote_net", "alias", "local_net", "peer_id", "secret_file"])
        .required(true)
        .multiple(true)
))]
pub(super) struct SetArgs {
    /// The name of the connection
    name: String,
    /// The other gateway's address or host name, or "" if it has no fixed one. An identity that
    /// was the address changes with it
    #[arg(long, value_name = "ADDRESS")]
    peer: Option<String>,
    /// All networks behind the other gateway
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    remote_net: Vec<String>,
    /// New aliases, as for `site add`. Those of other networks stay, unless you also give ""
    #[arg(long, value_name = "ALIAS", value_delimiter = ',')]
    alias: Vec<String>,
    /// All networks on this side
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    local_net: Vec<String>,
    /// The other gateway's identity, or "" for its address
    #[arg(long, value_name = "IDENTITY")]
    peer_id: Option<String>,
    /// File with a new pre-shared key, or -
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    terms: ChangeArgs,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &SiteCommand,
) -> Result<String, CtlError> {
    let failed = |status: Status| error_message(arguments, &status);
    match command {
        SiteCommand::Add(wanted) => add(client, arguments, wanted).await,
        SiteCommand::Set(wanted) => set(client, arguments, wanted).await,
        SiteCommand::Remove { name, dry_run } => {
            let terms = terms(*dry_run);
            let request = RemoveSiteRequest {
                name: name.clone(),
                options: Some(terms.options()),
            };
            let done = client.remove_site(timed(arguments, request)).await;
            let done = done.map_err(failed)?.into_inner();
            if *dry_run {
                return Ok(edited(arguments, &done, &terms));
            }
            let text = format!("{}removed {name:?}\n", losses::text(&done, false));
            Ok(arguments.show(&done, text))
        }
        SiteCommand::Settings { name, vendor } => {
            let request = GetPeerSettingsRequest {
                connection: name.clone(),
                vendor: vendor.clone().unwrap_or_default(),
            };
            let settings = client.get_peer_settings(timed(arguments, request)).await;
            let settings = settings.map_err(failed)?.into_inner();
            let remarks = format!("{}\n", settings.instructions);
            let text = with_remarks(arguments, settings.text.clone(), &remarks);
            Ok(arguments.show(&settings, text))
        }
        SiteCommand::Vendors => {
            let listed = client
                .list_vendors(timed(arguments, ListVendorsRequest {}))
                .await;
            let all = listed.map_err(failed)?.into_inner().vendors;
            let lines = Vec::from_iter(all.iter().map(|v| format!("{:<12}{}\n", v.id, v.title)));
            Ok(arguments.show_all(&all, lines.concat()))
        }
    }
}

fn terms(dry_run: bool) -> ChangeArgs {
    ChangeArgs {
        dry_run,
        ..ChangeArgs::default()
    }
}

async fn set(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &SetArgs,
) -> Result<String, CtlError> {
    let secret = wanted.secret_file.as_deref().map(read_key).transpose()?;
    let request = UpdateSiteRequest {
        name: wanted.name.clone(),
        peer: wanted.peer.clone(),
        peer_id: wanted.peer_id.clone(),
        remote_networks: wanted.remote_net.clone(),
        aliases: wanted.alias.clone(),
        local_networks: wanted.local_net.clone(),
        secret: secret
            .map(|key| key.as_str().to_owned())
            .unwrap_or_default(),
        options: Some(wanted.terms.options()),
    };
    let done = client.update_site(timed(arguments, request)).await;
    let done = done.map_err(|status| refusal(arguments, &status, &ARGUMENTS))?;
    let text = edited(arguments, done.get_ref(), &wanted.terms);
    let concerns_peer = wanted.peer.is_some()
        || wanted.peer_id.is_some()
        || wanted.secret_file.is_some()
        || !wanted.remote_net.is_empty()
        || !wanted.local_net.is_empty();
    if !done.get_ref().changed || wanted.terms.dry_run || !concerns_peer {
        return Ok(text);
    }
    let advice = "Make the same change at the other end; `evergate ctl site settings` prints its settings.\n";
    Ok(with_remarks(arguments, text, advice))
}

fn read_key(file: &Path) -> Result<Zeroizing<String>, CtlError> {
    password::obtain(Some(file)).map_err(|error| CtlError::unreadable(file, error))
}

async fn add(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &AddArgs,
) -> Result<String, CtlError> {
    // The key is made here, so that it is not lost with an answer that does not arrive.
    let key = match &wanted.secret_file {
        Some(file) => read_key(file)?,
        None => random_key()?,
    };
    let request = |terms: &ChangeArgs| AddSiteRequest {
        name: wanted.name.clone(),
        peer: wanted.peer.clone().unwrap_or_default(),
        remote_networks: wanted.remote_net.clone(),
        aliases: wanted.alias.clone(),
        local_networks: wanted.local_net.clone(),
        address: wanted.address.map(|a| a.to_string()).unwrap_or_default(),
        peer_id: wanted.peer_id.clone().unwrap_or_default(),
        secret: key.as_str().to_owned(),
        vendor: wanted.vendor.clone().unwrap_or_default(),
        options: Some(terms.options()),
    };
    let dry = terms(true);
    let planned = client.add_site(timed(arguments, request(&dry))).await;
    let planned = planned
        .map_err(|status| refusal(arguments, &status, &ARGUMENTS))?
        .into_inner();
    let trial = planned.applied.unwrap_or_default();
    if wanted.dry_run {
        return Ok(edited(arguments, &trial, &dry));
    }
    let planned = planned.peer_settings.unwrap_or_default();
    let planned = with_key(&planned, &key).unwrap_or(planned.text);
    // The file comes first, because nothing shows the key later.
    let file = wanted.out.as_deref().filter(|file| !is_stdout(file));
    if let Some(file) = file {
        evergate_files::create(file, planned.as_bytes(), Readers::Owner)
            .map_err(|error| CtlError::file("create", file.display(), error))?;
    }
    let site = client
        .add_site(timed(arguments, request(&terms(false))))
        .await
        .map_err(|status| {
            // After any other failure, the site may have been added.
            let refusals = [
                Code::InvalidArgument,
                Code::FailedPrecondition,
                Code::Aborted,
            ];
            if let Some(file) = file.filter(|_| refusals.contains(&status.code())) {
                drop(std::fs::remove_file(file));
            }
            refusal(arguments, &status, &ARGUMENTS)
        })?
        .into_inner();
    let settings = site.peer_settings.unwrap_or_default();
    let mut warnings = Vec::new();
    let text = with_key(&settings, &key).unwrap_or_else(|| {
        warnings
            .push("the key has special characters, so the settings have a placeholder".to_owned());
        settings.text.clone()
    });
    // Another change may have come between the two calls.
    if let Some(file) = file.filter(|_| text != planned)
        && let Err(error) = evergate_files::write(file, text.as_bytes(), Readers::Owner)
    {
        let error = CtlError::file("update", file.display(), error);
        return Err(CtlError::Refused(format!(
            "the site was added, but {error}; `ctl site settings` shows its final settings"
        )));
    }
    let site = AddSiteResponse {
        peer_settings: Some(PeerSettings { text, ..settings }),
        ..site
    };
    Ok(added(arguments, wanted, site, &key, warnings))
}

/// The output for a new site. The settings for its other end have the key already.
fn added(
    arguments: &CtlArgs,
    wanted: &AddArgs,
    site: AddSiteResponse,
    key: &str,
    mut warnings: Vec<String>,
) -> String {
    let settings = site.peer_settings.unwrap_or_default();
    let done = site.applied.unwrap_or_default();
    warnings.extend(warnings_of(Some(&done)));
    let mut remarks = format!(
        "{}{}Added {:?}; `evergate ctl connections` shows its state. {}\n",
        warned(&warnings),
        losses::text(&done, false),
        wanted.name,
        site.advice
    );
    if wanted.vendor.is_some() {
        remarks += &format!("{}\n", settings.instructions);
    }
    let value = json!({
        "connection": wanted.name, "address": site.address, "peer_id": site.peer_id,
        "local_networks": site.local_networks, "remote_networks": site.remote_networks,
        "aliases": site.aliases, "secret": key, "ike_proposal": site.ike_proposal,
        "esp_proposal": site.esp_proposal, "warnings": warnings, "settings": settings.text,
        "instructions": settings.instructions,
    });
    let is_in_file = wanted.out.as_deref().is_some_and(|file| !is_stdout(file));
    let text = if is_in_file {
        String::new()
    } else {
        settings.text
    };
    let text = with_remarks(arguments, text, &remarks);
    either(arguments.json, &value, text)
}
