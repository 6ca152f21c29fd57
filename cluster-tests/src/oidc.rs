//! An OpenID provider on the host behind the gateway: npm's oidc-provider, with the script in
//! `cluster-tests/oidc-provider`.

use crate::console::Client;
use crate::lab::Lab;
use crate::pki::{Key, Pki};
use crate::process::{Process, run};
use crate::{Result, secs, until};
use anyhow::Context;
use rcgen::SanType;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

/// The identifier of the provider's only client.
pub const CLIENT_ID: &str = "evergate";

const CLIENT_SECRET: &str = "the-secret-of-the-client";

/// A running provider. It requires PKCE, rotates refresh tokens, and shows groups and e-mail
/// addresses only at its UserInfo endpoint.
#[derive(Debug)]
pub struct Provider {
    _process: Process,
    control: Client,
    /// The issuer's URL.
    pub issuer: String,
    /// The root of its certificate for TLS.
    pub tls_root: PathBuf,
    /// A file with the client's secret.
    pub secret_file: PathBuf,
}

impl Provider {
    /// Starts a provider without accounts at an address that `host` has. Browsers may return to
    /// these origins, and the first of them gets the logout tokens.
    pub fn start(lab: &Lab, address: &str, origins: &[&str]) -> Result<Self> {
        Self::start_in(lab, address, origins, &[])
    }

    /// The same with these variables in its environment.
    pub fn start_in(
        lab: &Lab,
        address: &str,
        origins: &[&str],
        environment: &[(&str, &str)],
    ) -> Result<Self> {
        let installed = run(&[&format!("{TESTS}/scripts/oidc-provider")])?;
        let (node, modules) = installed.trim().split_once('\n').context("no two paths")?;
        let dir = lab.dir_of("provider")?;
        let pki = Pki::new("Company", Key::P256)?;
        let name = SanType::IpAddress(address.parse()?);
        let tls = pki.issue_with("provider", Key::P256, |p| p.subject_alt_names = vec![name])?;
        let tls_root = dir.join("root.pem");
        let secret_file = dir.join("secret");
        fs::copy(&tls.root, &tls_root)?;
        fs::write(&secret_file, CLIENT_SECRET)?;
        let issuer = format!("https://{address}");
        let settings = json!({
            "issuer": issuer, "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET,
            "origins": origins, "certificate": tls.chain, "key": tls.key,
        });
        let file = dir.join("settings.json").display().to_string();
        fs::write(&file, settings.to_string())?;
        let namespace = lab.namespace("host");
        let script = format!("{TESTS}/oidc-provider/provider.cjs");
        let command = ["ip", "netns", "exec", &namespace, node, &script, &file];
        // The portal has signed its own certificate.
        let env = [
            ("NODE_PATH", modules),
            ("NODE_TLS_REJECT_UNAUTHORIZED", "0"),
        ];
        let env = [&env, environment].concat();
        let provider = Self {
            _process: Process::start(&command, &env, &dir.join("provider.log"))?,
            control: Client::new(lab, &issuer),
            issuer,
            tls_root,
            secret_file,
        };
        until(secs(60), "the provider serves", || {
            provider.count("dropped").map(|_| true)
        })?;
        Ok(provider)
    }

    fn command(&self, name: &str, argument: &Value) -> Result<Value> {
        let path = format!("/control/{name}");
        let body = argument.to_string();
        let answer = self.control.request(&path, &["--json", &body])?;
        answer.has_status(200)?.json()
    }

    /// Creates the account of a subject, or changes its `email`, `groups` or `disabled`.
    pub fn set_account(&self, subject: &str, mut fields: Value) -> Result<()> {
        fields["sub"] = subject.into();
        self.command("account", &fields).map(drop)
    }

    /// Has the provider close each connection without a response, or serve again.
    pub fn set_down(&self, is_down: bool) -> Result<()> {
        self.command("down", &json!(is_down)).map(drop)
    }

    /// Has the provider answer each call of UserInfo with status 401, or serve it again.
    pub fn set_userinfo_refused(&self, is_refused: bool) -> Result<()> {
        self.command("refuseUserinfo", &json!(is_refused)).map(drop)
    }

    fn count(&self, what: &str) -> Result<u64> {
        let counts = self.command("counts", &Value::Null)?;
        counts[what].as_u64().with_context(|| counts.to_string())
    }

    /// Waits until `more` further refresh tokens were `refreshed`, or requests `dropped`.
    pub fn sees(&self, more: u64, what: &str) -> Result<()> {
        let wanted = self.count(what)? + more;
        until(secs(60), &format!("{more} more are {what}"), || {
            Ok(self.count(what)? >= wanted)
        })
    }

    /// Sends the logout token for a subject's latest sign-in, which the client must accept.
    pub fn log_out(&self, subject: &str) -> Result<()> {
        self.command("logout", &json!(subject)).map(drop)
    }

    /// Logout tokens for a subject's latest sign-in that have one fault each, with that fault.
    pub fn forged_logout_tokens(&self, subject: &str) -> Result<Vec<(String, String)>> {
        let tokens = self.command("forgeries", &json!(subject))?;
        let tokens: BTreeMap<String, String> = serde_json::from_value(tokens)?;
        Ok(tokens.into_iter().collect())
    }

    /// Follows a link that begins a sign-in, and passes the login page as a subject. Returns the
    /// URL of the callback, which is not visited yet. The client must keep cookies.
    pub fn authorize(&self, client: &Client, link: &str, subject: &str) -> Result<String> {
        self.authorize_at(client, client.get(link)?.location()?, subject)
    }

    /// The same from the provider's URL to which a site has sent the browser.
    pub fn authorize_at(&self, client: &Client, url: &str, subject: &str) -> Result<String> {
        let to_login = client.get(url)?;
        let login = to_login.location()?;
        let passed = client.post(&self.control.url(login), &format!("account={subject}"))?;
        Ok(client.get(passed.location()?)?.location()?.to_owned())
    }
}
