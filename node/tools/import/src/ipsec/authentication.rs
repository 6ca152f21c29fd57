//! Authentication of the ends of a `conn`, as rounds.

use super::{
    connection::{Conn, Context},
    rename,
};
use crate::{
    NoteKind::{Changed, LeftOut},
    store::{CertificateFile, CredentialStore},
    translate::identity,
    tree::{Section, Setting},
};
use evergate_ike::identity::{IdPattern, Identity};
use std::net::IpAddr;

pub(super) fn reword(conn: &mut Conn, context: &Context<'_>) {
    let authby = conn.common.take("authby");
    let store = context.store;
    let build = if conn.is_libreswan {
        libreswan
    } else {
        strongswan
    };
    let mut locals = build(&mut conn.local, "local", authby.as_ref(), store);
    let mut remotes = build(&mut conn.remote, "remote", authby.as_ref(), store);
    let logs_in = |round: &&mut Section| round.value("auth").is_some_and(|a| a.starts_with("eap"));
    // These describe the client, which is our end if that logs in.
    if let Some(round) = locals.iter_mut().chain(&mut remotes).find(logs_in) {
        let keys = [("eap_identity", "eap_id"), ("aaa_identity", "aaa_id")];
        rename(&mut conn.common, round, &keys);
    }
    let own_ca = conn.local.take("ca").map(|ca| ca.value);
    let own_ca = own_ca.filter(|ca| !ca.starts_with('%')).or_else(|| {
        let own = certificate(locals.first()?, store)?;
        Some(Identity::Dn(own.certificates.first()?.issuer.clone()).to_string())
    });
    for round in &mut remotes {
        if matches!(
            round.value("auth"),
            Some("psk" | "secret" | "eap-mschapv2" | "eap-radius")
        ) {
            continue;
        }
        let revocation = context.defaults.get("revocation").cloned();
        round.settings.extend(revocation);
        if conn.is_libreswan {
            let why = "CAs and revocation lists are read from ipsec.d, not from the NSS database";
            round.remark(Changed, why);
            if round.get("certs").is_none() {
                round.imply("ca_id", "%same");
            }
        }
        match round.take("ca_id") {
            Some(ca) if ca.value == "%same" => {
                let own = own_ca.as_ref().map(|own| ca.reworded("ca_id", own));
                round.settings.extend(own);
            }
            ca => round.settings.extend(ca.filter(|ca| ca.value != "%any")),
        }
    }
    conn.connection.sections.extend(locals);
    conn.connection.sections.extend(remotes);
    certificate_payloads(conn);
    if conn.is_libreswan {
        ppk(conn);
    }
}

fn certificate_payloads(conn: &mut Conn) {
    let keys = [("sendcert", "send_cert")];
    rename(&mut conn.local, &mut conn.connection, &keys);
    // strongSwan does not ask a peer for what it never sends.
    if let Some(setting) = conn.remote.take("sendcert")
        && setting.value == "never"
        && !conn.is_libreswan
    {
        conn.connection.set(setting.reworded("send_certreq", "no"));
    }
}

fn ppk(conn: &mut Conn) {
    let ids = conn.common.take("ppk-ids");
    let Some(wanted) = conn.common.take("ppk") else {
        return;
    };
    if wanted.value == "insist" {
        conn.connection.imply("ppk_required", "yes");
    }
    let why = match ids.as_ref().and_then(|ids| ids.items().next()) {
        Some(id) => {
            conn.connection.imply("ppk_id", id);
            "we initiate with the first of ppk-ids, and accept any key of [ppks]"
        }
        None => "set ppk_id to use a key when we initiate; any key of [ppks] is accepted",
    };
    conn.common.note(&wanted, Changed, why);
}

/// The first certificate file of a round.
fn certificate(round: &Section, store: &CredentialStore<'_>) -> Option<CertificateFile> {
    let name = round.get("certs")?.items().next()?;
    Some(CertificateFile::read(store.path("x509", name)))
}

fn subject(file: &CertificateFile) -> Option<String> {
    Some(Identity::Dn(file.certificates.first()?.subject.clone()).to_string())
}

/// The identity of an end that has none: its address or name.
fn host_as_id(end: &mut Section, side: &str) -> Option<Setting> {
    let host = end.get("host")?.clone();
    if host.value.contains([',', '/']) || is_range(&host.value) {
        if side == "remote" {
            end.note(&host, Changed, "without an id, any identity is accepted");
        }
        return None;
    }
    let name = host.value.trim_start_matches('%');
    let is_magic = matches!(name, "any" | "any4" | "any6" | "defaultroute");
    (!is_magic).then(|| host.reworded("id", name))
}

fn is_range(text: &str) -> bool {
    let first = text.split_once('-').map(|(first, _)| first.trim());
    first.is_some_and(|first| first.parse::<IpAddr>().is_ok())
}

fn strongswan(
    end: &mut Section,
    side: &str,
    authby: Option<&Setting>,
    store: &CredentialStore<'_>,
) -> Vec<Section> {
    if let Some(authby) = authby.filter(|_| end.get("auth").is_none()) {
        end.set(authby.reworded("auth", &authby.value));
    }
    end.imply("auth", "pubkey");
    if end.get("id").is_none() {
        let id = host_as_id(end, side);
        end.settings.extend(id);
    }
    if let Some(id) = end
        .get("id")
        .filter(|_| side == "local" && end.get("auth2").is_some())
    {
        let id = id.value.clone();
        end.imply("id2", &id);
    }
    let mut rounds = Vec::new();
    for suffix in ["", "2"] {
        if end.get(&format!("auth{suffix}")).is_none() {
            continue;
        }
        let mut round = Section::new(&format!("{side}{suffix}"), &end.origin);
        for (old, new) in [("auth", "auth"), ("id", "id"), ("cert", "certs")] {
            rename(end, &mut round, &[(&format!("{old}{suffix}"), new)]);
        }
        if side == "remote" {
            for (old, new) in [("ca", "ca_id"), ("groups", "groups")] {
                rename(end, &mut round, &[(&format!("{old}{suffix}"), new)]);
            }
            rename(end, &mut round, &[("certpolicy", "cert_policy")]);
        }
        let keys = [("rsasigkey", "pubkeys"), ("sigkey", "pubkeys")];
        rename(end, &mut round, &keys);
        confirm_id(&mut round, store);
        rounds.push(round);
    }
    rounds
}

/// strongSwan replaces an identity that the round's certificate does not confirm by its subject.
fn confirm_id(round: &mut Section, store: &CredentialStore<'_>) {
    // A percent sign only keeps the identity out of the request.
    let id = round.take("id").map(|id| match id.value.strip_prefix('%') {
        Some(rest) if !rest.starts_with("any") => id.reworded("id", rest),
        _ => id,
    });
    let pattern = id.as_ref().and_then(|id| identity::pattern(&id.value));
    let pattern = pattern.filter(|pattern| *pattern != IdPattern::Any);
    let file = certificate(round, store);
    let unconfirmed = file.filter(|file| !pattern.is_some_and(|id| file.confirms(&id)));
    match unconfirmed.as_ref().and_then(subject) {
        // Our own subject is the default.
        Some(_) if round.name.starts_with("local") => {}
        Some(subject) => round.imply("id", &subject),
        None => round.settings.extend(id),
    }
}

fn libreswan(
    end: &mut Section,
    side: &str,
    authby: Option<&Setting>,
    store: &CredentialStore<'_>,
) -> Vec<Section> {
    let mut round = Section::new(side, &end.origin);
    if let Some(setting) = end.take("auth").as_ref().or(authby) {
        round.set(setting.reworded("auth", libreswan_method(&setting.value)));
    }
    let signs = round.value("auth") != Some("psk");
    let is_named = side == "remote" && end.value("id").is_some_and(|id| id.starts_with('@'));
    for key in ["rsasigkey", "ecdsakey", "pubkey", "ckaid"] {
        let key = end.take(key).filter(|key| signs && key.value != "%cert");
        if let Some(key) = key
            .as_ref()
            .filter(|key| is_named && key.value == "%dnsondemand")
        {
            round.set(key.reworded("ipseckey", "yes"));
        } else if let Some(key) = key {
            let why = "raw keys and key IDs are not converted: export the keys, and set pubkeys";
            round.note(&key, LeftOut, why);
        }
    }
    if let Some(nickname) = end.take("cert").filter(|_| signs) {
        let name = format!("{}.pem", nickname.value.trim_end_matches(".pem"));
        let path = store.path("x509", &name);
        if !path.exists() {
            let why = format!("export it from the NSS database to {}", path.display());
            round.note(&nickname, LeftOut, &why);
        }
        round.set(nickname.reworded("certs", name));
    }
    if side == "remote" {
        rename(end, &mut round, &[("ca", "ca_id")]);
    }
    let is_magic = end.value("host").is_some_and(|host| host.starts_with('%'));
    match end.take("id") {
        Some(id) if id.value == "%fromcert" => {
            let file = certificate(&round, store).filter(|_| side == "remote");
            let subject = file.as_ref().and_then(subject);
            round.settings.extend(subject.map(|s| id.reworded("id", s)));
        }
        None if is_magic => {}
        id => {
            if let Some(id) = id.or_else(|| host_as_id(end, side)) {
                let ours = libreswan_id(&id, &mut round);
                round.set(ours);
            }
        }
    }
    vec![round]
}

/// Libreswan's methods of authentication in our words; others stay, and are reported later.
fn libreswan_method(methods: &str) -> String {
    let one = |method: &str| match method.trim() {
        "secret" => Some("psk".to_owned()),
        "rsasig" | "rsa" | "rsa-sha1" => Some("rsa".to_owned()),
        "rsa-sha2" => Some("rsa/pss".to_owned()),
        "ecdsa" | "ecdsa-sha2" => Some("ecdsa".to_owned()),
        other => match other.split_once("-sha2_")? {
            ("rsa", bits) => Some(format!("ike:rsa/pss-sha{bits}")),
            ("ecdsa", bits) => Some(format!("ike:ecdsa-sha{bits}")),
            _ => None,
        },
    };
    let all: Option<Vec<String>> = methods.split(',').map(one).collect();
    match all.as_deref() {
        Some([only]) => only.clone(),
        // This pair is the default.
        Some([a, b]) if [a, b] == ["rsa", "ecdsa"] || [a, b] == ["ecdsa", "rsa"] => "pubkey".into(),
        _ => methods.to_owned(),
    }
}

/// An identity of Libreswan in strongSwan's notation.
pub(super) fn libreswan_id(id: &Setting, section: &mut Section) -> Setting {
    let text = id.value.as_str();
    if let Some(key_id) = text.strip_prefix("@[") {
        return id.reworded(&id.key, format!("keyid:{}", key_id.trim_end_matches(']')));
    }
    if let Some(der) = text.strip_prefix("@~") {
        return id.reworded(&id.key, format!("asn1dn:#{der}"));
    }
    if let Some(hex) = text.strip_prefix("@#0x") {
        return id.reworded(&id.key, format!("@#{hex}"));
    }
    if text.contains('=') {
        let name = text.trim_start_matches('@').replace(",,", "\\,");
        return id.reworded(&id.key, name);
    }
    if !text.contains(['@', '%']) && text.parse::<IpAddr>().is_err() {
        let why = "the identity is this name, not the address that it resolves to";
        section.note(id, Changed, why);
    }
    id.clone()
}
