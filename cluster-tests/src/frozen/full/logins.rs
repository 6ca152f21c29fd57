//! Everybody who has a credential of a full state, and their attempts to log in.

use super::LOGINS;
use super::stage::{PEER, Stage};
use crate::account::Account;
use crate::invariant::refused;
use crate::lab::PROTECTED;
use crate::remote::PORT;
use crate::sa::{Endpoint, Spis};
use crate::strongswan::StrongSwan;
use crate::{Result, secs, until};
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

const FILE: &str = "logins.json";

/// The credentials, apart from the files that they name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Logins {
    /// The connections of strongSwan that carry traffic, each with its inner address.
    pub(super) tunnels: BTreeMap<String, String>,
    /// Those of people at the provider, who cannot sign in again once the provider is gone.
    pub(super) provider_tunnels: BTreeMap<String, String>,
    /// Those whose credential is revoked or barred. Each has a sibling among the admitted ones.
    pub(super) refused_tunnels: Vec<String>,
    pub(super) accounts: Vec<Account>,
    /// The link of each open invitation, by the user's name.
    pub(super) invitations: BTreeMap<String, String>,
    /// The options of `ctl` for each valid API token.
    pub(super) tokens: Vec<String>,
    /// The same for valid certificates.
    pub(super) operators: Vec<String>,
    /// The same for revoked tokens and certificates.
    pub(super) revoked_callers: Vec<String>,
    /// The SPIs of the IKE SAs that were up when the members stopped.
    pub(super) ike_sas: BTreeSet<(u64, u64)>,
    /// The same for Child SAs, as the members see them.
    pub(super) child_sas: BTreeSet<(u32, u32)>,
}

/// The way by which a member has come to its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// From its state directory, which has everything.
    State,
    /// From a backup, which has no tokens, sign-ins, invitations or earlier policies.
    Backup,
}

impl Logins {
    pub(super) fn read(stage: &Stage) -> Result<Self> {
        let file = fs::read(stage.logins().join(FILE))?;
        Ok(serde_json::from_slice(&file)?)
    }

    pub(super) fn write(&self, stage: &Stage) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        Ok(fs::write(stage.logins().join(FILE), text)?)
    }

    pub(super) fn sas(&self) -> Spis {
        Spis {
            ike: self.ike_sas.clone(),
            child: self.child_sas.clone(),
        }
    }

    /// Tries every credential at the member that is asked, which must serve the gateway.
    pub(super) fn try_all(&self, stage: &Stage, origin: Origin) -> Result<()> {
        self.call_the_api(stage, origin)?;
        let peer = stage.start_peer()?;
        stage.load(&peer)?;
        // A device reaches the host only while its owner's sign-in is fresh.
        match origin {
            Origin::State => {
                connect_each(stage, &peer, &self.tunnels)?;
                connect_each(stage, &peer, &self.provider_tunnels)?;
                self.use_the_portal(stage, origin)?;
            }
            Origin::Backup => {
                self.use_the_portal(stage, origin)?;
                connect_each(stage, &peer, &self.tunnels)?;
            }
        }
        let mut all = self.refused_tunnels.iter();
        all.try_for_each(|name| is_refused(&peer, name))
    }

    fn call_the_api(&self, stage: &Stage, origin: Origin) -> Result<()> {
        for operator in &self.operators {
            call(stage, operator)?;
        }
        for token in &self.tokens {
            match origin {
                Origin::State => call(stage, token)?,
                Origin::Backup => drop(refused(call(stage, token)).context(token.clone())?),
            }
        }
        for caller in &self.revoked_callers {
            refused(call(stage, caller)).context(caller.clone())?;
        }
        Ok(())
    }

    fn use_the_portal(&self, stage: &Stage, origin: Origin) -> Result<()> {
        if self.accounts.is_empty() {
            return Ok(());
        }
        let (_portal, anybody) = stage.start_portal()?;
        for account in &self.accounts {
            account.sign_in(&anybody, stage.calendar.now()?)?;
        }
        for (name, link) in &self.invitations {
            let accepted = Account::accept(&anybody, name, link, stage.calendar.now()?);
            match origin {
                Origin::State => drop(accepted?),
                Origin::Backup => drop(refused(accepted).context(name.clone())?),
            }
        }
        Ok(())
    }
}

/// Calls the API over TLS, with these options for the credential.
pub(super) fn call(stage: &Stage, credential: &str) -> Result<()> {
    let n = stage.asked;
    let server = format!("m{}={}:{PORT}", n + 1, stage.address(n));
    let line = format!("ctl --server {server} --ca {LOGINS}/ca.pem {credential} whoami");
    stage.evergate(&line).map(drop)
}

/// Starts a tunnel, and waits until the host behind the gateway answers through it. Returns its
/// inner address.
pub(super) fn connect(stage: &Stage, peer: &StrongSwan, name: &str) -> Result<String> {
    peer.initiate(name, name)?;
    let sas = peer.sas()?;
    let mut children = sas.iter().flat_map(|sa| &sa.children);
    let child = children.find(|child| child.name == name);
    let selector = child.and_then(|child| child.local_ts.first());
    let source = selector.context("no Child SA")?.trim_end_matches("/32");
    let ping = ["ping", "-c1", "-W1", "-I", source, PROTECTED[0]];
    until(secs(20), &format!("{name} reaches the host"), || {
        stage.lab.exec(PEER, &ping).map(|_| true)
    })?;
    Ok(source.to_owned())
}

/// Goes backwards, because in the first order an empty pool would give out the same addresses.
fn connect_each(stage: &Stage, peer: &StrongSwan, all: &BTreeMap<String, String>) -> Result<()> {
    all.iter().rev().try_for_each(|(name, then)| {
        let now = connect(stage, peer, name)?;
        ensure!(now == *then, "{name} has {now} instead of {then}");
        peer.terminate(name)
    })
}

/// Checks that the gateway refuses a tunnel's credential. Silence would not show that.
pub(super) fn is_refused(peer: &StrongSwan, name: &str) -> Result<()> {
    const REFUSALS: [&str; 4] = [
        "N(AUTH_FAILED)",
        "EAP/FAIL",
        "EAP-MS-CHAPv2 failed",
        "received fatal TLS alert",
    ];
    let said = refused(peer.initiate(name, name)).context(name.to_owned())?;
    let said = said.to_string();
    ensure!(REFUSALS.iter().any(|words| said.contains(words)), "{said}");
    Ok(())
}
