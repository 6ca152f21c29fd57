//! Finds certificates that have expired, will expire soon, or lack the configured identity.

use super::Concern;
use crate::Severity;
use evergate_ike::{
    certificate::Certificate,
    identity::Identity,
    policy::{
        Authority, CONSOLE_CERTIFICATE, Connection, PORTAL_CERTIFICATE, Policy, PublicCredential,
        RemoteAuth,
    },
};
use evergate_model::UnixMillis;
use std::net::Ipv4Addr;

const DAY_MS: u64 = 86_400_000;

/// Days of warning before expiry, to allow time for a replacement.
const SOON_DAYS: u64 = 30;

/// Days before expiry at which an alert is raised.
const ALERT_DAYS: u64 = 14;

/// The time at which the replacement of a certificate with this validity period is overdue. Clients
/// of ACME renew when a third of the lifetime is left, or half of a short one; this is at a sixth.
pub fn renewal_overdue((begins, ends): (UnixMillis, UnixMillis)) -> UnixMillis {
    let lifetime = ends.0.saturating_sub(begins.0);
    UnixMillis(ends.0 - (lifetime / 6).min(ALERT_DAYS * DAY_MS))
}

pub(super) fn review(policy: &Policy, now: UnixMillis) -> Vec<Concern> {
    let mut all = Vec::new();
    for authority in &policy.authorities {
        let name = &authority.name;
        if let Some((severity, when)) = age_of(authority, now) {
            let text = format!(
                "the certificate of authority {name:?} {when}: certificates from this CA are refused while it is invalid"
            );
            all.push(Concern::new(severity, "authority", name, text));
        }
    }
    for connection in &policy.connections {
        let found = of_connection(connection, now).into_iter();
        for (severity, text) in found.chain(of_acme(policy, connection)) {
            all.push(Concern::new(severity, "connection", &connection.name, text));
        }
    }
    for name in [CONSOLE_CERTIFICATE, PORTAL_CERTIFICATE] {
        all.extend(of_web_server(policy, name));
    }
    all
}

/// Finds an ACME certificate for the console or the portal that the members will not hand out.
fn of_web_server(policy: &Policy, name: &str) -> Option<Concern> {
    let wanted = policy.acme_certificate(name)?;
    let reason = policy.web_conflict(name, &wanted.names)?;
    let text = format!(
        "the {name} does not get ACME certificate {name:?}, with which it could pose as another \
         server: {reason}; give the {name} a certificate and a host name of its own"
    );
    Some(Concern::new(Severity::Warning, "certificate", name, text))
}

/// Severity and description of a problem with a certificate's validity period; none if it stays
/// valid for long enough, or for a quarter of its lifetime.
pub fn age(
    (begins, ends): (UnixMillis, UnixMillis),
    now: UnixMillis,
) -> Option<(Severity, String)> {
    let days = |from: UnixMillis, to: UnixMillis| to.0.saturating_sub(from.0) / DAY_MS;
    if ends <= now {
        return Some((
            Severity::Error,
            format!("expired {} days ago", days(ends, now)),
        ));
    }
    if now < begins {
        let text = format!(
            "becomes valid in {} days, or the clock is wrong",
            days(now, begins)
        );
        return Some((Severity::Error, text));
    }
    let left = ends.0 - now.0;
    let lifetime = ends.0 - begins.0;
    let when = match days(now, ends) {
        0 | 1 => format!("expires in {} hours", left / (DAY_MS / 24)),
        days => format!("expires in {days} days"),
    };
    (left < (lifetime / 4).min(SOON_DAYS * DAY_MS)).then_some((Severity::Warning, when))
}

fn age_of(authority: &Authority, now: UnixMillis) -> Option<(Severity, String)> {
    age((authority.not_before, authority.not_after), now)
}

fn of_connection(connection: &Connection, now: UnixMillis) -> Vec<(Severity, String)> {
    let name = &connection.name;
    let mut all = Vec::new();
    let (ours, _) = connection.rounds();
    for round in 0..ours {
        let credentials = connection.local_auth(round).credentials();
        let id = match round.checked_sub(1) {
            Some(at) => &connection.auth.more_local[at].id,
            None => &connection.local_id,
        };
        for credential in credentials {
            if let PublicCredential::Chain(chain) = &credential.shown {
                all.extend(
                    of_ours(chain, id.as_ref(), now)
                        .map(|(severity, what)| (severity, format!("connection {name:?}: {what}"))),
                );
            }
        }
    }
    for wanted in connection.remote_auths() {
        let RemoteAuth::Pubkey {
            authorities,
            certificates,
            ..
        } = wanted.certificates()
        else {
            continue;
        };
        let issuers = authorities.iter().filter_map(|a| age_of(a, now));
        all.extend(issuers.map(|(severity, when)| {
            let text = format!(
                "a certificate among the cacerts of connection {name:?} {when}: certificates from this CA are refused while it is invalid"
            );
            (severity, text)
        }));
        let pinned = certificates
            .iter()
            .filter_map(|der| Certificate::parse(der).ok());
        let ages = pinned.filter_map(|c| age((c.not_before, c.not_after), now));
        all.extend(ages.map(|(severity, when)| {
            let text = format!(
                "a certificate of the peer of connection {name:?} {when}: the certificate is \
                 refused while it is invalid"
            );
            (severity, text)
        }));
    }
    all
}

/// Finds an ACME certificate that does not suit a connection, which only a document without the
/// connection can cause.
fn of_acme(policy: &Policy, connection: &Connection) -> Option<(Severity, String)> {
    let mut rounds = 0..connection.rounds().0;
    let (name, id) = rounds.find_map(|round| {
        let name = connection.local_auth(round).acme()?;
        let id = connection.own_identity(round, Ipv4Addr::UNSPECIFIED.into());
        let wanted = policy.acme_certificate(name);
        let is_named = wanted.is_some_and(|wanted| wanted.names.contains(&id));
        (!is_named).then_some((name, id))
    })?;
    let text = format!(
        "connection {:?}: there is no ACME certificate {name:?} for {id}: peers refuse us",
        connection.name
    );
    Some((Severity::Error, text))
}

/// Reasons why peers would reject one of our chains.
fn of_ours(
    chain: &[Vec<u8>],
    id: Option<&Identity>,
    now: UnixMillis,
) -> impl Iterator<Item = (Severity, String)> {
    let parsed: Vec<Certificate> = chain
        .iter()
        .filter_map(|der| Certificate::parse(der).ok())
        .collect();
    let misses = parsed.first().zip(id).filter(|(own, id)| !own.confirms(id));
    let misses = misses.map(|(_, id)| {
        let text =
            format!("our certificate does not name {id}, which is local.id: peers refuse us");
        (Severity::Error, text)
    });
    let is_nameless = id.is_none() && parsed.first().is_some_and(|own| own.subject_id().is_none());
    let nameless = is_nameless.then(|| {
        let text = "our certificate has no subject and there is no local.id: peers that do not ask for one of its names refuse us";
        (Severity::Warning, text.to_owned())
    });
    let ages = parsed.into_iter().enumerate().filter_map(move |(at, c)| {
        let whose = match at {
            0 => "our certificate",
            _ => "an intermediate certificate in our chain",
        };
        let (severity, when) = age((c.not_before, c.not_after), now)?;
        Some((
            severity,
            format!("{whose} {when}: peers refuse us while it is invalid"),
        ))
    });
    misses.into_iter().chain(nameless).chain(ages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd,
    };
    use std::fs;

    /// Findings for a connection with a local and a CA certificate, on a given day in 2030.
    fn said(local: &str, ends: (i32, u8), day: u8) -> Vec<(String, String)> {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| fs::write(dir.path().join(name), text).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut root = CertificateParams::default();
        root.distinguished_name.push(DnType::CommonName, "root");
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        root.not_before = date_time_ymd(2029, 1, 1);
        root.not_after = date_time_ymd(2040, 1, 1);
        write("root.pem", root.self_signed(&key).unwrap().pem());
        let issuer = Issuer::from_params(&root, &key);
        let mut own = CertificateParams::new(vec!["gw.test".to_owned()]).unwrap();
        own.not_before = date_time_ymd(2030, 1, 10);
        own.not_after = date_time_ymd(ends.0, 1, ends.1);
        let own_key = KeyPair::generate().unwrap();
        write("gw.pem", own.signed_by(&own_key, &issuer).unwrap().pem());
        write("gw.key", own_key.serialize_pem());
        let text = format!(
            "[connections.c]\nlocal = {{ auth = 'pubkey', certs = ['gw.pem'], id = '{local}' }}\nremote = {{ auth = 'pubkey', id = 'peer.test' }}\n\
             [connections.c.children.x]\n[secrets.gw]\nfile = 'gw.key'\n[authorities.root]\ncacert = 'root.pem'\n"
        );
        let policy = parse(&text, dir.path()).unwrap().policy;
        let first = u64::try_from(date_time_ymd(2030, 1, 1).unix_timestamp()).unwrap() * 1000;
        let now = UnixMillis(first + (u64::from(day) - 1) * DAY_MS);
        let all = super::super::policy(&policy, now).into_iter();
        all.map(|c| {
            (
                format!("{:?} {}.{}", c.severity, c.table.0, c.table.1),
                c.text,
            )
        })
        .collect()
    }

    #[track_caller]
    fn only(all: &[(String, String)], place: &str, part: &str) {
        assert!(
            all.len() == 1 && all[0].0 == place && all[0].1.contains(part),
            "{all:?}"
        );
    }

    #[test]
    fn certificates_that_peers_will_refuse_are_found() {
        let this = "Error connection.c";
        assert_eq!(said("gw.test", (2031, 1), 11), []);
        assert_eq!(said("gw.test", (2030, 16), 13), [], "six days are usual");
        only(
            &said("gw.test", (2030, 30), 26),
            "Warning connection.c",
            "our certificate expires in 4 days",
        );
        only(
            &said("gw.test", (2030, 20), 23),
            this,
            "our certificate expired 3 days ago",
        );
        only(
            &said("gw.test", (2031, 1), 7),
            this,
            "becomes valid in 3 days, or the clock is wrong",
        );
        only(
            &said("vpn.test", (2031, 1), 11),
            this,
            "does not name vpn.test",
        );
    }

    #[test]
    fn the_portal_gets_no_certificate_of_the_console() {
        let is_withheld = |host: &str, name: &str| {
            let text = format!(
                "acme.console = {{ names = ['console.example'], accept_terms = true }}\n\
                 acme.portal = {{ names = ['{host}'], accept_terms = true }}\n"
            );
            let policy = parse(&text, std::path::Path::new(".")).unwrap().policy;
            of_web_server(&policy, name).is_some()
        };
        assert!(is_withheld("console.example", PORTAL_CERTIFICATE));
        assert!(!is_withheld("console.example", CONSOLE_CERTIFICATE));
        assert!(!is_withheld("portal.example", PORTAL_CERTIFICATE));
    }

    #[test]
    fn the_console_gets_no_certificate_of_the_gateway() {
        let said = |local: &str| {
            let text = format!(
                "acme.console = {{ names = ['console.example'], accept_terms = true }}\n\
                 acme.gw = {{ names = ['vpn.example'], accept_terms = true }}\n\
                 acme.both = {{ names = ['vpn.example', 'console.example'], \
                 accept_terms = true }}\n\
                 [connections.c]\nlocal = {{ {local} }}\n\
                 remote = {{ auth = 'psk', id = 'peer.test' }}\n[connections.c.children.x]\n\
                 [secrets.s]\nsecret = 'a long and random key for this test'\n"
            );
            let policy = parse(&text, std::path::Path::new(".")).unwrap().policy;
            of_web_server(&policy, CONSOLE_CERTIFICATE).map(|concern| concern.text)
        };
        assert_eq!(
            said("auth = 'pubkey', acme = 'gw', id = 'vpn.example'"),
            None
        );
        for (local, part) in [
            (
                "auth = 'pubkey', acme = 'console', id = 'console.example'",
                "uses it",
            ),
            (
                "auth = 'pubkey', acme = 'both', id = 'vpn.example'",
                "a name of ours",
            ),
            ("auth = 'psk', id = 'Console.example'", "a name of ours"),
        ] {
            assert!(said(local).unwrap().contains(part), "{local}");
        }
    }

    #[test]
    fn authorities_that_end_are_found() {
        let at = |year: i32, day: u8| {
            let at = date_time_ymd(year, 1, day).unix_timestamp();
            UnixMillis(u64::try_from(at).unwrap() * 1000)
        };
        let lasts = (at(2030, 1), at(2031, 1));
        assert_eq!(age(lasts, at(2030, 5)), None);
        assert_eq!(
            age(lasts, at(2031, 1)),
            Some((Severity::Error, "expired 0 days ago".to_owned()))
        );
    }
}
