//! Configuration: TOML in the vocabulary of swanctl.conf.
//!
//! All parsing, validation and comparison of configurations happens here, for members,
//! `evergate check` and the administration API. The only I/O is reading the files a document names,
//! and the time is an argument.
//!
//! A file has a local part (`[member]`, `[dataplane]`, `[limits]`), used only by the process that
//! reads it, and the policy (`[connections]`, `[secrets]`, `[authorities]`, `[pools]`), which is
//! replicated as one versioned document. Each value is checked as it is parsed, then the document
//! as a whole. Every problem has a source location.

mod admin;
mod advice;
pub mod changes;
mod child;
mod cluster;
mod connection;
mod credentials;
mod document;
mod eap;
mod empty_lists;
mod files;
mod forwarded;
mod groups;
mod headers;
mod interfaces;
mod ipseckey;
mod iptfs;
mod local;
mod marks;
mod pools;
mod present_tables;
mod private_key;
mod problem;
mod radius;
pub mod renewal;
pub mod review;
mod revocation_list;
mod secret_file;
mod secrets;
mod sources;
mod telemetry;
mod templates;
#[cfg(test)]
mod tests;
mod times;
mod tree;
mod validate;
mod values;
mod volumes;
mod wesp;

pub use admin::AdminConfig;
pub use cluster::{ClusterConfig, RealtimeSetting, is_member_address};
pub use document::{
    DataplaneTable, HookMode, LimitsTable, MemberTable, PlaneKind, ResolverKind, TelemetryTable,
    UplinkCheck,
};
pub use files::NamedFiles;
pub use groups::unknown_group;
pub use ipseckey::own_ipseckey_records;
pub use local::MAX_PLANE_WORKERS;
pub use marks::FirewallMark;
pub use present_tables::PresentTables;
pub use private_key::{PrivateKeyError, bundled_certificates, read_private_key};
pub use problem::{Problem, Severity, TableLocations, TableRef, locate, render};
pub use secret_file::secret_file_contents;
pub use sources::{IncludedFile, Sources};
pub use telemetry::OtlpEndpoint;
pub use values::Text;

use document::ConfigFile;
use evergate_ike::policy::Policy;
use files::FileSource;
use serde::Deserialize;
use sources::SourceMap;
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use toml::{Spanned, de::Deserializer};

/// A configuration that is free of errors.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file that it was read from, if any.
    pub file: Option<PathBuf>,
    /// The files that it includes, and those with secrets or private keys that it names.
    pub private_files: Vec<PathBuf>,
    /// This member's settings; absent in a policy-only file.
    pub member: Option<MemberTable>,
    /// The other members; absent where there are none.
    pub cluster: Option<ClusterConfig>,
    /// The administration API over TCP; absent if there is only the socket.
    pub admin: Option<AdminConfig>,
    /// The data plane's settings.
    pub dataplane: DataplaneTable,
    /// Limits on load from unauthenticated peers.
    pub limits: LimitsTable,
    /// Metrics and traces.
    pub telemetry: TelemetryTable,
    /// The replicated policy.
    pub policy: Policy,
    /// The policy tables present in the file.
    pub present_tables: PresentTables,
    /// Settings that are valid but probably unintended, judging by the document alone.
    pub warnings: Vec<Problem>,
    /// Source locations of its tables.
    pub locations: TableLocations,
}

/// An error loading a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigLoadError {
    /// The file cannot be read.
    #[error("cannot read {path}: {error}")]
    Unreadable {
        /// The file's path.
        path: String,
        /// The I/O error.
        error: io::Error,
    },
    /// The file is wrong; warnings are listed too.
    #[error("{}", render(path, problems))]
    Invalid {
        /// The file's path.
        path: String,
        /// The problems, with their locations.
        problems: Vec<Problem>,
    },
}

/// Reads a configuration file, and those that it includes.
///
/// # Errors
/// If it cannot be read or has errors.
pub fn load(path: &Path) -> Result<Config, ConfigLoadError> {
    let config = parse_local(&Sources::read(path)?, sources::directory_of(path));
    let (config, _) = config.map_err(|problems| ConfigLoadError::Invalid {
        path: path.display().to_string(),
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

/// Parses a duration in configuration syntax.
///
/// # Errors
/// If the text is not a duration.
pub fn duration(text: &str) -> Result<Duration, InvalidDuration> {
    <Duration as values::Textual>::read(text).map_err(InvalidDuration)
}

/// Parses a configuration that includes nothing. Relative paths start from `directory`.
///
/// # Errors
/// All problems found, including at least one [`Severity::Error`].
pub fn parse(text: &str, directory: &Path) -> Result<Config, Vec<Problem>> {
    let sources = Sources {
        main: text.to_owned(),
        included: Vec::new(),
    };
    parse_local(&sources, directory).map(|(config, _)| config)
}

/// Parses the texts of a configuration whose main file is in `directory`. Also returns the files
/// that it names, as read on this machine.
///
/// # Errors
/// All problems found, including at least one [`Severity::Error`].
pub fn parse_local(
    sources: &Sources,
    directory: &Path,
) -> Result<(Config, NamedFiles), Vec<Problem>> {
    let mut files = NamedFiles::new();
    let config = parse_from(sources, directory, FileSource::Local(&mut files))?;
    Ok((config, files))
}

/// Parses a configuration that a caller has sent with its files. Nothing on this machine is read.
///
/// # Errors
/// All problems found, including at least one [`Severity::Error`].
pub fn parse_sent(
    sources: &Sources,
    directory: &Path,
    files: &NamedFiles,
) -> Result<Config, Vec<Problem>> {
    parse_from(sources, directory, FileSource::Sent(files))
}

fn parse_from(
    sources: &Sources,
    directory: &Path,
    files: FileSource<'_>,
) -> Result<Config, Vec<Problem>> {
    let map = SourceMap::new(sources, directory);
    let (document, warnings) = read_document(&map).map_err(|problem| vec![problem])?;
    validate::validate(document, &map, files, warnings)
}

/// Merges the files, resolves inheritance, and applies the schema.
fn read_document(map: &SourceMap<'_>) -> Result<(ConfigFile, Vec<Problem>), Problem> {
    let resolved = || {
        let mut table = map.merged()?;
        let warnings = templates::resolve(&mut table, map)?;
        empty_lists::check(&table, map)?;
        Ok::<_, Problem>((table, warnings))
    };
    let (table, warnings) = resolved()?;
    match ConfigFile::deserialize(Deserializer::from(Spanned::new(0..0, table))) {
        Ok(document) => Ok((document, warnings)),
        Err(error) => {
            // The schema has consumed the table, and only a wrong document needs it again.
            let (span, (table, _)) = (error.span().unwrap_or_default(), resolved()?);
            let message = advice::for_schema(error.message(), &table, &span);
            Err(map.error(span, message))
        }
    }
}
