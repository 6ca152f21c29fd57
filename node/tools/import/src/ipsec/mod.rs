//! ipsec.conf and ipsec.secrets, reworded as the equivalent swanctl.conf.

mod algorithms;
mod authentication;
mod connection;
mod dialect;
mod lifetimes;
mod merge;
mod secrets;
mod syntax;

use crate::{
    Format, ImportError,
    NoteKind::Changed,
    Options, SourceLocation, charon,
    files::{self, Files},
    ignored,
    keywords::{self, Place},
    store::CredentialStore,
    tree::Section,
};
use connection::Context;
use std::path::Path;

/// Whether a file is an ipsec.conf rather than a swanctl.conf.
pub(crate) fn recognises(file: &Path, text: &str) -> bool {
    let begins_section = |line: &str| {
        let line = line.split('#').next().unwrap_or_default();
        let words: Vec<&str> = line.split_whitespace().collect();
        matches!(words[..], ["conn" | "config", _]) && !line.contains(['{', '=', ':'])
    };
    file.ends_with("ipsec.conf") || text.lines().any(begins_section)
}

/// Reads an ipsec.conf with its secrets.
pub(crate) fn read<'a>(
    files: &'a Files,
    file: &Path,
    options: &Options,
) -> Result<(Section, CredentialStore<'a>), ImportError> {
    let format = match options.format {
        Some(format) => format,
        None => {
            let has_settings = options.strongswan_conf.is_some()
                || charon::find(file, Format::StrongSwan).is_some();
            dialect::recognise(
                &syntax::read(files, file, Format::StrongSwan)?,
                has_settings,
            )?
        }
    };
    let store = CredentialStore::open(files, file, format)?;
    let mut source = syntax::read(files, file, format)?;
    let mut root = Section::new("", &SourceLocation::new(file, 0));
    root.notes.append(&mut source.notes);
    let mut setup = source.setup()?;
    let secrets = match (&options.secrets, setup.take("secretsfile")) {
        (Some(path), _) => Some(files::absolute(path)?),
        (None, Some(named)) => Some(files.resolve(files::directory_of(file), &named.value)),
        (None, None) => Some(file.with_file_name("ipsec.secrets")).filter(|path| path.exists()),
    };
    let context = Context {
        defaults: defaults(&mut setup, format),
        addresses: &options.addresses,
        store: &store,
    };
    ignored::take(&mut setup, format, Place::Daemon);
    let unknown = (Changed, "this setting of the daemon is not translated");
    let unsupported = keywords::unsupported(format, Place::Daemon);
    root.notes.extend(setup.finish_or(&unsupported, unknown));
    let [mut connections, mut pools, mut authorities] =
        ["connections", "pools", "authorities"].map(|name| Section::new(name, &root.origin));
    let conns = source.loaded("conn", &mut root.notes)?.into_iter();
    connections.sections = merge::alike(conns.map(|c| connection::reword(c, &context, &mut pools)));
    let cas = source.loaded("ca", &mut root.notes)?;
    authorities.sections.extend(cas.into_iter().map(authority));
    root.sections.extend([connections, pools, authorities]);
    if let Some(path) = secrets {
        root.sections.push(secrets::read(files, &path, format)?);
    }
    Ok((root, store))
}

/// Takes the settings of `config setup` that belong to each connection here.
fn defaults(setup: &mut Section, format: Format) -> Section {
    let mut defaults = Section::new("", &setup.origin);
    keywords::normalise(setup, format, Place::Daemon);
    keywords::transfer(
        setup,
        format,
        Place::Daemon,
        &mut defaults,
        Place::Connection,
    );
    for key in ["strictcrlpolicy", "crl-strict", "ocsp-strict"] {
        let Some(setting) = setup.take(key) else {
            continue;
        };
        if key != "strictcrlpolicy" {
            setup.note(
                &setting,
                Changed,
                "either a CRL or OCSP may vouch for a peer",
            );
        }
        defaults.set(setting.reworded("revocation", &setting.value));
    }
    defaults
}

fn authority(mut ca: Section) -> Section {
    ca.take("auto");
    for (list, keys) in [
        ("crl_uris", ["crluri", "crluri1", "crluri2"]),
        ("ocsp_uris", ["ocspuri", "ocspuri1", "ocspuri2"]),
    ] {
        let given: Vec<_> = keys.into_iter().filter_map(|key| ca.take(key)).collect();
        let uris: Vec<&str> = given.iter().map(|uri| uri.value.as_str()).collect();
        if let Some(first) = given.first() {
            ca.set(first.reworded(list, uris.join(",")));
        }
    }
    if let Some(base) = ca.take("certuribase") {
        ca.set(base.reworded("cert_uri_base", &base.value));
    }
    ca
}

/// Moves settings to another section: pairs of the old key and the new one.
fn rename(from: &mut Section, to: &mut Section, keys: &[(&str, &str)]) {
    for (old, new) in keys {
        if let Some(setting) = from.take(old) {
            to.set(setting.reworded(new, &setting.value));
        }
    }
}
