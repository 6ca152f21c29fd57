//! `evergate ctl portal enable`: the portal and access rules for a connection that exists.

use super::{Client, CtlArgs, draft::Draft, error::CtlError, tables::either, warned, with_remarks};
use evergate_config::{PolicyTable, https_origin};
use evergate_proto::admin::ResetAccountsRequest;
use serde_json::json;
use std::path::{Path, PathBuf};
use toml::{Table, Value, toml};

/// The name of the rule that keeps everybody's access.
const RULE: &str = "everybody";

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
            let request = super::timed(arguments, ResetAccountsRequest {});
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
    let (url, host) = https_origin(&wanted.url).ok_or(CtlError::Usage(
        "--url must be https://HOST or https://HOST:PORT, without a path",
    ))?;
    let mut draft = Draft::read(client, arguments).await?;
    let allowed = wanted.add_to(&mut draft, &url, &host)?;
    let warnings = draft.apply_harmless(client, arguments).await?;
    let mut text = format!("People sign in at {url}.\n");
    if !allowed.is_empty() {
        text += &format!(
            "The rule {RULE:?} lets every user reach {}.\n",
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
        remarks += "The certificate is being ordered; `evergate ctl certificates` shows when it is there.\n";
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
    /// Adds the portal with all that it needs, and returns the destinations of the new rule.
    fn add_to(&self, draft: &mut Draft, url: &str, host: &str) -> Result<Vec<String>, CtlError> {
        if draft.has(PolicyTable::Portal, "url") {
            return Err(CtlError::Refused(
                "the portal is enabled already, and nothing was changed; `ctl set portal` changes it".to_owned(),
            ));
        }
        let name = &self.connection[..];
        let has_rules = !draft.is_empty(PolicyTable::Access);
        let connection = draft.entry_mut(PolicyTable::Connections, name).ok_or_else(|| {
            CtlError::Refused(format!(
                "there is no connection {name:?}, and nothing was changed: run `ctl remote-access enable` first, or name another one with --connection"
            ))
        })?;
        let was_on = connection.insert("access_rules".to_owned(), true.into());
        // A connection that has access rules already must not get wider by default.
        let allowed = match self.allow.is_empty() && !has_rules && was_on.is_none() {
            true => local_networks(connection).ok_or(CtlError::Usage(
                "the connection's local_ts is not a list of networks, so --allow is needed",
            ))?,
            false => self.allow.clone(),
        };
        if !allowed.is_empty() {
            let to = allowed.clone();
            draft.add(
                PolicyTable::Access,
                RULE,
                toml! { everybody = true to = to },
            )?;
        }
        draft.add(
            PolicyTable::Portal,
            "",
            toml! { url = url connection = name },
        )?;
        if self.issuer.is_some() {
            let provider = self.provider.as_deref().unwrap_or("company");
            draft.add(PolicyTable::Oidc, provider, self.provider_settings()?)?;
        }
        if self.acme {
            let mut acme = toml! { names = [host] accept_terms = true };
            acme.extend(given([
                ("directory", self.acme_directory.clone()),
                ("cacert", self.acme_ca.as_deref().map(path_text)),
            ]));
            draft.add(PolicyTable::Acme, "portal", acme)?;
        }
        Ok(allowed)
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

/// The local selectors of a connection's tunnels; `None` if there is none, or a dynamic one.
fn local_networks(connection: &Table) -> Option<Vec<String>> {
    let children = connection.get("children")?.as_table()?.values();
    let mut all = Vec::new();
    for child in children.filter(|c| c.get("mode").and_then(Value::as_str) != Some("pass")) {
        for selector in child.get("local_ts")?.as_array()? {
            let text = selector
                .as_str()
                .filter(|ts| !ts.starts_with("dynamic"))?
                .to_owned();
            if !all.contains(&text) {
                all.push(text);
            }
        }
    }
    Some(all).filter(|all| !all.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        wanted: EnableArgs,
    }

    const PEOPLE: &str = "[connections.people]\nchildren.a.local_ts = ['10.1.0.0/16']\n\
                          children.b = { mode = 'pass', remote_ts = ['10.2.0.0/16'] }\n";

    fn enable(draft: &mut Draft, options: &str) -> Result<Vec<String>, CtlError> {
        let words = "enable --url https://portal.test".split(' ');
        let line = Line::parse_from(words.chain(options.split_whitespace()));
        line.wanted
            .add_to(draft, "https://portal.test", "portal.test")
    }

    #[test]
    fn nobody_loses_or_gains_access_by_default() {
        let allowed = |text: &str, options: &str| enable(&mut Draft::of(text), options).ok();
        assert_eq!(allowed(PEOPLE, "").unwrap(), ["10.1.0.0/16"]);
        assert_eq!(
            allowed(PEOPLE, "--allow 10.1.2.0/24").unwrap(),
            ["10.1.2.0/24"]
        );
        for more in ["[access.r]", "access_rules = true"] {
            assert!(allowed(&format!("{PEOPLE}{more}"), "").unwrap().is_empty());
        }
        assert_eq!(allowed(&format!("{PEOPLE}children.c = {{}}"), ""), None);
        assert_eq!(allowed(PEOPLE, "--connection other"), None);
    }

    #[test]
    fn the_provider_and_the_certificate_are_added_once() {
        let options = "--issuer https://id.test --client-id vpn --acme --accept-terms";
        assert!(enable(&mut Draft::of(PEOPLE), options).is_err());
        let mut draft = Draft::of(PEOPLE);
        assert!(enable(&mut draft, &format!("{options} --allow-group staff")).is_ok());
        assert!(draft.has(PolicyTable::Oidc, "company") && draft.has(PolicyTable::Acme, "portal"));
        assert!(enable(&mut draft, "").is_err());
    }
}
