//! The versions of the policy: what each has changed, and the way back to one.

use crate::pages::{
    Failure, Page,
    command::Command,
    one,
    review::Change,
    show,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::extract::Path;
use evergate_proto::admin::{
    ChangeOptions, ConfirmConfigRequest, DiffRevisionsRequest, ListRevisionsRequest, PolicyChange,
    Revision, RollBackConfigRequest,
};

#[derive(Template)]
#[template(path = "revisions.html")]
struct List<'a> {
    visit: &'a Visit,
    revisions: Vec<Revision>,
}

pub(super) async fn list(visit: Visit) -> Page {
    let revisions = one(visit.api().list_revisions(ListRevisionsRequest {}))
        .await?
        .revisions;
    visit.render(&List {
        visit: &visit,
        revisions,
    })
}

fn parse_version(text: &str) -> Result<u64, Failure> {
    text.parse()
        .map_err(|_| Failure::not_found("There is no such version."))
}

#[derive(Template)]
#[template(path = "revision.html")]
struct Detail<'a> {
    visit: &'a Visit,
    revision: &'a Revision,
    /// Absent if the version before is not kept.
    changes: Option<Vec<PolicyChange>>,
}

pub(super) async fn page(visit: Visit, Path(version): Path<String>) -> Page {
    let version = parse_version(&version)?;
    let kept = one(visit.api().list_revisions(ListRevisionsRequest {}))
        .await?
        .revisions;
    let mut from_here = kept
        .iter()
        .skip_while(|revision| revision.version != version);
    let revision = from_here
        .next()
        .ok_or_else(|| Failure::not_found("This version is not kept."))?;
    let changes = match from_here.next() {
        Some(before) => {
            let request = DiffRevisionsRequest {
                from: before.version,
                to: Some(version),
            };
            Some(one(visit.api().diff_revisions(request)).await?.changes)
        }
        None => None,
    };
    visit.render(&Detail {
        visit: &visit,
        revision,
        changes,
    })
}

pub(super) async fn roll_back(
    Path(version): Path<String>,
    Submitted(visit, form): Submitted,
) -> Page {
    let version = parse_version(&version)?;
    let change = Change {
        visit: &visit,
        form: &form,
        title: format!("Roll back to version {version}"),
        back: format!("/revisions/{version}"),
        review: None,
    };
    let call = |options: ChangeOptions| {
        let request = RollBackConfigRequest {
            version: Some(version),
            expected_version: options.expected_version,
            dry_run: options.dry_run,
            force: options.force,
            confirm_within_seconds: options.confirm_within_seconds,
        };
        let mut api = visit.api();
        async move { one(api.roll_back_config(request)).await }
    };
    let command = Command::new(&format!("config rollback {version}"));
    change.carry_out("/revisions", command, call).await
}

/// Keeps a change that is on trial.
pub(super) async fn confirm(Submitted(visit, form): Submitted) -> Page {
    let request = ConfirmConfigRequest {
        version: form.number("version")?,
    };
    let version = one(visit.api().confirm_config(request)).await?.version;
    done("/revisions", &format!("Version {version} stays."))
}
