//! Expiry times of the certificates of a member and of its policy.

use super::sheet::Sheet;
use evergate_ike::{
    certificate::Certificate,
    policy::{Connection, Policy, PublicCredential, RemoteAuth},
};
use evergate_member::running::RunningMember;
use evergate_model::UnixMillis;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak, atomic::Ordering},
};

/// The earliest expiry among the certificates of each kind and name. They are parsed once for each
/// policy.
#[derive(Default)]
pub(super) struct Certificates {
    policy: Weak<Policy>,
    ends: BTreeMap<(&'static str, String), UnixMillis>,
}

impl Certificates {
    pub(super) fn write(
        &mut self,
        sheet: &mut Sheet<'_>,
        member: &RunningMember,
        policy: &Arc<Policy>,
    ) -> fmt::Result {
        if !self.policy.ptr_eq(&Arc::downgrade(policy)) {
            self.read(policy);
        }
        let cluster = [
            ("member", &member.coordinator.certificate_ends),
            ("cluster_ca", &member.coordinator.authority_ends),
        ];
        let cluster =
            cluster.map(|(kind, end)| (kind, &member.name[..], end.load(Ordering::Relaxed)));
        let configured = self
            .ends
            .iter()
            .map(|((kind, name), end)| (*kind, &name[..], end.0));
        let all = cluster
            .into_iter()
            .filter(|(.., end)| *end != 0)
            .chain(configured);
        sheet.gauges(
            "certificate_expiry_timestamp_seconds",
            "When the first certificate of this kind and name expires, in Unix time.",
            all.map(|(kind, name, end)| ([("kind", kind), ("name", name)], end / 1000)),
        )
    }

    fn read(&mut self, policy: &Arc<Policy>) {
        self.policy = Arc::downgrade(policy);
        self.ends.clear();
        for authority in &policy.authorities {
            self.note("authority", &authority.name, authority.not_after);
        }
        for connection in &policy.connections {
            for (kind, end) in of_connection(connection) {
                self.note(kind, &connection.name, end);
            }
        }
    }

    fn note(&mut self, kind: &'static str, name: &str, end: UnixMillis) {
        let earliest = self.ends.entry((kind, name.to_owned())).or_insert(end);
        *earliest = end.min(*earliest);
    }
}

/// The kind and expiry of each certificate that a connection names.
fn of_connection(connection: &Connection) -> Vec<(&'static str, UnixMillis)> {
    let end = |der: &Vec<u8>| Some(Certificate::parse(der).ok()?.not_after);
    let mut all = Vec::new();
    for round in 0..connection.rounds().0 {
        for credential in connection.local_auth(round).credentials() {
            if let PublicCredential::Chain(chain) = &credential.shown {
                all.extend(chain.iter().filter_map(end).map(|end| ("local", end)));
            }
        }
    }
    for remote in connection.remote_auths() {
        if let RemoteAuth::Pubkey {
            authorities,
            certificates,
            ..
        } = remote.certificates()
        {
            all.extend(authorities.iter().map(|a| ("remote_ca", a.not_after)));
            all.extend(
                certificates
                    .iter()
                    .filter_map(end)
                    .map(|end| ("remote", end)),
            );
        }
    }
    all
}
