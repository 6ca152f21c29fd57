//! Secrets, private keys and certification authorities.

use super::{finish, identity};
use crate::{
    Format,
    NoteKind::{Changed, LeftOut},
    SourceLocation,
    document::{Names, SecretFile, Table},
    keywords::Place,
    output::SECRETS_DIRECTORY,
    store::{CertificateFile, CredentialStore, KEY_DIRECTORIES},
    tree::{Section, Setting},
    values,
};
use evergate_ike::{
    certificate::{Certificate, Crl},
    identity::{IdPattern, Identity},
};
use std::{
    collections::BTreeSet,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

evergate_catalog::limits! {
    /// Bytes of a CRL that the importer reads. As many as a member fetches by default; a CRL that
    /// is too long for a policy must still find its authority, which is then left out.
    const MAX_CRL: u64 = 64 << 20;
}

/// Translates the secrets, and adds the private keys that are loaded without being named. `ours`
/// are our identities.
pub(super) fn secrets(
    root: &mut Section,
    store: &CredentialStore<'_>,
    ours: &[Identity],
) -> Vec<Table> {
    let mut tables = Vec::new();
    let mut names = Names::default();
    let mut keys = store.keys.clone();
    let mut sections = root.take_group("secrets");
    // Of keys that fit equally well Libreswan uses the first, and we use the last.
    if store.format == Format::Libreswan {
        sections.reverse();
    }
    for mut section in sections {
        let is = |prefix: &str| section.name.starts_with(prefix);
        if is("ike") {
            tables.extend(shared(section, &mut names, ours, store.format));
        } else if is("ppk") {
            tables.push(ppk(section, &mut names));
        } else if let Some(directory) = KEY_DIRECTORIES.into_iter().find(|d| is(d)) {
            let name = names.like(&section.name);
            let mut table = Table::new("secrets", &name, &section.origin);
            if let Some(file) = section.take("file") {
                let path = store.path(directory, &file.value);
                table.text("file", &path.to_string_lossy());
                keys.retain(|key| *key != path);
            }
            table.secret = secret(&mut section, &name, "passphrase");
            table.notes = section.finish(&[]);
            tables.push(table);
        } else {
            let why = match is("token") {
                true => "tokens are not supported",
                false => "this kind of secret is not known",
            };
            section.remark(LeftOut, why);
            root.notes.append(&mut section.notes);
        }
    }
    for key in keys {
        let mut table = Table::new(
            "secrets",
            &names.like(&stem(&key)),
            &SourceLocation::new(&key, 0),
        );
        table.text("file", &key.to_string_lossy());
        tables.push(table);
    }
    tables
}

pub(super) fn secret(section: &mut Section, name: &str, extension: &str) -> Option<SecretFile> {
    let Some(secret) = values::secret(&section.take("secret")?.value) else {
        let why = "the secret is neither UTF-8, nor valid hexadecimal or Base64";
        section.remark(LeftOut, why);
        return None;
    };
    let path = format!("{SECRETS_DIRECTORY}/{name}.{extension}");
    Some(SecretFile { path, secret })
}

fn take_ids(section: &mut Section) -> Vec<Setting> {
    let ids = section.settings.extract_if(.., |s| s.key.starts_with("id"));
    let ids = ids.collect();
    // A value runs to the end of its line, so the missing secret may be part of one of them.
    if section.value("secret").is_none() {
        section.remark(LeftOut, "there is no secret on a line of its own");
        return Vec::new();
    }
    ids
}

/// A pre-shared key. Several `ids` of ours must match both ends, so a list that does not name us
/// becomes one table for each owner.
fn shared(
    mut section: Section,
    names: &mut Names,
    ours: &[Identity],
    format: Format,
) -> Vec<Table> {
    let mut owners = Vec::new();
    for id in take_ids(&mut section) {
        match identity::pattern(&id.value) {
            Some(pattern) => owners.push(pattern),
            None => section.note(&id, LeftOut, "this form of identity is not supported"),
        }
    }
    // Beside other owners, `%any` stands for the other end. Here it would match both.
    let with_anyone = owners.contains(&IdPattern::Any);
    owners.retain(|owner| *owner != IdPattern::Any);
    let names_us = owners.iter().any(|o| ours.iter().any(|id| o.matches(id)));
    let is_libreswan = format == Format::Libreswan;
    if is_libreswan && owners.len() == 1 && !with_anyone && !names_us {
        section.remark(Changed, "a single owner may be the peer as well as us");
    }
    let together = owners.len() < 2 || (!with_anyone && (names_us || is_libreswan));
    let is_address = |owner: &IdPattern| matches!(owner, IdPattern::Exact(Identity::Address(_)));
    if !together && !with_anyone && owners.iter().any(is_address) {
        let why = "each owner is taken for a peer; if one is an address of ours, name it by \
                   --address, or the key fits any peer";
        section.remark(Changed, why);
    }
    let owners: Vec<String> = owners.iter().map(ToString::to_string).collect();
    let groups = match together {
        true => vec![owners.as_slice()],
        false => owners.chunks(1).collect(),
    };
    let mut name = names.like(&section.name);
    let file = secret(&mut section, &name, "psk");
    let origin = section.origin.clone();
    let notes = section.finish(&[]);
    let mut tables = Vec::new();
    for (at, ids) in groups.into_iter().enumerate() {
        if at > 0 {
            name = names.like(&owners[at]);
        }
        let mut table = Table::new("secrets", &name, &origin);
        table.list("ids", ids);
        table.secret.clone_from(&file);
        table.notes.clone_from(&notes);
        tables.push(table);
    }
    tables
}

fn ppk(mut section: Section, names: &mut Names) -> Table {
    let name = names.like(&section.name);
    let mut table = Table::new("ppks", &name, &section.origin);
    let ids = take_ids(&mut section);
    table.list(
        "ids",
        ids.iter().map(|id| identity::without_type(&id.value)),
    );
    table.secret = secret(&mut section, &name, "ppk");
    table.notes = section.finish(&[]);
    table
}

/// Translates the authorities, and adds those that are loaded without being named. Also returns
/// their certificates.
pub(super) fn authorities(
    root: &mut Section,
    store: &CredentialStore<'_>,
    bundles: &[CertificateFile],
) -> (Vec<Table>, Vec<CertificateFile>) {
    let mut all = Vec::new();
    for mut section in root.take_group("authorities") {
        match section.take("cacert").or_else(|| section.take("file")) {
            Some(file) => all.push((store.path("x509ca", &file.value), section)),
            None => {
                section.remark(LeftOut, "the authority has no certificate in a file");
                root.notes.append(&mut section.notes);
            }
        }
    }
    for CertificateFile { path, .. } in &store.authorities {
        if all.iter().all(|(named, _)| named != path) {
            let section = Section::new(&stem(path), &SourceLocation::new(path, 0));
            all.push((path.clone(), section));
        }
    }
    let (paths, mut sections): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    let mut files: Vec<_> = paths.into_iter().map(CertificateFile::read).collect();
    let bundled = bundles.iter().map(CertificateFile::authorities);
    for file in bundled.filter(|file| !file.certificates.is_empty()) {
        sections.push(Section::new(
            &stem(&file.path),
            &SourceLocation::new(&file.path, 0),
        ));
        files.push(file);
    }
    let mut tables = Vec::new();
    let mut names = Names::default();
    let mut crls = store.crls.clone();
    for (file, mut section) in files.iter().zip(sections) {
        let mut table = Table::new("authorities", &names.like(&section.name), &section.origin);
        table.text("cacert", &file.path.to_string_lossy());
        table.list("crl_uris", crl_uris(&mut section, &mut crls));
        table.list(
            "ocsp_uris",
            uris(&mut section, "ocsp_uris", &["http://", "https://"]),
        );
        if lacks_issuer(file, &files) {
            let why = "the issuer of this intermediate CA is not configured, so the CA is a trust \
                 anchor";
            section.remark(Changed, why);
        }
        table.notes = finish(section, Place::Certificate);
        tables.push(table);
    }
    let mut has_list = BTreeSet::new();
    for path in BTreeSet::from_iter(crls) {
        let origin = SourceLocation::new(&path, 0);
        match signer(&path, &files) {
            Ok(at) if has_list.insert(at) => tables[at].text("crl", &path.to_string_lossy()),
            // A table has one list, and a CA may have several tables.
            Ok(at) => {
                let mut table = Table::new("authorities", &names.like(&stem(&path)), &origin);
                table.text("cacert", &files[at].path.to_string_lossy());
                table.text("crl", &path.to_string_lossy());
                tables.push(table);
            }
            Err(why) => {
                let why =
                    format!("this revocation list is not used, so its entries are admitted: {why}");
                root.notes.push(origin.note(Changed, why));
            }
        }
    }
    (tables, files)
}

/// The places of an authority's CRLs on the network. Its files are added to `paths`: as `crl`, they
/// reach every member.
fn crl_uris(section: &mut Section, paths: &mut Vec<PathBuf>) -> Vec<String> {
    let mut all = uris(section, "crl_uris", &["http://", "https://", "file:/"]);
    for uri in all.extract_if(.., |uri| uri.starts_with("file:")) {
        let path = uri.trim_start_matches("file:");
        paths.push(path.strip_prefix("//").unwrap_or(path).into());
        let why = format!("{uri} is read only when the policy is applied");
        section.remark(Changed, &why);
    }
    all
}

/// The position of the file with the CA that has signed a CRL.
fn signer(path: &Path, files: &[CertificateFile]) -> Result<usize, String> {
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|f| f.take(MAX_CRL).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())?;
    let der = evergate_files::crl(&bytes).map_err(|error| error.to_string())?;
    let crl = Crl::parse(&der).map_err(|error| error.to_string())?;
    let has_signed = |c: &Certificate| c.is_ca && crl.is_signed_by(&c.spki);
    let found = files
        .iter()
        .position(|f| f.certificates.iter().any(has_signed));
    found.ok_or_else(|| "no authority has signed it; add the certificate of its CA".to_owned())
}

/// The URIs of a list that have one of these schemes.
fn uris(section: &mut Section, key: &str, schemes: &[&str]) -> Vec<String> {
    let Some(setting) = section.take(key) else {
        return Vec::new();
    };
    let is_known = |uri: &String| schemes.iter().any(|scheme| uri.starts_with(scheme));
    let (known, others): (Vec<_>, Vec<_>) = setting.items().map(str::to_owned).partition(is_known);
    if !others.is_empty() {
        let why = format!("revocations are not learnt from {}", others.join(", "));
        section.note(&setting, Changed, &why);
    }
    known
}

fn lacks_issuer(file: &CertificateFile, all: &[CertificateFile]) -> bool {
    let known = all.iter().flat_map(|file| &file.certificates);
    let is_known = |issuer: &[u8]| known.clone().any(|c| c.subject == issuer);
    file.certificates.iter().any(|c| !is_known(&c.issuer))
}

fn stem(path: &Path) -> String {
    let stem = path.file_stem().unwrap_or_default();
    stem.to_string_lossy().into_owned()
}
