//! Hands the certificates of the console and of the portal to them.

use crate::blocking;
use evergate_handle::MemberHandle;
use evergate_ike::policy::{PORTAL_CERTIFICATE, Policy};
use evergate_proto::admin::ConsoleCertificate;
use evergate_state::{Acme, Pki, Topic};
use futures::{Stream, StreamExt, future::ready, stream};
use std::sync::Arc;

/// Yields the certificate of this name now and after each change.
pub fn watch(
    node: &Arc<MemberHandle>,
    name: &'static str,
) -> impl Stream<Item = ConsoleCertificate> + use<> {
    let start = (Arc::clone(node), node.replica.follow(Topic::Cluster), None);
    let after_changes = stream::unfold(start, move |(node, mut applied, seen)| async move {
        let versions = loop {
            let now = node.replica.read(|s| {
                (
                    Arc::clone(s.policy()),
                    Arc::clone(s.acme()),
                    Arc::clone(s.pki()),
                )
            });
            if !is_same(seen.as_ref(), &now) {
                break now;
            }
            applied.changed().await.ok()?;
        };
        let seen = Some(versions.clone());
        let (policy, acme, pki) = versions;
        let certificate =
            blocking(move || select(&policy, &acme, name).or_else(|| self_signed(&pki, name)))
                .await
                .ok()?;
        let shared = &node.shared_addresses;
        let certificate = ConsoleCertificate {
            shared_addresses: shared.iter().map(ToString::to_string).collect(),
            ..certificate.unwrap_or_default()
        };
        Some((certificate, (node, applied, seen)))
    });
    let mut sent = None;
    after_changes.filter(move |new: &ConsoleCertificate| {
        ready(sent.replace(new.chain.clone()).as_ref() != Some(&new.chain))
    })
}

type Versions = (Arc<Policy>, Arc<Acme>, Arc<Pki>);

fn is_same(seen: Option<&Versions>, now: &Versions) -> bool {
    seen.is_some_and(|seen| {
        Arc::ptr_eq(&seen.0, &now.0) && Arc::ptr_eq(&seen.1, &now.1) && Arc::ptr_eq(&seen.2, &now.2)
    })
}

/// The issued certificate, unless its holder could pose as another server with it.
fn select(policy: &Policy, acme: &Acme, name: &str) -> Option<ConsoleCertificate> {
    let wanted = policy.acme_certificate(name)?;
    let issued = acme.entry(name)?.certificate.as_ref()?;
    // Until the next order ends, the certificate has the names of an earlier policy.
    let names = Vec::from_iter(wanted.names.iter().chain(&issued.names).cloned());
    policy
        .web_conflict(name, &names)
        .is_none()
        .then(|| ConsoleCertificate {
            chain: issued.chain.clone(),
            key: issued.key.expose().to_vec(),
            ..ConsoleCertificate::default()
        })
}

/// The certificate that the cluster has made for the portal.
fn self_signed(pki: &Pki, name: &str) -> Option<ConsoleCertificate> {
    let own = pki.portal.as_ref().filter(|_| name == PORTAL_CERTIFICATE)?;
    Some(ConsoleCertificate {
        chain: vec![own.certificate.clone()],
        key: own.key.expose().to_vec(),
        self_signed: true,
        ..ConsoleCertificate::default()
    })
}
