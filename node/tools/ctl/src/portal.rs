//! `evergate ctl portal enable`: the portal and access rules for a connection that exists.

use super::{
    Client, CtlArgs,
    error::CtlError,
    refusal,
    remote_access::{BEING_ORDERED, acme_order},
    resources::with_files,
    tables::either,
    timed, warned, warnings_of, with_remarks,
};
use evergate_config::PolicyTable;
use evergate_proto::admin::{EnablePortalRequest, ResetAccountsRequest};
use serde_json::json;
use std::path::{Path, PathBuf};
use toml::{Table, Value, toml};

/// The fields of EnablePortal, and the arguments that give them.
const ARGUMENTS: [(&str, &str); 2] = [("url", "--url"), ("allow", "--allow")];

#[derive(Debug, clap::Subcommand)]
pub(super) enum PortalCommand {
    /// Let people sign in and add their own devices, and switch on access rules for them
    Enable(Box<EnableArgs>),
    /// Voids every device, sign-in and local account of the portal, as after the theft of a member.
    Reset {
        /// Confirm that everybody loses their tunnels, and has to add their devices again
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct EnableArgs {
    /// The address at which people open the portal: `https://HOST` or `https://HOST:PORT`
    #[arg(long)]
    url: String,
    /// The connection that devices get
    #[arg(long, value_name = "NAME", default_value = "people")]
    connection: String,
    /// What everybody may reach; by default the connection's local_ts, unless there are rules
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    allow: Vec<String>,
    /// Let no new device log in before `ctl user approve-device`
    #[arg(long)]
    approve_devices: bool,
    /// The issuer of the OpenID provider at which people sign in
    #[arg(long, value_name = "URL", requires = "client_id")]
    issuer: Option<String>,
    /// The client that is registered at the provider
    #[arg(long, value_name = "ID", requires = "issuer")]
    client_id: Option<String>,
    /// The file with that client's secret
    #[arg(long, value_name = "FILE", requires = "issuer")]
    client_secret_file: Option<PathBuf>,
    /// The CA that is trusted for TLS with the provider; by default those of the members' hosts
    #[arg(long, value_name = "FILE", requires = "issuer")]
    issuer_ca: Option<PathBuf>,
    /// The name of the provider on the page for signing in; by default "company"
    #[arg(long, value_name = "NAME", requires = "issuer")]
    provider: Option<String>,
    /// Admit the provider's people who have this group; may be repeated
    #[arg(long, value_name = "GROUP", requires = "issuer")]
    allow_group: Vec<String>,
    /// Admit the provider's people with a verified e-mail address in this domain; may be repeated
    #[arg(long, value_name = "DOMAIN", requires = "issuer")]
    allow_domain: Vec<String>,
    /// Order the portal's certificate by ACME; the CA must reach TCP port 80 at the portal's name
    #[arg(long, requires = "accept_terms")]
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
    command: &PortalCommand,
) -> Result<String, CtlError> {
    match command {
        PortalCommand::Enable(wanted) => enable(client, arguments, wanted).await,
        PortalCommand::Reset { yes: _ } => {
            let request = timed(arguments, ResetAccountsRequest {});
            let done = client.reset_accounts(request).await;
            let done = done.map_err(|status| super::error_message(arguments, &status))?;
            let text = "All devices are removed. People sign in and add them again; those with local accounts need `ctl user invite` first.\n";
            Ok(arguments.show(done.get_ref(), text.to_owned()))
        }
    }
}

async fn enable(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &EnableArgs,
) -> Result<String, CtlError> {
    let done = client
        .enable_portal(timed(arguments, wanted.request()?))
        .await;
    let done = done
        .map_err(|status| refusal(arguments, &status, &ARGUMENTS))?
        .into_inner();
    let url = &done.url;
    let allowed = &done.allowed;
    let warnings = warnings_of(done.applied.as_ref());
    let mut text = format!("People sign in at {url}.\n");
    if !allowed.is_empty() {
        text += &format!(
            "The rule \"everybody\" lets every user reach {}.\n",
            allowed.join(", ")
        );
    }
    let redirect = format!("{url}/oidc/callback");
    let logout = format!("{url}/oidc/logout");
    if wanted.issuer.is_some() {
        text += &format!(
            "Register at the provider:\n  redirect URI             {redirect}\n  \
             back-channel logout URI  {logout}\n"
        );
    }
    let mut remarks = warned(&warnings);
    if wanted.acme {
        remarks += BEING_ORDERED;
    }
    remarks += "Each member with the package starts its portal now; firewalls must admit TCP 443. `evergate ctl user invite NAME` invites a local user.\n";
    let value = json!({
        "url": url, "connection": wanted.connection, "allowed": allowed,
        "redirect_uri": redirect, "backchannel_logout_uri": logout, "warnings": warnings,
    });
    Ok(either(
        arguments.json,
        &value,
        with_remarks(arguments, text, &remarks),
    ))
}

impl EnableArgs {
    fn request(&self) -> Result<EnablePortalRequest, CtlError> {
        let mut request = EnablePortalRequest {
            url: self.url.clone(),
            connection: self.connection.clone(),
            allow: self.allow.clone(),
            approve_devices: self.approve_devices,
            acme: acme_order(
                self.acme,
                self.acme_directory.as_deref(),
                self.acme_ca.as_deref(),
            )?,
            ..EnablePortalRequest::default()
        };
        if self.issuer.is_some() {
            request.provider = self.provider.as_deref().unwrap_or("company").to_owned();
            (request.provider_settings, request.files) =
                with_files(PolicyTable::Oidc, self.provider_settings()?, Path::new(""))?;
        }
        Ok(request)
    }

    fn provider_settings(&self) -> Result<Table, CtlError> {
        if self.allow_group.is_empty() && self.allow_domain.is_empty() {
            return Err(CtlError::Usage(
                "--issuer needs --allow-group or --allow-domain, which say who may sign in",
            ));
        }
        let groups = self.allow_group.clone();
        let domains = self.allow_domain.clone();
        let mut settings = toml! { allow_groups = groups allow_domains = domains };
        settings.extend(given([
            ("issuer", self.issuer.clone()),
            ("client_id", self.client_id.clone()),
            (
                "client_secret_file",
                self.client_secret_file.as_deref().map(path_text),
            ),
            ("cacert", self.issuer_ca.as_deref().map(path_text)),
        ]));
        Ok(settings)
    }
}

fn path_text(path: &Path) -> String {
    path.display().to_string()
}

/// The keys that have values.
fn given<const N: usize>(keys: [(&str, Option<String>); N]) -> Table {
    let keys = keys.into_iter();
    keys.filter_map(|(key, value)| Some((key.to_owned(), Value::from(value?))))
        .collect()
}
