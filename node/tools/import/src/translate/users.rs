//! The passwords of users.

use super::{credentials::secret, identity};
use crate::{
    NoteKind::{Changed, LeftOut},
    document::{Names, SecretFile, Table},
    store::{CertificateFile, CredentialStore},
    tree::{Section, Setting},
};
use evergate_config::NT_HASH_PREFIX;
use evergate_files::secret_line;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::user_name,
};
use evergate_model::Secret;
use std::{collections::BTreeMap, net::IpAddr};

/// The password of each user.
pub(super) type Passwords = BTreeMap<String, SecretFile>;

/// Takes the EAP secrets out of a source, and makes a user of each owner that is no gateway.
pub(super) fn translate(
    root: &mut Section,
    store: &CredentialStore<'_>,
    addresses: &[IpAddr],
) -> (Vec<Table>, Passwords) {
    let mut gateways: Vec<Identity> = addresses.iter().copied().map(Identity::Address).collect();
    for connection in root.group_mut("connections") {
        gateways.extend(gateways_of(connection, store));
    }
    let group = root.sections.iter_mut().find(|s| s.name == "secrets");
    let sections =
        group.map(|group| ["eap", "xauth", "ntlm"].map(|kind| group.take_sections(kind)));
    let mut tables = Vec::new();
    let mut passwords = Passwords::new();
    let mut files = Names::default();
    for mut section in sections.into_iter().flatten().flatten() {
        let names = owners(&mut section, &gateways, &passwords);
        let Some(file) = password(&mut section, &names, &mut files) else {
            root.notes.append(&mut section.notes);
            continue;
        };
        for name in names {
            let mut table = Table::new("users", &name, &section.origin);
            table.password(file.clone());
            passwords.insert(name, file.clone());
            tables.push(table);
        }
        root.notes.extend(section.finish(&[]));
    }
    (tables, passwords)
}

/// The user of an identity that is not a pattern. As at a login, a Windows domain does not count.
pub(super) fn name(id: &str) -> Option<String> {
    let is_pattern = id.starts_with('%') || id.contains('*');
    let id = identity::without_type(id);
    user_name(id.split_once('\\').map_or(id, |(_, user)| user)).filter(|_| !is_pattern)
}

/// The identities of the end that users log in to: ours, unless we are the user.
fn gateways_of(connection: &Section, store: &CredentialStore<'_>) -> Vec<Identity> {
    let rounds = |side| {
        connection
            .sections
            .iter()
            .filter(move |s| s.name.starts_with(side))
    };
    let logs_in = |round: &Section| round.value("auth").is_some_and(|a| a.starts_with("eap"));
    let is_client = rounds("local").any(logs_in) && !rounds("remote").any(logs_in);
    let side = if is_client { "remote" } else { "local" };
    let addresses = connection.get(&format!("{side}_addrs"));
    let ids = rounds(side).filter_map(|round| round.value("id"));
    let ids = ids.chain(addresses.into_iter().flat_map(Setting::items));
    let mut all: Vec<Identity> = ids.filter_map(exact).collect();
    for round in rounds(side) {
        let files = round.sections.iter().filter_map(|cert| cert.get("file"));
        for name in files.chain(round.get("certs")).flat_map(Setting::items) {
            let file = CertificateFile::read(store.path("x509", name));
            if let Some(certificate) = file.certificates.into_iter().next() {
                all.push(Identity::Dn(certificate.subject));
                all.extend(certificate.names);
            }
        }
    }
    all
}

fn exact(id: &str) -> Option<Identity> {
    match identity::pattern(id)? {
        IdPattern::Exact(identity) => Some(identity),
        _ => None,
    }
}

/// Consumes the identities of a secret, and returns its users that have no password yet.
fn owners(section: &mut Section, gateways: &[Identity], known: &Passwords) -> Vec<String> {
    let ids = section.settings.extract_if(.., |s| s.key.starts_with("id"));
    let ids: Vec<Setting> = ids.collect();
    // Without a secret, an identity may hold the rest of the line with it.
    if ids.is_empty() || section.value("secret").is_none() {
        section.remark(
            Changed,
            "not used: it needs a user and a secret, each on a line of its own",
        );
        return Vec::new();
    }
    let mut names = Vec::new();
    for id in ids {
        let is_gateway =
            exact(&id.value).is_some_and(|id| gateways.iter().any(|g| g.is_equivalent(&id)));
        let why = match name(&id.value) {
            _ if is_gateway => {
                "the gateway is no user: only the other owners log in with this password"
            }
            None => "this is not the name of one user: only named users get this password",
            Some(name) if names.contains(&name) => continue,
            Some(name) if known.contains_key(&name) => "only the user's first password is valid",
            Some(name) => {
                names.push(name);
                if !id.value.contains('\\') {
                    continue;
                }
                "the user logs in with any domain, or without one"
            }
        };
        section.note(&id, Changed, why);
    }
    names
}

fn password(section: &mut Section, owners: &[String], files: &mut Names) -> Option<SecretFile> {
    let mut file = secret(section, &files.like(owners.first()?), "password")?;
    let bytes = file.secret.expose();
    let contents = match section.name.starts_with("ntlm") {
        true if bytes.len() == 16 => {
            Ok(NT_HASH_PREFIX.to_owned() + &base16ct::lower::encode_string(bytes))
        }
        true => Err("an NT hash must have 32 hexadecimal digits"),
        false => password_file(bytes).ok_or("a password must be one line of text"),
    };
    let contents = contents.map_err(|why| section.remark(LeftOut, why)).ok()?;
    file.secret = Secret::new(contents.into_bytes());
    Some(file)
}

/// The contents of a file that is read back as exactly this password.
fn password_file(password: &[u8]) -> Option<String> {
    let text = str::from_utf8(password).ok()?;
    let is_same = |file: &String| secret_line(file.as_bytes()).is_ok_and(|line| *line.text == text);
    [text.to_owned(), format!("\"{text}\"")]
        .into_iter()
        .find(is_same)
}
