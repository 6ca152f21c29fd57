//! The declaration that a member was compromised, and the secrets that are left to replace.

use crate::unheard;
use evergate_api::{AdminError, blocking};
use evergate_gateway::clock::calendar;
use evergate_member::{cluster::MemberContext, generate_secret};
use evergate_proto::admin::{
    DeclareCompromiseRequest, DeclareCompromiseResponse, ExposedSecrets, GetExposureResponse,
};
use evergate_state::{Command, Compromise, MAX_NAME, SecretKind, SecretPurpose, State};
use std::sync::Arc;

evergate_catalog::limits! {
    /// Exposed secrets of one kind that are listed by name. Bounds the response; the others are
    /// counted, and are listed once these are replaced.
    const MAX_LISTED_SECRETS: usize = 5000;
}

/// Names in a finding of the doctor.
const NAMES_IN_FINDING: usize = 3;

/// The steps whose completion no member can observe.
const UNOBSERVED: [&str; 6] = [
    "Look for changes by the attacker: `ctl members`, `ctl config history`, `ctl user list` and `ctl audit`.",
    "Revoke the certificates of the exposed keys at their CAs, ACME's included, and have peers stop trusting the former keys.",
    "Revoke this client's refresh tokens at each OpenID provider.",
    "Replace what the host had in files: the keys of [admin], of the console and of the portal, and the key of a CA's directory.",
    "Replace the cluster CA on every host. This list checks it only here, `ctl doctor` at all members, and nothing at arbiters.",
    "Make a new backup, and destroy the earlier ones: the host's cluster key opens them.",
];

/// Answers DeclareCompromise. The host must have left the cluster, or it would get the new secrets.
pub(crate) async fn declare(
    node: &Arc<MemberContext>,
    request: DeclareCompromiseRequest,
) -> Result<DeclareCompromiseResponse, AdminError> {
    let DeclareCompromiseRequest { member, force } = request;
    if member.is_empty() || member.len() > MAX_NAME || member.contains(char::is_control) {
        return Err(AdminError::field("member", "expected the name of a member"));
    }
    let nodes = node.replica.cluster().members();
    if nodes.iter().any(|known| known.name == member) {
        return Err(AdminError::Refused(format!(
            "nothing was changed: {member:?} is a member, and would learn the new secrets. Remove it first"
        )));
    }
    if let Some(doubt) = node
        .replica
        .read(|state| doubt(state, &member))
        .filter(|_| !force)
    {
        return Err(AdminError::Refused(format!(
            "nothing was changed: {doubt}. --force declares the compromise anyway"
        )));
    }
    let compromise = Compromise {
        member,
        date: calendar(),
        secrets: SecretPurpose::ALL.map(|_| generate_secret()),
    };
    evergate_api::commit(node, Command::DeclareCompromise(Box::new(compromise))).await?;
    // These are no error of the call, which would invite a second declaration.
    let unconfirmed = unheard::unconfirmed(node, |_| true).await.into_iter();
    Ok(DeclareCompromiseResponse {
        warnings: Vec::from_iter(unconfirmed.map(|text| format!("{text}: {}", unheard::ADVICE))),
        exposure: Some(exposure(node).await?),
    })
}

/// A reason to take a declaration for a mistake, which would cost all tunnels and passwords.
fn doubt(state: &State, member: &str) -> Option<String> {
    if state.exposure().is_some_and(|last| last.member == member) {
        return Some(format!(
            "{member:?} is declared compromised already, and `ctl exposure` lists what is left to do"
        ));
    }
    (!state.has_dismissed(member)).then(|| format!("{member:?} is no member, and was not removed"))
}

/// Answers GetExposure.
pub(crate) async fn exposure(node: &MemberContext) -> Result<GetExposureResponse, AdminError> {
    let mut response = of_state(node).await?;
    response.in_use.splice(..0, cluster_ca(node));
    Ok(response)
}

/// The doctor's warnings about the secrets in the replicated state.
pub(crate) async fn shared_warnings(node: &MemberContext) -> Vec<String> {
    match of_state(node).await {
        Ok(exposure) => exposure.in_use.iter().map(warning).collect(),
        Err(error) => vec![format!("cannot check for exposed secrets: {error}")],
    }
}

/// The doctor's warning about this member's own files.
pub(crate) fn own_warning(node: &MemberContext) -> Option<String> {
    cluster_ca(node).as_ref().map(warning)
}

fn warning(secrets: &ExposedSecrets) -> String {
    let shown = &secrets.names[..secrets.names.len().min(NAMES_IN_FINDING)];
    let names = match secrets.count - shown.len() as u64 {
        _ if shown.is_empty() => String::new(),
        0 => format!(" ({})", shown.join(", ")),
        more => format!(" ({} and {more} more)", shown.join(", ")),
    };
    format!("a compromised member knows {}{names}", secrets.what)
}

/// The cluster CA, if this member still trusts one whose key a removed host has.
fn cluster_ca(node: &MemberContext) -> Option<ExposedSecrets> {
    let trusted = node.replica.cluster().authority_keys();
    let is_exposed = |state: &State| {
        state.exposure().is_some() && trusted.iter().any(|key| state.distrusts(*key))
    };
    node.replica.read(is_exposed).then(|| ExposedSecrets {
        what: "the key of a cluster CA that is still trusted".into(),
        remedy: "Follow \"Replacing the cluster CA\" in the manual, on all members. `ctl doctor` names those that are left.".into(),
        names: Vec::new(),
        count: 1,
    })
}

async fn of_state(node: &MemberContext) -> Result<GetExposureResponse, AdminError> {
    let Some(secrets) = node.replica.read(State::secrets_in_use) else {
        return Ok(GetExposureResponse::default());
    };
    blocking(move || {
        let exposed = Vec::from_iter(secrets.exposed());
        let kinds = exposed.chunk_by(|a, b| a.0 == b.0).map(|same| {
            let (what, remedy) = describe(same[0].0);
            let names = same.iter().map(|(_, name)| *name);
            let names = names.filter(|name| !name.is_empty());
            ExposedSecrets {
                what: what.into(),
                remedy: remedy.into(),
                names: names.take(MAX_LISTED_SECRETS).map(str::to_owned).collect(),
                count: same.len() as u64,
            }
        });
        GetExposureResponse {
            member: secrets.exposure.member.clone(),
            declared_ms: secrets.exposure.date.0,
            in_use: kinds.collect(),
            unobserved: UNOBSERVED.map(str::to_owned).into(),
        }
    })
    .await
}

/// The term for the secrets of a kind, and the way to replace them.
fn describe(kind: SecretKind) -> (&'static str, &'static str) {
    match kind {
        SecretKind::ClusterKey => (
            "a cluster key that is held by",
            "Run `ctl keys rotate`, and then `ctl keys prune`.",
        ),
        SecretKind::UsersCa => (
            "the key of the users' CA",
            "Run `ctl ca replace` and `ctl ca retire`, and give all devices new profiles.",
        ),
        SecretKind::PreSharedKey => (
            "the pre-shared keys",
            "Agree on a new key with each peer, and run `ctl site set NAME --secret-file FILE` or `ctl set secret NAME secret_file=FILE`.",
        ),
        SecretKind::PrivateKey => (
            "the private keys",
            "Get a certificate for a new key, put both into the policy, and delete the former key. A key that the users' CA has certified is replaced by `ctl ca retire`.",
        ),
        SecretKind::AcmeKey => (
            "the keys of the ACME certificates",
            "New ones are being ordered; `ctl certificates` shows the progress.",
        ),
        SecretKind::Ppk => (
            "the PPKs",
            "Agree on a new key with the peers, and run `ctl set ppk NAME secret_file=FILE`.",
        ),
        SecretKind::OwnPassword => (
            "the EAP passwords of the connections",
            "Change each password at the peer, and in the connection.",
        ),
        SecretKind::Radius => (
            "the shared secrets of the RADIUS groups",
            "Change each secret at the servers, and with `ctl set radius NAME`.",
        ),
        SecretKind::ClientSecret => (
            "the client secrets at the OpenID providers",
            "Replace each secret at the provider, and with `ctl set oidc NAME`.",
        ),
        SecretKind::Webhook => (
            "the URL of the webhook",
            "Get a new URL from the receiver, and run `ctl set alerts webhook_file=FILE`.",
        ),
        SecretKind::Password => (
            "the passwords, which no longer work, of the users",
            "Give each a new one with `ctl user passwd NAME`, or in [users].",
        ),
    }
}
