//! The authentication rounds of a connection.

use super::{Same, copy, copy_listed, eap, finish, identity, radius, users};
use crate::{
    NoteKind::{Changed, LeftOut},
    document::Table,
    keywords::Place,
    store::{self, CertificateFile, CredentialStore},
    tree::Section,
};
use evergate_ike::{
    identity::{IdPattern, Identity},
    signature::Constraint,
};
use std::path::PathBuf;

/// The credentials that rounds can refer to.
pub(super) struct Context<'a> {
    pub(super) store: &'a CredentialStore<'a>,
    pub(super) authorities: &'a [CertificateFile],
    pub(super) passwords: &'a users::Passwords,
    /// The PKCS #12 files.
    pub(super) bundles: &'a [CertificateFile],
    pub(super) radius: Option<&'a radius::Group>,
}

/// The identities in a connection.
pub(super) struct Identities {
    pub(super) ours: Vec<Identity>,
    /// The identity of the peer's first round, which selects the connection.
    pub(super) peer: IdPattern,
}

/// Appends the rounds of both sides to a connection's table.
pub(super) fn translate(
    connection: &mut Section,
    table: &mut Table,
    context: &Context<'_>,
) -> Identities {
    let mut ours = Vec::new();
    let mut peer = None;
    for side in ["local", "remote"] {
        let rounds = rounds(connection, side);
        let several = rounds.len() > 1;
        for mut round in rounds {
            table.begin(side, several);
            let logs_in = round
                .value("auth")
                .is_some_and(|a| eap::is_supported(a) || a == radius::PLUGIN);
            let signs = method(&mut round, table, side, context);
            if signs {
                default_to_key_id(&mut round, context.store);
            }
            let id = id(&mut round, table);
            match (side, logs_in) {
                ("local", true) => eap::own(&mut round, table, &id, context.passwords),
                (_, true) => eap::accepted(&mut round, table),
                (_, false) => {}
            }
            match (side, signs) {
                ("local", true) => own_credentials(&mut round, table, &id, context),
                (_, true) => trust(&mut round, table, context, logs_in),
                (_, false) => ignore_certificates(&mut round),
            }
            match (side, id) {
                ("local", IdPattern::Exact(id)) => ours.push(id),
                ("local", _) => {}
                (_, id) => peer = peer.or(Some(id)),
            }
            connection.notes.extend(finish(round, Place::Round));
        }
    }
    let peer = peer.unwrap_or(IdPattern::Any);
    Identities { ours, peer }
}

/// The rounds of one side, in order.
fn rounds(connection: &mut Section, side: &str) -> Vec<Section> {
    let mut rounds = connection.take_sections(side);
    if rounds.is_empty() {
        let why = format!("there is no section {side}, so auth = \"pubkey\" is assumed");
        connection.remark(Changed, &why);
        rounds.push(Section::new(side, &connection.origin));
    }
    let number = |mut round: Section| (round.take_as("round", |n| n.parse::<u32>().ok()), round);
    let mut numbered: Vec<_> = rounds.into_iter().map(number).collect();
    numbered.sort_by_key(|(number, _)| number.unwrap_or(0));
    numbered.into_iter().map(|(_, round)| round).collect()
}

/// Writes `auth`, whose default differs from ours. Returns whether it may involve a certificate.
fn method(round: &mut Section, table: &mut Table, side: &str, context: &Context<'_>) -> bool {
    let Some(setting) = round.take("auth") else {
        table.text("auth", "pubkey");
        return true;
    };
    let method = setting.value.strip_prefix("ike:").unwrap_or(&setting.value);
    let method = if method == "secret" { "psk" } else { method };
    table.text("auth", method);
    let signs = method.parse::<Constraint>().is_ok();
    if eap::is_supported(method) {
        if matches!(method, "eap" | "eap-dynamic") {
            round.note(
                &setting,
                Changed,
                "of all methods, only MSCHAPv2 and EAP-TLS remain",
            );
        }
        return method != "eap-mschapv2";
    } else if method == radius::PLUGIN {
        radius::round(round, &setting, table, context.radius);
    } else if method.starts_with("eap") || method.starts_with("xauth") {
        let why = "of EAP only MSCHAPv2 and TLS are supported, and XAuth is not";
        round.note(&setting, LeftOut, why);
    } else if !signs && method != "psk" {
        let why = "this method or constraint is not supported";
        round.note(&setting, LeftOut, why);
    } else if side == "remote" && method == setting.value && method.contains('-') {
        let why = "this constrains the peer's signature, but not those in its certificates";
        round.note(&setting, Changed, why);
    }
    signs
}

/// Without an identity or a certificate, strongSwan names an end after its first raw key.
fn default_to_key_id(round: &mut Section, store: &CredentialStore<'_>) {
    let key = round.get("pubkeys").and_then(|keys| keys.items().next());
    if let Some(key) = key.filter(|_| round.get("certs").is_none()) {
        round.imply("id", &store::key_id(&store.path("pubkey", key)));
    }
}

fn id(round: &mut Section, table: &mut Table) -> IdPattern {
    let Some(setting) = round.take("id") else {
        return IdPattern::Any;
    };
    let pattern = identity::pattern(&setting.value);
    match &pattern {
        Some(IdPattern::Any) => {}
        Some(pattern) => table.text("id", &pattern.to_string()),
        None => {
            table.text("id", &setting.value);
            round.note(&setting, LeftOut, "this form of identity is not supported");
        }
    }
    pattern.unwrap_or(IdPattern::Any)
}

/// Consumes the files of a list such as `certs`, and of sections such as `cert1 { file = … }`.
fn files(
    round: &mut Section,
    list: &str,
    directory: &str,
    store: &CredentialStore<'_>,
) -> Vec<PathBuf> {
    let mut settings = Vec::from_iter(round.take(list));
    for mut section in round.take_sections(list.trim_end_matches('s')) {
        settings.extend(section.take("file"));
        round.notes.extend(finish(section, Place::Certificate));
    }
    let names = settings.iter().flat_map(|setting| setting.items());
    names.map(|name| store.path(directory, name)).collect()
}

fn write_files(table: &mut Table, key: &str, files: &[PathBuf]) {
    table.list(key, files.iter().map(|path| path.to_string_lossy()));
}

fn own_credentials(round: &mut Section, table: &mut Table, id: &IdPattern, context: &Context<'_>) {
    let mut certs = files(round, "certs", "x509", context.store);
    let pubkeys = files(round, "pubkeys", "pubkey", context.store);
    if certs.is_empty() && pubkeys.is_empty() && *id != IdPattern::Any {
        // The daemon finds its certificate by the identity.
        let all = context.store.certificates.iter().chain(context.bundles);
        let found = all.filter(|file| file.confirms(id));
        certs.extend(found.map(|file| file.path.clone()));
    }
    write_files(table, "certs", &certs);
    write_files(table, "pubkeys", &pubkeys);
}

/// Writes whom we accept signatures from. The source demands all of its constraints, whereas one of
/// ours is enough, so only the narrowest is kept.
fn trust(round: &mut Section, table: &mut Table, context: &Context<'_>, logs_in: bool) {
    if round.get("ipseckey").is_some() {
        return copy(round, table, &[("ipseckey", Same::Boolean)]);
    }
    let certs = files(round, "certs", "x509", context.store);
    let pubkeys = files(round, "pubkeys", "pubkey", context.store);
    let mut cacerts = files(round, "cacerts", "x509ca", context.store);
    if let Some(name) = round.take("ca_id") {
        let id = identity::pattern(&name.value);
        let is_named = |file: &&CertificateFile| {
            file.certificates.len() == 1
                && id.as_ref().is_some_and(|id| file.confirms(id))
                && (cacerts.is_empty() || cacerts.contains(&file.path))
        };
        let named = context.authorities.iter().filter(is_named);
        cacerts = named.map(|file| file.path.clone()).collect();
        if cacerts.is_empty() {
            round.note(&name, LeftOut, "no file holds just this CA's certificate");
        }
    }
    if !certs.is_empty() || !pubkeys.is_empty() {
        if !cacerts.is_empty() || !certs.is_empty() && !context.authorities.is_empty() {
            let why = "a pinned certificate or key is checked against no CA and no revocation list";
            round.remark(Changed, why);
        }
        cacerts.clear();
    } else if logs_in && cacerts.is_empty() {
        // The source trusts all its CAs for EAP-TLS too, and we only those that are named.
        let all = context.authorities.iter();
        let usable = all.filter(|file| file.certificates.iter().any(|c| c.is_ca));
        cacerts = usable.map(|file| file.path.clone()).collect();
    }
    write_files(table, "certs", &certs);
    write_files(table, "pubkeys", &pubkeys);
    write_files(table, "cacerts", &cacerts);
    // That is the source's default, and ours would refuse the peers whose CA cannot be asked.
    if certs.is_empty() && pubkeys.is_empty() && round.get("revocation").is_none() {
        table.text("revocation", "relaxed");
    }
    copy_listed(round, table, Place::Round);
}

fn ignore_certificates(round: &mut Section) {
    for key in ["certs", "cacerts", "pubkeys", "ca_id", "revocation"] {
        if let Some(setting) = round.take(key).filter(|s| s.value != "relaxed") {
            round.note(
                &setting,
                Changed,
                "not used, since this round has no signature",
            );
        }
    }
}
