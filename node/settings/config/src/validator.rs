//! The state of a validation, which turns declared tables into a policy and local settings. The
//! rules for each table are beside its declaration, in `tables`.

use crate::{
    Problem, Severity, TableRef, files::FileSource, schema::Named, sources::SourceMap,
    stored::References, tables::dataplane::DataplaneTable,
};
use evergate_ike::policy::Policy;
use std::{collections::BTreeMap, ops::Range, path::PathBuf};
use toml::Spanned;

evergate_catalog::limits! {
    /// Length of a name in the configuration, in characters. Names appear in logs and records.
    const MAX_NAME: usize = 64;
}

/// The context in which a document is validated, and what was found so far.
pub(crate) struct Validator<'a> {
    pub(crate) map: &'a SourceMap<'a>,
    pub(crate) files: FileSource<'a>,
    /// The policy in force, if the document is to change it.
    pub(crate) present: Option<&'a Policy>,
    /// The values that references lead to.
    pub(crate) references: References,
    /// The number of references that were met.
    pub(crate) reference_count: usize,
    /// The certificates of the PKCS #12 files that `[secrets]` opened.
    pub(crate) bundles: BTreeMap<PathBuf, Vec<Vec<u8>>>,
    /// The files that may hold secrets.
    pub(crate) private_files: Vec<PathBuf>,
    /// Whether a private key was refused. Its certificate is then not reported for lacking a key.
    pub(crate) has_unusable_key: bool,
    pub(crate) ambiguities: Vec<crate::Ambiguity>,
    /// The interfaces without the key `exclusive`.
    pub(crate) unstated_exclusive: Vec<String>,
    /// The RADIUS groups without the key `methods`.
    pub(crate) unstated_methods: Vec<String>,
    /// The data plane of the member that the file belongs to.
    pub(crate) plane: Option<DataplaneTable>,
    /// Whether there are other members, which may use other data planes.
    pub(crate) clustered: bool,
    /// Whether the document is a member's own file, which must be complete.
    pub(crate) is_of_member: bool,
    /// Whether the document has `[pools]`. Otherwise the pools in force stay.
    pub(crate) has_pools: bool,
    pub(crate) problems: Vec<Problem>,
    /// Table names and their byte offsets.
    pub(crate) names: Vec<(TableRef, usize)>,
}

impl Validator<'_> {
    pub(crate) fn error(&mut self, span: Range<usize>, message: impl Into<String>) {
        self.problem(span, Severity::Error, message);
    }

    pub(crate) fn problem(
        &mut self,
        span: Range<usize>,
        severity: Severity,
        message: impl Into<String>,
    ) {
        let problem = self.map.place(span.start).problem(severity, message);
        self.problems.push(problem);
    }

    /// The line on which something begins.
    pub(crate) fn line_of(&self, span: Range<usize>) -> usize {
        self.map.place(span.start).line
    }

    pub(crate) fn name(&mut self, name: &Spanned<String>, what: &'static str) {
        let n = name.get_ref();
        self.names.push(((what, n.clone()), name.span().start));
        if n.is_empty() || n.chars().count() > MAX_NAME || n.chars().any(char::is_control) {
            let message = format!(
                "{n:?} is not a valid name for a {what}, expected 1 to {MAX_NAME} printable characters"
            );
            self.error(name.span(), message);
        }
    }

    /// Refuses a table with more than `max` entries.
    pub(crate) fn at_most<T>(&mut self, tables: &Named<T>, max: usize, key: &str) {
        if let Some((name, _)) = tables.0.get(max) {
            let what = format!("too many [{key}] tables, expected up to {max}");
            self.error(name.span(), what);
        }
    }

    /// Whether a table of this kind was refused, given the names of those that were not. Errors
    /// that follow from the table's absence are then not reported.
    pub(crate) fn has_refused<'n>(
        &self,
        what: &str,
        good: impl Iterator<Item = &'n String>,
    ) -> bool {
        let good: Vec<&String> = good.collect();
        let mut tables = self.names.iter();
        tables.any(|((w, name), _)| *w == what && !good.contains(&name))
    }

    /// Whether a table of this kind and name has been read.
    pub(crate) fn has_table(&self, what: &str, name: &str) -> bool {
        self.names.iter().any(|((w, n), _)| *w == what && n == name)
    }
}
