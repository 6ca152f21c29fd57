//! Changes of the policy, and its history. A call that has nothing to change creates no version and
//! no audit entry, so a controller may apply the same document over and over.

mod change;
mod entries;
mod portal;
pub(crate) mod remote_access;
pub(crate) mod resources;
pub(crate) mod sites;
pub(crate) mod trial;

use crate::{
    HostEnvironment,
    access::{Call, audit},
};
use change::{Terms, options};
use evergate_api::{
    AdminError,
    error::{DOMAIN, clipped},
};
use evergate_changes::{Fault, Forced, Origin};
use evergate_config::{
    IncludedFile, NamedFiles, PresentTables, Problem, Severity, Sources, changes, edit::FieldError,
    review,
};
use evergate_gateway::clock::calendar;
use evergate_handle::MemberHandle;
use evergate_ike::policy::Policy;
use evergate_member::running::RunningMember;
use evergate_proto::admin::{
    self, ApplyConfigRequest, ApplyConfigResponse, ChangeKind, DiffRevisionsRequest,
    DiffRevisionsResponse, ListRevisionsResponse, NamedFile, PolicyChange, RollBackConfigRequest,
    SettingChange,
};
use evergate_state::{Revision, State};
use std::{collections::HashMap, fmt::Display, path::PathBuf, sync::Arc};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Changed items whose settings are compared.
const MAX_DETAILED: usize = 100;

/// Bytes of problems in a status with details. They are sent three times in its headers, of which
/// most clients accept 8 KiB.
const MAX_PROBLEM_BYTES: usize = 1400;

/// Why a document was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DocumentError {
    /// The document has errors. A local caller learns all problems, a remote one those that fit.
    #[error("the document has errors")]
    Invalid {
        problems: Vec<Problem>,
        is_local: bool,
    },
    /// The settings of a resource have errors.
    #[error("the settings have errors")]
    Fields(Vec<FieldError>),
    /// The door has found these faults.
    #[error("the change adds a fault to the policy")]
    Faults(Vec<Fault>),
    #[error(transparent)]
    Other(#[from] AdminError),
}

impl DocumentError {
    fn code(&self) -> Code {
        match self {
            Self::Other(error) => error.code(),
            _ => Code::InvalidArgument,
        }
    }

    /// Turns faults into errors of the fields of a request, which `blame` finds from their keys.
    fn in_fields(self, blame: impl Fn(FieldError) -> FieldError) -> Self {
        match self {
            Self::Faults(all) => Self::Fields(
                all.into_iter()
                    .map(Fault::into_field_error)
                    .map(blame)
                    .collect(),
            ),
            other => other,
        }
    }
}

impl From<DocumentError> for Status {
    fn from(error: DocumentError) -> Self {
        match error {
            DocumentError::Invalid { problems, is_local } => invalid(problems, is_local),
            DocumentError::Fields(errors) => invalid_fields(&errors),
            DocumentError::Faults(_) => error.in_fields(|field| field).into(),
            DocumentError::Other(error) => error.into(),
        }
    }
}

/// A call that changes the policy.
pub(crate) struct PolicyCall<'a> {
    pub(crate) node: &'a RunningMember,
    /// This host, if the change is to be checked against its routes.
    pub(crate) here: Option<&'a HostEnvironment>,
    pub(crate) call: Call,
    /// The arguments for the audit log.
    pub(crate) arguments: String,
}

fn named_files(files: Vec<NamedFile>) -> NamedFiles {
    let files = files.into_iter();
    files.map(|f| (f.path.into(), f.contents.into())).collect()
}

impl PolicyCall<'_> {
    /// Applies a document.
    pub(crate) async fn apply(
        &self,
        request: ApplyConfigRequest,
    ) -> Result<ApplyConfigResponse, DocumentError> {
        let mut terms = options(
            request.expected_version,
            request.dry_run,
            request.force,
            request.confirm_within_seconds,
        )?;
        let (managed, forced) = resources::managed_entries(request.managed)?;
        let directory = PathBuf::from(request.directory);
        let files = named_files(request.files);
        let included = request.included.into_iter().map(|file| IncludedFile {
            name: file.name,
            text: file.toml,
        });
        let sources = Sources {
            main: request.toml,
            included: included.collect(),
        };
        let (version, present) = self.node.versioned_policy();
        let base = Arc::clone(&present);
        let parse = move || evergate_config::parse_sent(&sources, &directory, &files, &base);
        let is_local = self.call.from.is_none();
        let mut config = evergate_api::blocking(parse).await?.map_err(|problems| {
            let error = DocumentError::Invalid { problems, is_local };
            // The problems may quote a secret, so the error's text leaves them out.
            self.note_refusal(terms, Code::InvalidArgument, &error);
            error
        })?;
        // The values of references must not overwrite those of a version that comes in between.
        if config.reference_count > 0 {
            terms.expected.get_or_insert(version);
        }
        // The document may be partial, so derive warnings from the whole resulting policy.
        let whole = config.present_tables.merge(&config.policy, &present);
        let found = review::warnings(&config, &whole, calendar());
        let warnings: Vec<String> = found.iter().map(ToString::to_string).collect();
        config.policy.managed = managed;
        let origin = match config.policy.managed.is_empty() {
            true => Origin::Document,
            false => Origin::Controller,
        };
        let given = (&config.present_tables, &config.policy, &forced);
        let changed = self.change(given, origin, terms, warnings).await;
        changed.map_err(|error| match error {
            DocumentError::Faults(faults) => {
                let located = faults.iter().map(|fault| fault.located_in(&config));
                match located.collect() {
                    Some(problems) => DocumentError::Invalid { problems, is_local },
                    None => DocumentError::Faults(faults),
                }
            }
            other => other,
        })
    }

    /// Audits a call that is refused before it has begun to change anything.
    fn note_refusal(&self, terms: Terms, code: Code, error: &dyn Display) {
        if !terms.dry_run {
            audit::refused(self.node, &self.call, &self.arguments, code, error);
        }
    }

    /// Applies an earlier version again, with the revocations and renewals that were made since.
    pub(crate) async fn roll_back(
        &self,
        request: RollBackConfigRequest,
    ) -> Result<ApplyConfigResponse, DocumentError> {
        let now = self.node.replica.read(State::policy_version);
        let expected = request.expected_version.or(Some(now));
        let terms = options(
            expected,
            request.dry_run,
            request.force,
            request.confirm_within_seconds,
        )?;
        let earlier = kept(
            self.node,
            request.version.unwrap_or_else(|| previous(self.node, now)),
        );
        let earlier = earlier.inspect_err(|error| self.note_refusal(terms, error.code(), error))?;
        // The users' CA puts the CRLs in force into the policy before the door sees it.
        let warnings = evergate_changes::kept_crls(&earlier, &self.node.policy());
        let earlier = crate::pki::brought_up_to_date(self.node, earlier).await?;
        let given = (&PresentTables::all(), &*earlier, &Forced::new());
        self.change(given, Origin::Rollback, terms, warnings).await
    }
}

/// The status for a document with errors: a line and a field violation for each problem. If there
/// are too many for that, a local caller gets all lines, and any other the first errors.
fn invalid(mut problems: Vec<Problem>, is_local: bool) -> Status {
    let mut lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    if lines.concat().len() > MAX_PROBLEM_BYTES {
        if is_local {
            return Status::invalid_argument(lines.join("\n"));
        }
        problems.retain(|problem| problem.severity == Severity::Error);
        let mut bytes = 0;
        let fitting = problems.iter().map(|p| clipped(p)).take_while(|line| {
            let is_first = bytes == 0;
            bytes += line.len();
            is_first || bytes <= MAX_PROBLEM_BYTES
        });
        lines = fitting.collect();
    }
    let errors = || problems.iter().filter(|p| p.severity == Severity::Error);
    let place = errors()
        .take(1)
        .flat_map(|p| [("line", p.line), ("column", p.column)]);
    let facts = place.chain([("errors", errors().count())]);
    let file = errors().next().and_then(|p| p.file.as_ref());
    let facts: HashMap<_, _> = facts
        .map(|(key, n)| (key.to_owned(), n.to_string()))
        .chain(file.map(|name| ("file".to_owned(), clipped(name))))
        .collect();
    let mut details = ErrorDetails::with_error_info("INVALID_DOCUMENT", DOMAIN, facts);
    for line in &lines {
        details.add_bad_request_violation("toml", line);
    }
    Status::with_error_details(Code::InvalidArgument, lines.join("\n"), details)
}

/// The status for settings with errors: a line and a field violation for each of the first keys.
fn invalid_fields(errors: &[FieldError]) -> Status {
    let facts = HashMap::from([("errors".to_owned(), errors.len().to_string())]);
    let mut details = ErrorDetails::with_error_info("INVALID_SETTINGS", DOMAIN, facts);
    let mut message = String::new();
    for error in errors {
        let line = clipped(error);
        if !message.is_empty() && message.len() + line.len() > MAX_PROBLEM_BYTES {
            break;
        }
        message += &format!("{line}\n");
        details.add_bad_request_violation(clipped(&error.key), clipped(&error.message));
    }
    Status::with_error_details(Code::InvalidArgument, message.trim_end(), details)
}

/// The versions that were applied and are kept, newest first.
fn applied(node: &MemberHandle) -> Vec<Revision> {
    let all = |state: &State| {
        state
            .revisions()
            .filter(|r| r.version > 0)
            .cloned()
            .collect()
    };
    node.replica.read(all)
}

/// The version before the operator's last change.
fn previous(node: &MemberHandle, now: u64) -> u64 {
    let mut earlier = (1..now).rev();
    let found = earlier.find(|version| !is_followed_by_controller(node, *version));
    found.unwrap_or(now.saturating_sub(1))
}

/// Whether only the controller has changed the policy since a version.
fn is_followed_by_controller(node: &MemberHandle, version: u64) -> bool {
    let present = node.policy();
    let earlier = kept(node, version).ok();
    earlier.is_some_and(|earlier| {
        let mut earlier = Policy::clone(&earlier);
        earlier.keep_managed(&present);
        earlier.keep_revocations(&present);
        !present.managed.is_empty() && earlier == *present
    })
}

fn kept(node: &MemberHandle, version: u64) -> Result<Arc<Policy>, AdminError> {
    let found = applied(node).into_iter().find(|r| r.version == version);
    let unknown = || {
        AdminError::NotFound(format!(
            "version {version} of the policy is not in the history"
        ))
    };
    found.map(|revision| revision.policy).ok_or_else(unknown)
}

/// The refusal of a change because `subject` is no longer as in the `expected` version. It names
/// the latest version whose policy and the one before it `differ`.
fn conflict(
    node: &MemberHandle,
    subject: &str,
    expected: u64,
    differ: impl Fn(&Policy, &Policy) -> bool,
) -> AdminError {
    let all = applied(node);
    let mut steps = all
        .array_windows()
        .take_while(|[own, _]| own.version > expected);
    let latest = steps.find(|[own, before]| differ(&before.policy, &own.policy));
    let by = latest.map(|[own, _]| format!(", last by {} in version {}", own.author, own.version));
    let current = all.first().map_or(0, |revision| revision.version);
    AdminError::Superseded(format!(
        "{subject} has changed since version {expected}{}; the policy is at version {current}",
        by.unwrap_or_default()
    ))
}

pub(crate) fn revisions(node: &MemberHandle) -> ListRevisionsResponse {
    let all = applied(node);
    let revisions = all.iter().enumerate().map(|(at, revision)| {
        let changes = all
            .get(at + 1)
            .map(|before| changes::between(&before.policy, &revision.policy));
        admin::Revision {
            version: revision.version,
            applied_ms: node.date_of(revision.at),
            author: revision.author.clone(),
            summary: changes
                .map(|all| changes::describe(&all))
                .unwrap_or_default(),
        }
    });
    ListRevisionsResponse {
        revisions: revisions.collect(),
        confirm_by_ms: trial::deadline_ms(node),
    }
}

pub(crate) fn diff(
    node: &MemberHandle,
    request: &DiffRevisionsRequest,
) -> Result<DiffRevisionsResponse, AdminError> {
    let from = kept(node, request.from)?;
    let to = request
        .to
        .map_or_else(|| Ok(node.policy()), |to| kept(node, to))?;
    Ok(DiffRevisionsResponse {
        changes: to_proto(changes::between(&from, &to), &from, &to),
    })
}

fn to_proto(
    changes: Vec<changes::TableChange>,
    before: &Policy,
    after: &Policy,
) -> Vec<PolicyChange> {
    let mut keys = changes::keys(before, after, &changes, MAX_DETAILED).into_iter();
    let converted = changes.into_iter().map(|change| {
        let kind = match change.kind {
            changes::ChangeKind::Added => ChangeKind::Added,
            changes::ChangeKind::Changed => ChangeKind::Changed,
            changes::ChangeKind::Removed => ChangeKind::Removed,
        };
        let keys = keys.next().unwrap_or_default().into_iter();
        let settings = keys
            .map(|key| SettingChange {
                name: key.key,
                before: key.before,
                after: key.after,
            })
            .collect();
        PolicyChange {
            kind: kind.into(),
            table: change.table,
            name: change.name,
            ike_sas: change.ike_sas,
            settings,
        }
    });
    converted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_problems_fits_the_headers_of_a_remote_client() {
        let problem = |line| Problem {
            severity: Severity::Error,
            file: None,
            line,
            column: 3,
            offset: 0,
            message: "a pool with this name is not in the document".into(),
        };
        let problems: Vec<Problem> = (1..=200).map(problem).collect();
        assert_eq!(
            invalid(problems.clone(), true).message().lines().count(),
            200
        );
        let status = invalid(problems, false);
        let details = status.get_error_details();
        let facts = details.error_info().unwrap();
        let fields = details.bad_request().unwrap();
        assert_eq!(
            [&facts.metadata["line"], &facts.metadata["errors"]],
            ["1", "200"]
        );
        assert!(
            fields.field_violations[1]
                .description
                .starts_with("2:3: error: ")
        );
        let headers = status.into_http::<()>().headers().clone();
        assert!(headers.values().map(|value| value.len()).sum::<usize>() < 7500);
    }
}
