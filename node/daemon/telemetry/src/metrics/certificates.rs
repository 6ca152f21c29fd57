//! Expiry times of the certificates of a member and of its policy.

use super::writer::MetricWriter;
use evergate_config::review::renewal_overdue;
use evergate_ike::{
    certificate::Certificate,
    policy::{Connection, Policy, PublicCredential, RemoteAuth},
};
use evergate_member::cluster::MemberContext;
use evergate_model::UnixMillis;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
};

/// The earliest expiry among the certificates of each kind and name. They are parsed once for each
/// policy.
#[derive(Default)]
pub(super) struct Certificates {
    policy: Weak<Policy>,
    ends: BTreeMap<(&'static str, String), Times>,
}

/// The end of a certificate, and the time at which its replacement is overdue.
#[derive(Clone, Copy)]
struct Times {
    overdue: UnixMillis,
    end: UnixMillis,
}

impl Times {
    fn of(period: (UnixMillis, UnixMillis)) -> Self {
        Self {
            overdue: renewal_overdue(period),
            end: period.1,
        }
    }
}

impl Certificates {
    pub(super) fn write(
        &mut self,
        writer: &mut MetricWriter<'_>,
        member: &MemberContext,
        policy: &Arc<Policy>,
    ) -> fmt::Result {
        if !self.policy.ptr_eq(&Arc::downgrade(policy)) {
            self.read(policy);
        }
        let own = **member.coordinator.certificates.load();
        let cluster = [("member", own.own), ("cluster_ca", own.authority)].into_iter();
        let cluster =
            cluster.filter_map(|(kind, period)| Some((kind, &member.name[..], Times::of(period?))));
        let configured = self
            .ends
            .iter()
            .map(|((kind, name), times)| (*kind, &name[..], *times));
        let all: Vec<_> = cluster.chain(configured).collect();
        let series = |time: fn(&Times) -> UnixMillis| {
            all.iter().map(move |(kind, name, times)| {
                ([("kind", *kind), ("name", *name)], time(times).0 / 1000)
            })
        };
        writer.gauges(
            "certificate_expiry_timestamp_seconds",
            "When the first certificate of this kind and name expires, in Unix time.",
            series(|times| times.end),
        )?;
        writer.gauges(
            "certificate_overdue_timestamp_seconds",
            "When the replacement of that certificate is overdue, in Unix time.",
            series(|times| times.overdue),
        )
    }

    fn read(&mut self, policy: &Arc<Policy>) {
        self.policy = Arc::downgrade(policy);
        self.ends.clear();
        for authority in &policy.authorities {
            self.note(
                "authority",
                &authority.name,
                Times::of((authority.not_before, authority.not_after)),
            );
        }
        for connection in &policy.connections {
            for (kind, end) in of_connection(connection) {
                self.note(kind, &connection.name, end);
            }
        }
    }

    fn note(&mut self, kind: &'static str, name: &str, times: Times) {
        let earliest = self.ends.entry((kind, name.to_owned())).or_insert(times);
        earliest.end = earliest.end.min(times.end);
        earliest.overdue = earliest.overdue.min(times.overdue);
    }
}

/// The kind and expiry of each certificate that a connection names.
fn of_connection(connection: &Connection) -> Vec<(&'static str, Times)> {
    let end = |der: &Vec<u8>| {
        Certificate::parse(der)
            .ok()
            .map(|c| Times::of((c.not_before, c.not_after)))
    };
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
            all.extend(
                authorities
                    .iter()
                    .map(|a| ("remote_ca", Times::of((a.not_before, a.not_after)))),
            );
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
