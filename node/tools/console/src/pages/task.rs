//! The form for one of the usual jobs, between its submissions.

use super::{
    Failure,
    command::Command,
    failure::Problems,
    fields::Fields,
    review::{self, Review, Step},
    visit::Visit,
};
use evergate_proto::admin::{AddSiteResponse, ApplyConfigResponse, ChangeOptions};
use tonic::Status;

/// The response of a call that changes the policy.
pub(super) trait HasEffect {
    fn effect(self) -> ApplyConfigResponse;
}

impl HasEffect for ApplyConfigResponse {
    fn effect(self) -> ApplyConfigResponse {
        self
    }
}

impl HasEffect for AddSiteResponse {
    fn effect(self) -> ApplyConfigResponse {
        self.applied.unwrap_or_default()
    }
}

/// What `task.html` shows around the fields of a form.
pub(super) struct Task<'a> {
    pub(super) title: String,
    /// The page to return to without a change, and its title.
    pub(super) back: String,
    pub(super) back_title: String,
    pub(super) form: &'a Fields,
    pub(super) problems: Problems,
    pub(super) review: Option<Review>,
}

impl<'a> Task<'a> {
    pub(super) fn new(title: &str, (back, back_title): (&str, &str), form: &'a Fields) -> Self {
        Self {
            title: title.to_owned(),
            back: back.to_owned(),
            back_title: back_title.to_owned(),
            form,
            problems: Problems::default(),
            review: None,
        }
    }

    /// Makes the change by `call` if the person has consented to its review, and returns the
    /// response. Otherwise the task gets its review or its problems.
    pub(super) async fn submit<T: HasEffect, F: Future<Output = Result<T, Status>>>(
        &mut self,
        visit: &Visit,
        command: Command,
        fields: &[&str],
        call: impl Fn(ChangeOptions) -> F,
    ) -> Result<Option<T>, Failure> {
        if !self.problems.is_empty() {
            return Ok(None);
        }
        let done = match call(review::dry_run()).await {
            Err(status) => Err(status),
            Ok(trial) => match review::next(visit, self.form, trial.effect()).await? {
                Step::Apply(options) => call(options).await,
                Step::Review(review) => {
                    self.review = Some(Review { command, ..*review });
                    return Ok(None);
                }
            },
        };
        self.outcome(done, fields)
    }

    /// Returns a call's response, or else gives the task the problems of these fields.
    pub(super) fn outcome<T>(
        &mut self,
        done: Result<T, Status>,
        fields: &[&str],
    ) -> Result<Option<T>, Failure> {
        match done {
            Ok(response) => return Ok(Some(response)),
            Err(status) => self.problems = Problems::among(status, fields)?,
        }
        Ok(None)
    }
}
