//! Configuration: TOML in the vocabulary of swanctl.conf.
//!
//! Whoever reads, judges or compares configurations does it here: a member, `evergate check`, the
//! administration API. Besides the files that a document names there is no I/O, and the time is an
//! argument.
//!
//! A file has a local part (`[member]`, `[dataplane]`, `[limits]`), which only the process that
//! reads it uses, and the policy (`[connections]`, `[secrets]`, `[authorities]`, `[pools]`), which
//! is replicated as one versioned document. Reading goes in two steps: every value by itself while
//! it is parsed, then the document as a whole. Whatever is wrong has a place.

pub mod changes;
mod child;
mod cluster;
mod connection;
mod credentials;
mod document;
mod headers;
mod local;
mod marks;
mod private_key;
mod problem;
pub mod review;
mod said;
mod secrets;
#[cfg(test)]
mod tests;
mod times;
mod validate;
mod values;
mod volumes;

pub use cluster::{ClusterConfig, is_endpoint};
pub use document::{Dataplane, Limits, Member, PlaneKind};
pub use local::MAX_PLANE_WORKERS;
pub use marks::FirewallMark;
pub use private_key::{KeyError, read_private_key};
pub use problem::{Places, Problem, Severity, Table, render};
pub use said::Said;
pub use values::Text;

use document::Document;
use evergate_ike::config::Policy;
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// A configuration that is free of errors.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file that it was read from, if any.
    pub file: Option<PathBuf>,
    /// Who this member is; absent in a file that only holds policy.
    pub member: Option<Member>,
    /// The other members; absent where there are none.
    pub cluster: Option<ClusterConfig>,
    /// The data plane's settings.
    pub dataplane: Dataplane,
    /// What bounds the load that strangers can cause.
    pub limits: Limits,
    /// What is replicated.
    pub policy: Policy,
    /// Which parts of that it speaks of.
    pub said: Said,
    /// What is allowed, but probably not meant, as far as the document shows it by itself.
    pub warnings: Vec<Problem>,
    /// Where its tables are.
    pub places: Places,
}

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file cannot be read.
    #[error("cannot read {path}: {error}")]
    Unreadable {
        /// Which file.
        path: String,
        /// Why.
        error: io::Error,
    },
    /// The file is wrong; warnings are listed too.
    #[error("{}", render(path, problems))]
    Invalid {
        /// Which file.
        path: String,
        /// What is wrong where.
        problems: Vec<Problem>,
    },
}

/// Reads a configuration file.
///
/// # Errors
/// If it cannot be read or has errors.
pub fn load(path: &Path) -> Result<Config, LoadError> {
    let name = path.display().to_string();
    let text = fs::read_to_string(path).map_err(|error| LoadError::Unreadable {
        path: name.clone(),
        error,
    })?;
    let directory = path.parent().unwrap_or(Path::new("."));
    let config = parse(&text, directory).map_err(|problems| LoadError::Invalid {
        path: name,
        problems,
    })?;
    Ok(Config {
        file: Some(path.to_owned()),
        ..config
    })
}

/// A text is not a duration. The message says what was expected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDuration(String);

/// Reads a duration as it stands in a configuration.
///
/// # Errors
/// If it is none.
pub fn duration(text: &str) -> Result<Duration, InvalidDuration> {
    <Duration as values::Textual>::read(text).map_err(InvalidDuration)
}

/// Reads a configuration from text. Relative paths of secrets count from `directory`.
///
/// # Errors
/// All that is wrong, at least one [`Severity::Error`] among it.
pub fn parse(text: &str, directory: &Path) -> Result<Config, Vec<Problem>> {
    let document: Document = toml::from_str(text).map_err(|e| {
        vec![Problem::at(
            text,
            e.span().unwrap_or_default(),
            Severity::Error,
            e.message(),
        )]
    })?;
    validate::validate(document, text, directory)
}
