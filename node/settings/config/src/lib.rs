//! Configuration: TOML in the vocabulary of swanctl.conf.
//!
//! All parsing, validation and comparison of configurations happens here, for members,
//! `evergate check` and the administration API. The only I/O is reading the files a document names,
//! and the time is an argument.
//!
//! A file has a local part (`[member]`, `[cluster]`, `[dataplane]` and others), used only by the
//! process that reads it, and the policy (the [`PolicyTable`]s), which is replicated as one
//! versioned document. Each value is checked as it is read, then the document as a whole. Every
//! problem has a source location.
//!
//! # Adding a key
//!
//! Each table has a module in `tables`. Declare the key in its `table!`, and give the policy's
//! structure a field. The compiler then asks for the two conversions in the same module.
//! `EVERGATE_REWRITE=1 cargo test -p evergate-config -p evergate-kubernetes` updates the manual,
//! the JSON Schema, the Helm schema and the custom resources. Members of an earlier release cannot
//! read the new field: see `format_version` in `evergate-state`.
//!
//! ```
//! use evergate_config::{PolicyTable, parse, schema::Defaults};
//!
//! let config = parse("[connections.branch]\ndpd_delay = 30", ".".as_ref()).unwrap();
//! let entries = PolicyTable::Connections.export(&config.policy, None, Defaults::Omitted);
//! assert_eq!(entries[0].1.to_string(), "dpd_delay = \"30s\"\n");
//! ```

mod advice;
mod ambiguity;
mod bounds;
pub mod changes;
mod document;
pub mod edit;
mod empty_lists;
mod exporter;
pub mod fast_path;
mod files;
pub mod inherited;
mod misplaced;
mod policy_tables;
mod private_key;
mod problem;
pub mod renewal;
pub mod review;
pub mod schema;
mod secret_file;
mod sources;
mod stamps;
mod stored;
mod suggestion;
mod tables;
mod templates;
#[cfg(test)]
mod tests;
mod tree;
mod unstated;
mod validator;
mod values;

pub use ambiguity::Ambiguity;
pub use bounds::{SyntaxError, parse_table};
pub use document::{Config, file_schema, json_schema};
pub use files::{NamedFiles, certificates_in};
pub use misplaced::{MisplacedKey, check_command_line, name_of_unreadable};
pub use policy_tables::{
    PolicyTable, PresentTables, UnknownTable, export_connection, keep_entries,
};
pub use private_key::{PrivateKeyError, bundled_certificates, read_private_key};
pub use problem::{Problem, Severity, TableLocations, TableRef, locate, render};
pub use secret_file::secret_file_contents;
pub use sources::{IncludedFile, Sources};
pub use stamps::FileStamps;
pub use stored::is_reference;
pub use tables::{
    admin::AdminConfig,
    algorithms::{ProfileConflict, profile_conflicts},
    authentication::own_ipseckey_records,
    cluster::{ClusterConfig, RealtimeSetting, is_member_address},
    dataplane::{DataplaneTable, MAX_PLANE_WORKERS, PlaneKind},
    limits::LimitsTable,
    member::{HookMode, MemberTable, ResolverKind, UplinkCheck},
    telemetry::{OtlpEndpoint, TelemetryTable},
    user::{NT_HASH_PREFIX, unknown_group},
};
pub use templates::{TEMPLATES, with_inherited};
pub use unstated::Unstated;
pub use validator::MAX_NAME;
pub use values::texts::https_origin;

use document::ConfigFile;
use evergate_ike::policy::Policy;
use exporter::Exporter;
use files::FileSource;
use schema::{Defaults, Reader, Textual, Value, unplaced};
use sources::SourceMap;
use std::{collections::BTreeMap, io, path::Path, time::Duration};
use stored::References;
use toml::de::DeValue;
use validator::Validator;

/// The name of an empty file in the state directory, with which a member may found a cluster once.
pub const FOUNDING_PERMIT: &str = "may-found";

/// The name of an empty file beside the admin socket. It says that the member is leaving its host
/// for good, and overrides `keep_closed`.
pub const OPENING_PERMIT: &str = "may-open";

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
    load_stamped(path).map_err(|(error, _)| error)
}

/// The same as [`load`].
///
/// # Errors
/// Those of [`load`], with stamps. The error lasts for as long as those are current.
pub fn load_stamped(path: &Path) -> Result<Config, (ConfigLoadError, FileStamps)> {
    #[expect(
        clippy::disallowed_methods,
        reason = "compared with the times of files"
    )]
    let began = std::time::SystemTime::now();
    let (sources, paths) =
        Sources::read_listing(path).map_err(|error| (error, FileStamps::default()))?;
    let mut named = NamedFiles::new();
    let parsed = parse_own(&sources, sources::directory_of(path), &mut named);
    // A file that could not be read has no stamp.
    let lacks_file = parsed
        .as_ref()
        .is_err_and(|all| all.iter().any(files::is_about_reading));
    let stamps = paths.filter(|_| !lacks_file).map(|paths| {
        let all = [path.to_owned()].into_iter().chain(paths);
        FileStamps::of(all.chain(named.into_keys()), began)
    });
    let stamps = stamps.unwrap_or_default();
    match parsed {
        Ok(config) => Ok(Config {
            file: Some(path.to_owned()),
            stamps,
            ..config
        }),
        Err(problems) => {
            let path = path.display().to_string();
            Err((ConfigLoadError::Invalid { path, problems }, stamps))
        }
    }
}

/// Error for a text that is not a duration. The message says what was expected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDuration(String);

/// Parses a duration in configuration syntax.
///
/// # Errors
/// If the text is not a duration.
pub fn duration(text: &str) -> Result<Duration, InvalidDuration> {
    Duration::parse(text).map_err(InvalidDuration)
}

/// Parses a configuration that includes nothing. Relative paths start from `directory`.
///
/// # Errors
/// All problems found, including at least one [`Severity::Error`].
pub fn parse(text: &str, directory: &Path) -> Result<Config, Vec<Problem>> {
    parse_own(&text.to_owned().into(), directory, &mut NamedFiles::new())
}

/// Parses a configuration that must be complete in itself, and so has no `stored:` references.
fn parse_own(
    sources: &Sources,
    directory: &Path,
    files: &mut NamedFiles,
) -> Result<Config, Vec<Problem>> {
    parse_from(
        sources,
        directory,
        FileSource::Local(files),
        References::Refused,
        None,
    )
}

/// Checks a document that may be sent to a member, and whose main file is in `directory`. Also
/// returns the files that it names, as read on this machine.
///
/// `stored:` references are not checked. If there are any ([`Config::reference_count`]), the
/// resulting policy lacks their values, and must not be used.
///
/// # Errors
/// All problems found, including at least one [`Severity::Error`].
pub fn parse_local(
    sources: &Sources,
    directory: &Path,
) -> Result<(Config, NamedFiles), Vec<Problem>> {
    let mut files = NamedFiles::new();
    let source = FileSource::Local(&mut files);
    let config = parse_from(sources, directory, source, References::Unchecked, None)?;
    Ok((config, files))
}

/// Parses a document that a caller has sent with its files, to change the `present` policy.
/// `stored:` references lead to that policy. Nothing on this machine is read.
///
/// # Errors
/// All problems found, including at least one [`Severity::Error`].
pub fn parse_sent(
    sources: &Sources,
    directory: &Path,
    files: &NamedFiles,
    present: &Policy,
) -> Result<Config, Vec<Problem>> {
    let mut exporter = Exporter::new(present, Defaults::Omitted);
    let mut texts = sources
        .included
        .iter()
        .map(|file| &file.text)
        .chain([&sources.main]);
    if texts.any(|text| text.contains(stored::PREFIX)) {
        exporter.document();
    }
    let references = References::Resolved(exporter.stored);
    parse_from(
        sources,
        directory,
        FileSource::Sent(files),
        references,
        Some(present),
    )
}

/// Merges the files, resolves inheritance, reads the tables by their schema, and validates them.
fn parse_from(
    sources: &Sources,
    directory: &Path,
    files: FileSource<'_>,
    references: References,
    present: Option<&Policy>,
) -> Result<Config, Vec<Problem>> {
    let map = SourceMap::new(sources, directory);
    let mut table = map.merged().map_err(|problem| vec![problem])?;
    let mut problems = templates::resolve(&mut table, &map).map_err(|problem| vec![problem])?;
    empty_lists::check(&table, &map).map_err(|problem| vec![problem])?;
    let present_tables = PresentTables::matching(|key| table.contains_key(key));
    let inherited = inherited::InheritedSettings::of(&table, !map.included_paths().is_empty());
    let mut reader = Reader::default();
    let file = ConfigFile::read(&unplaced(DeValue::Table(table)), &mut reader);
    let faults = reader.faults.iter();
    problems.extend(faults.map(|fault| map.error(fault.span.clone(), advice::for_fault(fault))));
    let Some(file) = file else {
        problem::in_order(&mut problems);
        return Err(problems);
    };
    // A file with only a policy applies to members with any data plane.
    let plane = file.dataplane.clone().map(toml::Spanned::into_inner);
    let validator = Validator {
        map: &map,
        files,
        present,
        references,
        reference_count: 0,
        bundles: BTreeMap::new(),
        private_files: map.included_paths(),
        has_unusable_key: false,
        ambiguities: Vec::new(),
        unstated: Unstated::default(),
        plane: plane.or_else(|| file.member.as_ref().map(|_| DataplaneTable::default())),
        clustered: file.cluster.is_some(),
        is_of_member: file.member.is_some(),
        has_pools: present_tables.contains(PolicyTable::Pools),
        problems,
        names: Vec::new(),
    };
    let mut config = validator.document(file, present_tables)?;
    if let Some(present) = present {
        let mut policy = std::mem::take(&mut config.policy);
        config.keep_unstated(&mut policy, present);
        config.policy = policy;
    }
    Ok(Config {
        inherited,
        ..config
    })
}
