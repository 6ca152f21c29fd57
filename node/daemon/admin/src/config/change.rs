//! The steps that all calls which change the policy have in common: the door, the audit log, the
//! commit and the response.

use super::{DocumentError, PolicyCall, to_proto, trial};
use crate::access::audit::Audited;
use evergate_api::{AdminError, changes::ChangeError};
use evergate_changes::{Change, Forced, Origin, Refused, Review};
use evergate_config::{PresentTables, changes::describe};
use evergate_ike::policy::Policy;
use evergate_member::{policy, reach};
use evergate_proto::admin::ApplyConfigResponse;
use std::{sync::Arc, time::Duration};
use tonic::Code;

evergate_catalog::limits! {
    /// Attempts at a change while other members commit other changes of the policy. Each attempt
    /// that fails lets another change succeed.
    pub(super) const MAX_ATTEMPTS: usize = 32;
}

/// The options that all calls which change the policy have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// Change only this version.
    pub(super) expected: Option<u64>,
    /// Only report the effects.
    pub(super) dry_run: bool,
    force: bool,
    confirm_within: Option<Duration>,
}

pub(super) fn options(
    expected: Option<u64>,
    dry_run: bool,
    force: bool,
    confirm_within_seconds: u32,
) -> Result<Terms, AdminError> {
    Ok(Terms {
        expected,
        dry_run,
        force,
        confirm_within: trial::time_limit(confirm_within_seconds)?,
    })
}

impl From<ChangeError> for DocumentError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(Refused::Faults(faults)) => Self::Faults(faults),
            other => Self::Other(other.into()),
        }
    }
}

impl PolicyCall<'_> {
    /// Replaces some tables, and audits that if it changes anything. `warnings` are those about the
    /// request.
    pub(super) async fn change(
        &self,
        (tables, given, forced): (&PresentTables, &Policy, &Forced),
        origin: Origin,
        terms: Terms,
        mut warnings: Vec<String>,
    ) -> Result<ApplyConfigResponse, DocumentError> {
        let mut retries = 1..MAX_ATTEMPTS;
        let (before, (version, review)) = loop {
            let (version, before) = self.node.versioned_policy();
            let change = Change {
                // The door refuses it even if the expected version just has not arrived here yet.
                version: terms.expected.unwrap_or(version),
                before: Arc::clone(&before),
                tables: tables.clone(),
                given: given.clone(),
                ambiguities: Vec::new(),
                origin,
                author: self.call.caller.name.clone(),
                force: terms.force,
                forced: forced.clone(),
                confirm_within: terms.confirm_within,
                hook_refusal: None,
            };
            match self.attempt(change, terms).await {
                Err(DocumentError::Other(AdminError::Superseded(_)))
                    if terms.expected.is_none() && retries.next().is_some() => {}
                done => break (before, done?),
            }
        };
        warnings.retain(|warning| !review.warnings.contains(warning));
        warnings.extend(review.warnings);
        warnings.extend(self.warnings_of_host(&review.after));
        Ok(ApplyConfigResponse {
            version,
            warnings,
            changed: !review.changes.is_empty(),
            changes: to_proto(review.changes, &before, &review.after),
            losses: review.losses,
            loss_count: review.loss_count,
            effects: review.effects,
            confirm_by_ms: trial::deadline_ms(self.node),
        })
    }

    /// Returns the version that is in force afterwards, and what the change does.
    async fn attempt(&self, change: Change, terms: Terms) -> Result<(u64, Review), DocumentError> {
        let version = change.version;
        let admitted = match policy::admit(self.node, change).await {
            Ok(admitted) => admitted,
            Err(ChangeError::Refused(Refused::Unforced {
                why, mut review, ..
            })) if terms.dry_run => {
                let warning = format!("warning: this is refused unless it is forced: {why}");
                review.warnings.push(warning);
                return Ok((version, *review));
            }
            Err(refused) => {
                let why = refused.to_string();
                let error = DocumentError::from(refused);
                self.note_refusal(terms, error.code(), &why);
                return Err(error);
            }
        };
        let changes = &admitted.review().changes;
        if terms.dry_run || changes.is_empty() {
            return Ok((version, admitted.into_review()));
        }
        let audited = Audited::begin(self.node, &self.call, &self.arguments).await?;
        let applied = policy::apply(self.node, &admitted).await;
        match applied.map_err(AdminError::from) {
            Ok(version) => {
                let done = format!("version {version}: {}", describe(changes));
                audited.end(Code::Ok, &done, false);
                Ok((version, admitted.into_review()))
            }
            Err(error) => {
                audited.end(error.code(), &error, error.code() != Code::Unavailable);
                Err(error.into())
            }
        }
    }

    /// What this host's routes have against a policy.
    fn warnings_of_host(&self, after: &Policy) -> Vec<String> {
        let Some(here) = self.here else {
            return Vec::new();
        };
        let members = reach::known_members(self.node.replica.cluster());
        let all = here.reached_otherwise(after, &members);
        Vec::from_iter(all.iter().map(|text| format!("warning: {text}")))
    }
}
