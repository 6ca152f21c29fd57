//! Translates the configuration of strongSwan or Libreswan to an Evergate policy.
//!
//! Every format is first read into a tree in the vocabulary of swanctl.conf (`swanctl`, `ipsec`).
//! `charon` adds what strongswan.conf sets. `translate` turns that tree into tables, and `document`
//! has them validated and writes them. `keywords.txt` says what becomes of each keyword.
//!
//! A setting is consumed when it is translated, and each that remains gets a [`Note`]. One that is
//! not known to be harmless comments its table out, so that an omission cannot admit more peers or
//! traffic than the source did.

mod charon;
mod document;
mod error;
mod files;
mod ignored;
mod ipsec;
mod keywords;
mod note;
mod options;
mod output;
mod store;
mod swanctl;
mod translate;
mod tree;
mod values;

pub use error::ImportError;
pub use ignored::{IGNORED, IgnoredKeys};
pub use keywords::{Place, has_keyword};
pub use note::{Note, NoteKind, SourceLocation};
pub use options::{Format, Options};
pub use output::{Import, POLICY_FILE};

use evergate_model::UnixMillis;
use files::Files;
use std::{path::Path, time::UNIX_EPOCH};
use store::CredentialStore;

/// Reads a configuration with its includes and credentials, and translates it. Writes nothing.
///
/// # Errors
/// If the source is unreadable or malformed. What cannot be translated is a [`Note`], not an error.
pub fn import(file: &Path, options: &Options) -> Result<Import, ImportError> {
    let file = files::absolute(file)?;
    let root = options.root.as_deref().map(files::absolute).transpose()?;
    let files = Files::new(root);
    let is_swanctl = match options.format {
        Some(format) => format == Format::Swanctl,
        None => !ipsec::recognises(&file, &files.read(&file)?),
    };
    let (mut tree, store) = if is_swanctl {
        let tree = swanctl::read(&files, &file)?;
        (tree, CredentialStore::open(&files, &file, Format::Swanctl)?)
    } else {
        ipsec::read(&files, &file, options)?
    };
    let settings = match &options.strongswan_conf {
        Some(path) => Some(files::absolute(path)?),
        None => charon::find(&file, store.format),
    };
    if let Some(settings) = &settings {
        charon::apply(&files, settings, store.format, &mut tree)?;
    }
    let mut document = translate::translate(tree, &store, &options.addresses);
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    document.validate(UnixMillis(now.try_into().unwrap_or(u64::MAX)))?;
    Ok(Import::new(&document, &file, settings.as_deref()))
}
