//! Established SAs under later policies, users and CRLs. Besides, every connection that another
//! test sets up is judged once, by [`Pair::connect`].

use super::{
    bench::{End, Pair},
    certificates::{self, equip},
    eap,
    resumption::{connected, interrupt, resumes, with_ppk},
};
use crate::{
    certificate::{
        CertificateError, CertificateRef, CertificateStatus, KnownCrls, StatusSource,
        testing::{Issued, named_keys, pubkey, root},
    },
    identity::IdPattern,
    policy::{
        Connection, DowngradePrevention,
        EapMethod::{Mschapv2, Tls},
        EapServer, Policy, Pool, RemoteAuth, RemoteEap, RemoteRound, RevocationPolicy, User,
    },
    proposal::parse_ike,
    record::{AnyPhase, Record},
    sa::{
        Judge, Loss, SaCommand, SaLabel, TicketStore, Withdrawal, labels_affected, labels_revoked,
    },
    signature::KeyKind,
};
use evergate_model::{Secret, UnixMillis};
use std::{sync::Arc, time::Duration};

/// What a judgement depends on.
pub(super) struct World {
    pub(super) policy: Policy,
    record: Record,
    users: std::collections::BTreeMap<String, User>,
    crls: KnownCrls,
    now: UnixMillis,
}

impl World {
    fn losses(&self, end: &End) -> Vec<Loss> {
        let judge = Judge::new(Arc::new(self.policy.clone()), self.crls.clone());
        let users = |name: &str| self.users.get(name).cloned();
        let owners = |name: &str| end.tickets.owner_of(name);
        judge.losses(&self.record, &users, &owners, self.now)
    }

    /// Whether a member would check the SA after the changes that led from an end to this world.
    fn is_noticed(&self, end: &End) -> bool {
        let has_user_changed = |label: &SaLabel| match label {
            SaLabel::Peer(name) => self.users.get(name) != end.tickets.users.get(name),
            _ => false,
        };
        let labels = self.record.labels();
        labels_affected(&end.policy, &self.policy).is_none_or(|all| !all.is_disjoint(&labels))
            || labels.iter().any(has_user_changed)
            || self.record != *end.established()
            || !self.crls.held.is_empty()
            || labels_revoked(&KnownCrls::default(), &self.crls)
                .is_none_or(|all| !all.is_disjoint(&labels))
    }

    fn own(&mut self) -> &mut Connection {
        self.policy.connections.iter_mut().last().unwrap()
    }

    pub(super) fn eap(&mut self) -> &mut RemoteEap {
        eap_of(self.own())
    }

    fn carol(&mut self) -> &mut User {
        self.users.get_mut("carol").unwrap()
    }

    /// Puts a copy of the SA's connection before it.
    fn earlier(&mut self) -> &mut Connection {
        let name = "earlier".to_owned();
        let copy = Connection {
            name,
            ..self.own().clone()
        };
        self.policy.connections.insert(0, copy);
        &mut self.policy.connections[0]
    }

    fn revoke(&mut self, issuer: &Issued, revoked: &Issued) {
        let list = issuer.crl(&[&revoked.certificate().serial], 2027);
        self.crls.held.push(Arc::new(list));
    }
}

fn eap_of(connection: &mut Connection) -> &mut RemoteEap {
    match &mut connection.auth.remote {
        RemoteAuth::Eap(eap) => eap,
        _ => unreachable!(),
    }
}

/// What the SA of an end loses by a change.
pub(super) fn losses(end: &End, change: impl FnOnce(&mut World)) -> Vec<Loss> {
    let mut world = World {
        policy: end.policy.clone(),
        record: end.established().clone(),
        users: end.tickets.users.clone(),
        crls: KnownCrls::default(),
        now: end.tickets.calendar,
    };
    let before = world.losses(end);
    change(&mut world);
    let after = world.losses(end);
    assert!(
        after.is_empty() || after == before || world.is_noticed(end),
        "nothing would make a member check this SA: {after:?}"
    );
    after
}

#[track_caller]
pub(super) fn stays(end: &End, change: impl FnOnce(&mut World)) {
    assert_eq!(losses(end, change), []);
}

#[track_caller]
pub(super) fn ends(end: &End, reason: Withdrawal, change: impl FnOnce(&mut World)) {
    let child = None;
    assert_eq!(losses(end, change), [Loss { child, reason }]);
}

fn up(mut pair: Pair) -> Pair {
    pair.connect();
    pair
}

fn to_earlier() -> Withdrawal {
    Withdrawal::OtherConnection("earlier".into())
}

fn somebody_else() -> IdPattern {
    IdPattern::Exact("else.test".parse().unwrap())
}

/// Two ends with certificates, and the root, the intermediate CA and the certificate of `a`.
fn certified() -> (Pair, [Issued; 3]) {
    let root = root("root");
    let mut pair = Pair::new();
    let between = root.intermediate("between", |_| {});
    let [a, b] = ["a.test", "b.test"].map(|name| between.issue(KeyKind::P256, &[name]));
    // The key goes to its end, so only the certificate of this one is that of `a`.
    let mut kept = between.issue(KeyKind::P256, &["a.test"]);
    kept.der.clone_from(&a.der);
    for (at_b, own) in [(false, a), (true, b)] {
        equip(&mut pair, at_b, own, &[&between]);
        pair.end(at_b).policy.authorities = vec![root.authority()];
    }
    (pair, [root, between, kept])
}

#[test]
fn either_end_loses_an_sa_that_its_connection_would_refuse() {
    let pair = up(Pair::new());
    for end in [&pair.a, &pair.b] {
        ends(end, Withdrawal::NoConnection, |w| w.own().name.push('2'));
        ends(end, Withdrawal::Identity, |w| {
            w.own().remote_id = somebody_else();
        });
        ends(end, Withdrawal::Addresses, |w| {
            w.own().remote_addrs = vec!["198.51.100.0/24".parse().unwrap()];
        });
        ends(end, Withdrawal::Method, |w| w.own().auth.remote = pubkey());
        ends(end, Withdrawal::Method, |w| {
            let id = IdPattern::Any;
            let auth = RemoteAuth::Psk;
            w.own().auth.more_remote.push(RemoteRound { id, auth });
        });
        ends(end, Withdrawal::Method, |w| {
            w.record.phase.established_mut().unwrap().full_transcript = false;
            w.own().auth.downgrade_prevention = DowngradePrevention::Require;
        });
        ends(end, Withdrawal::Psk, |w| {
            w.policy.secrets = Vec::new().into()
        });
        ends(end, Withdrawal::Psk, |w| {
            w.policy.secrets[0].secret = Secret::new(b"new".to_vec());
        });
        ends(end, Withdrawal::Ppk, |w| with_ppk(&mut w.policy));
    }
}

#[test]
fn an_unrelated_change_ends_nothing() {
    let (pair, [_, between, _]) = certified();
    let renewed = between.issue(KeyKind::P256, &["renewed.test"]);
    for pair in [up(pair), up(Pair::new()), up(eap::pair(Tls))] {
        for end in [&pair.a, &pair.b] {
            stays(end, |w| {
                w.policy.secrets[0].name.push('2');
                w.now = UnixMillis(u64::MAX / 2);
                let own = w.own();
                own.rekey_time = Duration::from_secs(5);
                own.proposals = parse_ike("aes128gcm16-prfsha512-ecp384").unwrap().into();
                own.local_id = Some("renewed.test".parse().unwrap());
                let credential = renewed.credential("key", &[&between]);
                own.auth.local = crate::certificate::testing::signing(credential).local;
                own.children[0].remote_ts = vec!["10.0.0.0/8".parse().unwrap()];
                let name = "later".to_owned();
                let later = Connection {
                    name,
                    ..own.clone()
                };
                w.policy.connections.push(later);
            });
        }
    }
}

#[test]
fn an_earlier_connection_takes_only_the_peers_that_it_would_get() {
    let by_certificate = certificates::pair(KeyKind::P256, KeyKind::P256);
    for pair in [up(Pair::new()), up(by_certificate)] {
        ends(&pair.b, to_earlier(), |w| w.earlier().children.clear());
        stays(&pair.a, |w| w.earlier().children.clear());
        stays(&pair.b, |w| w.earlier().remote_id = somebody_else());
        stays(&pair.b, |w| {
            let earlier = w.earlier();
            earlier.remote_addrs.clear();
            earlier.remote_names = vec!["else.test".into()];
        });
        stays(&pair.b, |w| {
            w.earlier().local_id = Some("else.test".parse().unwrap());
        });
        stays(&pair.b, |w| {
            w.earlier().proposals = parse_ike("aes128gcm16-prfsha512-ecp384").unwrap().into();
        });
        stays(&pair.b, |w| {
            w.earlier().auth.remote = named_keys(&[&root("other")])
        });
    }
}

#[test]
fn a_ppk_that_is_changed_ends_its_sas() {
    let pair = connected(Pair::new(), with_ppk);
    for end in [&pair.a, &pair.b] {
        ends(end, Withdrawal::Ppk, |w| {
            w.policy.ppks[0].secret = Secret::new(vec![6; 32]);
        });
    }
}

#[test]
fn a_revocation_reaches_sas_that_were_rekeyed_or_resumed() {
    let (pair, [root, between, own]) = certified();
    let revoked = || Withdrawal::Certificate(CertificateError::Revoked);
    let check = |pair: &Pair| {
        ends(&pair.b, revoked(), |w| w.revoke(&between, &own));
        stays(&pair.a, |w| w.revoke(&between, &own));
        for end in [&pair.a, &pair.b] {
            ends(end, revoked(), |w| w.revoke(&root, &between));
        }
    };
    let mut pair = connected(pair, |_| {});
    check(&pair);
    interrupt(&mut pair);
    resumes(&mut pair);
    check(&pair);
    pair.command(true, SaCommand::RekeyIke);
    pair.settle();
    check(&pair);
}

#[test]
fn only_a_crl_that_a_login_would_heed_ends_an_sa() {
    let (pair, [_, between, own]) = certified();
    let pair = up(pair);
    let forger = root("root").intermediate("between", |_| {});
    stays(&pair.b, |w| w.revoke(&forger, &own));
    let fetch = |w: &mut World| {
        let list = between.crl(&[&own.certificate().serial], 2027);
        w.crls
            .fetched
            .insert("http://ca/".into(), vec![Arc::new(list)]);
    };
    stays(&pair.b, fetch);
    let revoked = Withdrawal::Certificate(CertificateError::Revoked);
    ends(&pair.b, revoked, |w| {
        fetch(w);
        w.policy.authorities[0].crl_uris = vec!["http://ca/".into()];
    });
    // Without any CRL the status is unknown.
    stays(&pair.b, |w| {
        if let RemoteAuth::Pubkey { revocation, .. } = &mut w.own().auth.remote {
            *revocation = RevocationPolicy::Strict;
        }
    });
}

#[test]
fn a_revocation_that_the_cluster_has_found_ends_only_the_sas_of_its_certificate() {
    let (pair, [root, between, own]) = certified();
    let pair = up(pair);
    let report = |w: &mut World, issuer: &Issued, of: &Issued| {
        let status = CertificateStatus {
            of: CertificateRef::of(&of.certificate(), &issuer.certificate()),
            source: StatusSource::Ocsp,
            revoked: true,
            as_of: UnixMillis(0),
            until: UnixMillis(0),
            checked: UnixMillis(0),
            not_after: UnixMillis(0),
        };
        w.crls.statuses.note(status, UnixMillis(0));
    };
    let revoked = || Withdrawal::Certificate(CertificateError::Revoked);
    ends(&pair.b, revoked(), |w| report(w, &between, &own));
    ends(&pair.b, revoked(), |w| report(w, &root, &between));
    stays(&pair.a, |w| report(w, &between, &own));
    // Another CA of the same name has the same serial number.
    let namesake = root.intermediate("between", |_| {});
    stays(&pair.b, |w| report(w, &namesake, &own));
}

#[test]
fn a_new_crl_of_the_policy_has_only_the_sas_checked_that_it_adds() {
    let (pair, [root, between, _]) = certified();
    let pair = up(pair);
    let with = |serials: &[&[u8]]| {
        let mut policy = pair.b.policy.clone();
        policy.authorities[0].crl = Some(Arc::new(root.crl_der(serials, 2024, 2027)));
        policy
    };
    let before = with(&[&[7], &[9]]);
    let labels = pair.b.established().labels();
    for (serial, is_affected) in [(vec![8], false), (between.certificate().serial, true)] {
        let affected = labels_affected(&before, &with(&[&[7], &serial, &[9]])).unwrap();
        assert_eq!(
            (affected.len(), !affected.is_disjoint(&labels)),
            (1, is_affected)
        );
    }
}

#[test]
fn a_stricter_policy_names_the_peers_without_a_status() {
    let (pair, [root, between, _]) = certified();
    let end = up(pair).b;
    let mut policy = end.policy.clone();
    let mut known = KnownCrls::default();
    let now = UnixMillis(1_767_225_600_000);
    assert!(!end.established().lacks_status(&policy, &known, now));
    *policy.connections[0].auth.remote.revocation_mut().unwrap() = RevocationPolicy::Strict;
    assert!(end.established().lacks_status(&policy, &known, now));
    known.held = [root, between].map(|ca| Arc::new(ca.crl(&[], 2027))).into();
    assert!(!end.established().lacks_status(&policy, &known, now));
}

#[test]
fn a_key_must_still_be_trusted() {
    let (pair, [_, between, own]) = certified();
    let pair = up(pair);
    let other = root("other");
    let refused = Withdrawal::Certificate;
    ends(&pair.b, refused(CertificateError::UnknownIssuer), |w| {
        w.policy.authorities = vec![other.authority()];
    });
    // The name of a CA is not enough.
    let same_name = root("root").authority();
    assert!(!losses(&pair.b, |w| w.policy.authorities = vec![same_name]).is_empty());
    stays(&pair.b, |w| {
        w.policy.authorities = vec![between.authority()]
    });
    stays(&pair.b, |w| {
        if let RemoteAuth::Pubkey { certificates, .. } = &mut w.own().auth.remote {
            certificates.push(own.der.clone());
        }
    });
    ends(&pair.b, refused(CertificateError::Scheme), |w| {
        if let RemoteAuth::Pubkey { constraint, .. } = &mut w.own().auth.remote {
            *constraint = "rsa".parse().unwrap();
        }
    });
    let pair = up(certificates::raw_pair());
    for end in [&pair.a, &pair.b] {
        ends(end, refused(CertificateError::NotNamedKey), |w| {
            w.own().auth.remote = named_keys(&[&other]);
        });
    }
}

#[test]
fn groups_and_names_choose_the_connection_again() {
    for method in [Mschapv2, Tls] {
        let gateway = up(eap::pair(method)).b;
        stays(&gateway, |w| w.eap().groups = vec!["staff".into()]);
        stays(&gateway, |w| w.carol().groups.clear());
        ends(&gateway, Withdrawal::NotAdmitted, |w| {
            w.eap().groups = vec!["admins".into()];
        });
        ends(&gateway, Withdrawal::NotAdmitted, |w| {
            w.eap().groups = std::mem::take(&mut w.carol().groups);
        });
        ends(&gateway, Withdrawal::NotAdmitted, |w| {
            w.eap().id = somebody_else();
        });
        let confine = |w: &mut World| eap_of(w.earlier()).groups = vec!["contractors".into()];
        stays(&gateway, confine);
        ends(&gateway, to_earlier(), |w| {
            confine(w);
            w.carol().groups.push("contractors".into());
        });
        ends(&gateway, Withdrawal::Method, |w| {
            w.eap().server = EapServer::Radius("r".into());
        });
    }
}

#[test]
fn a_user_who_is_gone_or_has_a_new_password_loses_access() {
    let disabled = User {
        disabled: true,
        ..User::default()
    };
    for pair in [Mschapv2, Tls]
        .map(eap::pair)
        .into_iter()
        .chain([eap::second_round(Tls)])
    {
        let gateway = up(pair).b;
        ends(&gateway, Withdrawal::User, |w| w.users.clear());
        ends(&gateway, Withdrawal::User, |w| w.carol().disabled = true);
    }
    ends(&up(eap::pair(Mschapv2)).b, Withdrawal::User, |w| {
        w.carol().nt_hash = None;
    });
    let new_password = |w: &mut World| w.carol().nt_hash = Some(Secret::new(vec![1; 16]));
    let mut pair = up(eap::pair(Mschapv2));
    pair.command(true, SaCommand::RekeyIke);
    pair.settle();
    ends(&pair.b, Withdrawal::Password, new_password);
    stays(&pair.b, |w| w.carol().groups.push("more".into()));
    stays(&up(eap::pair(Tls)).b, new_password);
    // An earlier release has established the SA.
    stays(&pair.b, |w| {
        w.record = w.record.in_second_format().unwrap();
        new_password(w);
    });
    // Her certificate has a second name.
    let mut pair = eap::pair(Tls);
    pair.b.tickets.users.clear();
    ends(&up(pair).b, Withdrawal::User, |w| {
        w.users.insert("a.test".into(), disabled);
    });
}

#[test]
fn only_the_child_sas_that_exceed_the_policy_end() {
    let pair = up(Pair::new());
    for end in [&pair.a, &pair.b] {
        let child = Some(end.children()[0].spi_in);
        let only = |reason| [Loss { child, reason }];
        let lost = losses(end, |w| w.own().children[0].name.push('2'));
        assert_eq!(lost, only(Withdrawal::NoChild("net".into())));
        let fewer = || {
            vec![
                "10.1.1.0/24".parse().unwrap(),
                "10.2.1.0/24".parse().unwrap(),
            ]
        };
        let lost = losses(end, |w| w.own().children[0].local_ts = fewer());
        assert_eq!(lost, only(Withdrawal::Selectors("net".into())));
        let lost = losses(end, |w| w.own().children[0].remote_ts = fewer());
        assert_eq!(lost, only(Withdrawal::Selectors("net".into())));
    }
}

#[test]
fn a_virtual_address_must_still_be_for_its_peer() {
    let gateway = up(eap::pair(Mschapv2)).b;
    let ip = |text: &str| text.parse::<std::net::IpAddr>().unwrap();
    let address = ip("10.9.0.5");
    let lease = |w: &mut World| {
        w.policy.pools = vec![
            Pool::new("all", ip("10.9.0.1"), ip("10.9.0.9")),
            Pool::new("guests", ip("10.8.0.1"), ip("10.8.0.9")),
        ];
        w.policy.pools[1].groups = vec!["guests".into()];
        w.own().pools = vec!["all".into(), "guests".into()];
        w.record.phase.established_mut().unwrap().peer_vips = vec![address];
    };
    stays(&gateway, lease);
    let changes: [fn(&mut World); 4] = [
        |w| w.own().pools.clear(),
        |w| w.policy.pools[0].last = w.policy.pools[0].first,
        |w| w.carol().groups.push("guests".into()),
        |w| {
            let owner = "else.test".parse().unwrap();
            w.policy.pools[0].fixed = [("10.9.0.5".parse().unwrap(), owner)].into();
        },
    ];
    for change in changes {
        ends(&gateway, Withdrawal::VirtualAddress(address), |w| {
            lease(w);
            change(w);
        });
    }
    stays(&gateway, |w| {
        lease(w);
        w.policy.pools.clear();
        w.carol().addresses = vec![address];
    });
}

#[test]
fn a_client_that_asks_for_any_address_keeps_the_network_that_it_was_given() {
    let client = up(Pair::new()).a;
    let dynamic = |w: &mut World| w.own().children[0].local_ts = vec!["dynamic".parse().unwrap()];
    assert_eq!(losses(&client, dynamic).len(), 1);
    stays(&client, |w| {
        dynamic(w);
        w.own().vips = vec!["0.0.0.0".parse().unwrap()];
    });
}
