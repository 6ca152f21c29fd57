//! Translates the configuration of strongSwan or Libreswan to an Evergate policy.
//!
//! Every format is first read into a tree in the vocabulary of swanctl.conf (`swanctl`, `ipsec`).
//! `charon` adds what strongswan.conf sets. `translate` turns that tree into tables, and `document`
//! has them validated and writes them.
//!
//! A setting is consumed when it is translated, and each that remains gets a [`Note`]. One that is
//! not known to be harmless comments its table out, so that an omission cannot admit more peers or
//! traffic than the source did.

mod charon;
mod document;
mod files;
mod ignored;
mod ipsec;
mod note;
mod output;
mod store;
mod swanctl;
mod translate;
mod tree;
mod values;

pub use ignored::{IGNORED, IgnoredKeys, Place};
pub use note::{Note, NoteKind, SourceLocation};
pub use output::{Import, POLICY_FILE};

use evergate_model::UnixMillis;
use files::Files;
use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};
use store::CredentialStore;

/// The format of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// strongSwan's swanctl.conf.
    Swanctl,
    /// strongSwan's ipsec.conf and ipsec.secrets.
    StrongSwan,
    /// Libreswan's ipsec.conf and ipsec.secrets.
    Libreswan,
}

/// The inputs of an import besides the file.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The format; by default it is recognised from the content.
    pub format: Option<Format>,
    /// The secrets of an ipsec.conf; by default ipsec.secrets beside it, if that exists.
    pub secrets: Option<PathBuf>,
    /// strongSwan's settings; by default strongswan.conf beside the file, or above a swanctl.conf,
    /// if that exists.
    pub strongswan_conf: Option<PathBuf>,
    /// The directory that absolute paths in the source start from, if it is a copy.
    pub root: Option<PathBuf>,
    /// The gateway's addresses, which tell whether it is `left` or `right` in an ipsec.conf.
    pub addresses: Vec<IpAddr>,
}

/// Error from an import. No message quotes a secret.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file or directory of the source cannot be read.
    #[error("cannot read {}: {cause}", path.display())]
    Unreadable {
        /// Its path.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
    /// The source is malformed, or exceeds a limit.
    #[error("{origin}: {problem}")]
    Malformed {
        /// Where.
        origin: SourceLocation,
        /// A description of the problem.
        problem: String,
    },
    /// An ipsec.conf could be in either dialect, and their defaults differ.
    #[error("cannot tell whether this ipsec.conf is strongSwan's or Libreswan's: use --from")]
    UnknownDialect,
    /// The result has an error that belongs to none of its tables.
    #[error("the result is not a valid configuration: {0}")]
    Invalid(String),
    /// A file of the result cannot be created.
    #[error("cannot create {}: {cause}", path.display())]
    Unwritable {
        /// Its path.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
}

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
