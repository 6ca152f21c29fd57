//! The review of a change: a dry run whose diff and losses the person sees before the change.
//!
//! The console keeps nothing between the two requests. The review's form has a tag of the input and
//! of its diff, and the change is applied only if a second dry run gives the same tag. The tag also
//! covers what others have done to the same entries, so nobody overwrites a change unseen.

use super::{
    Failure, Page,
    command::Command,
    conflicts::Conflicts,
    fields::Fields,
    show,
    visit::{Visit, done},
};
use askama::Template;
use evergate_proto::admin::{ApplyConfigResponse, ChangeOptions, PolicyEffectKind};
use prost::Message;
use std::collections::BTreeSet;
use tonic::Status;

/// The time after which a change on trial is rolled back, in seconds.
const TRIAL_SECONDS: u32 = 300;

/// The fields that the review itself adds to a form.
const OWN_FIELDS: [&str; 4] = ["opened", "reviewed", "apply", "trial"];

/// A change that awaits the person's consent.
pub(super) struct Review {
    pub(super) effect: ApplyConfigResponse,
    pub(super) tag: String,
    pub(super) conflicts: Conflicts,
    /// Whether the person has asked for a trial.
    pub(super) is_trial: bool,
    /// Whether the person has consented to a review that differs from this one.
    pub(super) has_changed: bool,
    /// Whether the present version is on trial. The change confirms it, or joins its trial.
    pub(super) follows_trial: bool,
    /// The command for the same change; empty if the form has none.
    pub(super) command: Command,
}

impl Review {
    /// Whether SAs lose their access or their gateway.
    pub(super) fn ends_tunnels(&self) -> bool {
        self.effect.loss_count > 0 || self.effect.changes.iter().any(|change| change.ike_sas > 0)
    }

    /// Whether people reach less than before, although their tunnels may stay up.
    pub(super) fn takes_access_away(&self) -> bool {
        let mut effects = self.effect.effects.iter();
        effects.any(|effect| effect.kind() == PolicyEffectKind::AccessLost)
    }
}

pub(super) enum Step {
    Review(Box<Review>),
    /// The person has consented: make the call with these options.
    Apply(ChangeOptions),
}

/// The options of the dry run. Its diff is with the present version, whatever others have changed
/// since the form was opened. The review shows the tunnels that would end, so the
/// person's consent replaces `force`.
pub(super) fn dry_run() -> ChangeOptions {
    ChangeOptions {
        expected_version: None,
        dry_run: true,
        force: true,
        confirm_within_seconds: 0,
    }
}

/// Decides what follows a dry run that has given `effect`.
pub(super) async fn next(
    visit: &Visit,
    form: &Fields,
    effect: ApplyConfigResponse,
) -> Result<Step, Failure> {
    let conflicts = Conflicts::of(visit, &effect).await?;
    // The review's page may have the same fields in another order, and further empty ones.
    let input = form
        .pairs()
        .filter(|(name, value)| !OWN_FIELDS.contains(name) && !value.is_empty());
    let input = BTreeSet::from_iter(input).into_iter();
    let input = input.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    // The numbers of SAs change by themselves. Only whether there are any counts.
    let diff = effect.changes.iter().cloned().map(|mut change| {
        change.ike_sas = change.ike_sas.min(1);
        change.encode_to_vec()
    });
    let follows_trial = visit.status.confirm_by_ms.is_some();
    let facts = [effect.loss_count > 0, follows_trial].map(u8::from);
    let warnings = effect.warnings.concat().into_bytes();
    let kinds = effect.effects.iter().flat_map(|e| e.kind.to_be_bytes());
    let rest = [
        facts.into(),
        warnings,
        kinds.collect(),
        conflicts.fingerprint(),
    ];
    let diff = Vec::from_iter(diff.chain(rest));
    let tag = visit.tag(input.chain(diff.iter().map(Vec::as_slice)));
    if !form.has("apply") || form.get("reviewed") != tag {
        return Ok(Step::Review(Box::new(Review {
            effect,
            tag,
            conflicts,
            is_trial: form.has("trial"),
            has_changed: form.has("apply"),
            follows_trial,
            command: Command::default(),
        })));
    }
    Ok(Step::Apply(ChangeOptions {
        dry_run: false,
        confirm_within_seconds: if form.has("trial") { TRIAL_SECONDS } else { 0 },
        expected_version: Some(effect.version),
        ..dry_run()
    }))
}

/// Leads to the page at `path` after a change.
pub(super) fn applied(path: &str, change: &ApplyConfigResponse) -> Page {
    done(
        path,
        &format!("The change is in force, as version {}.", change.version),
    )
}

/// A change that needs no input, such as a removal.
#[derive(Template)]
#[template(path = "change.html")]
pub(super) struct Change<'a> {
    pub(super) visit: &'a Visit,
    pub(super) form: &'a Fields,
    pub(super) title: String,
    /// The page to return to without the change.
    pub(super) back: String,
    pub(super) review: Option<Review>,
}

impl Change<'_> {
    /// Shows the review, or else applies the change by `call` and leads to the page at `after`.
    pub(super) async fn carry_out<F>(
        mut self,
        after: &str,
        command: Command,
        call: impl Fn(ChangeOptions) -> F,
    ) -> Page
    where
        F: Future<Output = Result<ApplyConfigResponse, Status>>,
    {
        match next(self.visit, self.form, call(dry_run()).await?).await? {
            Step::Apply(options) => applied(after, &call(options).await?),
            Step::Review(review) => {
                self.review = Some(Review { command, ..*review });
                self.visit.render(&self)
            }
        }
    }
}
