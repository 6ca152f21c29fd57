//! What keeps a member from learning that a peer's certificate was revoked.

use evergate_ike::{
    certificate::STATUS_GRACE,
    policy::{Connection, Policy, RemoteAuth, RevocationPolicy},
};
use evergate_member::running::RunningMember;
use evergate_proto::admin::Severity;
use evergate_tasks::Task;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Connections that a finding names. The others are counted.
const MAX_NAMED: usize = 5;

/// Reports sources of revocations that fail, and connections that go without them. A fetch may take
/// the time `within`.
pub(super) async fn findings(
    node: &Arc<RunningMember>,
    policy: &Policy,
    within: Duration,
) -> Vec<(Severity, String)> {
    let uris = BTreeSet::from_iter(policy.authorities.iter().flat_map(|a| a.crl_uris.clone()));
    let now = node.clock.calendar();
    if !uris.is_empty() {
        let credentials = Arc::clone(&node.credentials);
        let uris = Vec::from_iter(uris);
        // A slower fetch continues, so that its result is available next time.
        let looking = Task::contained("crl-fetch")
            .spawn(async move { credentials.fetch_crls(&uris, now).await });
        let _ = timeout(within, looking).await;
    }
    let mut failures = node.credentials.outages(now);
    failures.extend(node.credentials.complaints(now));
    let is_demanding = |auth: &RemoteAuth| policy_of(auth, policy).is_some_and(|r| !is_relaxed(r));
    let mut connections = policy.connections.representatives();
    let demanding = connections.find(|c| c.remote_auths().any(is_demanding));
    let say = |what: String| match demanding {
        Some(Connection { name, .. }) => (
            Severity::Error,
            format!(
                "{what}. Connection {name:?} refuses such a peer, unless its last status is current or, under \"ifuri\", has ended less than {} hours ago, or its certificate names no source",
                STATUS_GRACE.as_secs() / 3600
            ),
        ),
        None => (
            Severity::Warning,
            format!("{what}: revocations that are not known yet have no effect"),
        ),
    };
    failures
        .into_iter()
        .map(say)
        .chain(relaxed(policy))
        .collect()
}

fn is_relaxed(revocation: RevocationPolicy) -> bool {
    revocation == RevocationPolicy::Relaxed
}

/// The revocation policy of a round, if CAs vouch for its peers.
fn policy_of(auth: &RemoteAuth, policy: &Policy) -> Option<RevocationPolicy> {
    let trust = auth.certificates();
    let is_pinned = matches!(trust, RemoteAuth::Pubkey { certificates, ipseckey, .. }
        if !certificates.is_empty() || ipseckey.is_some());
    let has_issuers = !is_pinned && trust.takes_certificates(policy);
    auth.revocation().filter(|_| has_issuers)
}

/// Notes the connections that admit a peer without a status. An upgrade leaves them so, and an
/// operator may want it, so this is no warning.
fn relaxed(policy: &Policy) -> Option<(Severity, String)> {
    let goes_without = |auth: &RemoteAuth| policy_of(auth, policy).is_some_and(is_relaxed);
    let all = (policy.connections).with_settings(|c| c.remote_auths().any(goes_without));
    let named = Vec::from_iter(all.iter().take(MAX_NAMED).map(|c| format!("{:?}", c.name)));
    let more = match all.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let text = format!(
        "revocation = \"relaxed\" admits a revoked peer while its CA's status cannot be fetched, in connection {}{more}: set remote.revocation = \"ifuri\", and `--dry-run` lists whom that would refuse",
        named.join(", ")
    );
    (!all.is_empty()).then_some((Severity::Info, text))
}
