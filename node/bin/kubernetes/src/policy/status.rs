//! Reports the outcome for each object: by status conditions, and by an event for each change.

use super::{
    merge::Rejection,
    source::{Kind, Source},
    tunnels::Usage,
    verdict::Verdict,
};
use crate::{
    api::{ApiError, ApiServer, Namespaced},
    resources::{ResourceStatus, VpnAuthority, VpnConnection, VpnPool, VpnUser},
};
use evergate_proto::admin::{ApplyConfigResponse, ChangeKind, PolicyChange};
use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};
use kube::{
    api::{Patch, PatchParams},
    core::PartialObjectMeta,
};
use serde_json::{Value, json};

/// The entries that a message names. An event holds a kilobyte.
const MAX_NAMED: usize = 5;

/// A condition without its history.
struct Observation {
    kind: &'static str,
    holds: bool,
    reason: &'static str,
    message: String,
}

impl Observation {
    fn accepted(verdict: &Verdict) -> Self {
        let (reason, message) = match verdict {
            Verdict::Accepted(warnings) if warnings.is_empty() => ("Applied", "in force".into()),
            Verdict::Accepted(warnings) => ("AppliedWithWarnings", warnings.join("; ")),
            Verdict::Rejected(rejection) => {
                let mut message = format!("{}{}", rejection.reason, consequence(rejection));
                if !rejection.closed.is_empty() {
                    message += "; these admit nobody, and their networks stay protected: ";
                    message += &some_of(&rejection.closed);
                }
                ("Invalid", message)
            }
        };
        Self {
            kind: "Accepted",
            holds: matches!(verdict, Verdict::Accepted(_)),
            reason,
            message,
        }
    }

    fn up(usage: &Usage) -> Self {
        let children: Vec<&str> = usage.children.iter().map(String::as_str).collect();
        let (reason, message) = match (usage.ike_sas, children.is_empty()) {
            (0, _) => ("NoIkeSa", "no peer is connected".to_owned()),
            (_, true) => (
                "NoChildSa",
                "authenticated, but without a Child SA".to_owned(),
            ),
            (_, false) if usage.outage.is_some() => ("Outage", String::new()),
            (_, false) => (
                "Established",
                format!("children up: {}", children.join(", ")),
            ),
        };
        Self {
            kind: "Up",
            holds: !children.is_empty() && usage.outage.is_none(),
            reason,
            message: usage.outage.clone().unwrap_or(message),
        }
    }

    /// The condition that follows `before`.
    fn after(&self, before: Option<&Condition>, generation: Option<i64>) -> Condition {
        let status = if self.holds { "True" } else { "False" }.to_owned();
        let since = before.filter(|before| before.status == status);
        let since = since.map(|before| before.last_transition_time.clone());
        Condition {
            type_: self.kind.to_owned(),
            status,
            reason: self.reason.to_owned(),
            message: self.message.clone(),
            observed_generation: generation,
            last_transition_time: since.unwrap_or_else(|| Time(Timestamp::now())),
        }
    }
}

/// What stays in force of an invalid object, as the end of a sentence.
fn consequence(rejection: &Rejection) -> String {
    let stays = "; the previous version stays in force";
    match rejection {
        Rejection {
            fell_back: false, ..
        } => String::new(),
        Rejection { disables: true, .. } => "; the user is disabled".to_owned(),
        Rejection {
            is_unreadable: true,
            ..
        } => format!("{stays}, whatever this text says"),
        Rejection { spared, .. } if spared.is_empty() => {
            format!("{stays}, less what this one plainly takes away")
        }
        Rejection { spared, .. } => {
            format!(
                "{stays}, and these are not removed yet: {}",
                some_of(spared)
            )
        }
    }
}

/// The first of some items, and the number of the others.
fn some_of(all: &[String]) -> String {
    let first = all[..all.len().min(MAX_NAMED)].join(", ");
    match all.len().saturating_sub(MAX_NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// What a change does, in the member's words.
pub(super) fn summary(applied: &ApplyConfigResponse) -> String {
    let change = |change: &PolicyChange| {
        let verb = match change.kind() {
            ChangeKind::Added => "adds",
            ChangeKind::Removed => "removes",
            _ => "changes",
        };
        match &change.name[..] {
            "" => format!("{verb} {}", change.table),
            name => format!("{verb} {} {name:?}", change.table),
        }
    };
    let changes = Vec::from_iter(applied.changes.iter().map(change));
    let mut parts = vec![some_of(&changes)];
    parts.extend(applied.effects.iter().map(|effect| effect.text.clone()));
    if let Some(first) = applied.losses.first() {
        parts.push(format!(
            "SAs that lose access: {}, first one of connection {:?} ({})",
            applied.loss_count, first.connection, first.reason
        ));
    }
    parts.join("; ")
}

/// Records a verdict on a ConfigMap, which has no status.
pub(super) async fn announce(api: &ApiServer, source: &Source, key: &str, verdict: &Verdict) {
    let Observation {
        holds,
        reason,
        message,
        ..
    } = Observation::accepted(verdict);
    let note = format!("{key}: {message}");
    api.publish(&source.object, holds, reason, &note).await;
}

/// Brings a custom resource's status up to date, and returns whether that took a write.
pub(super) async fn update(
    api: &ApiServer,
    source: &mut Source,
    verdict: &Verdict,
    usage: Option<Usage>,
) -> Result<bool, ApiError> {
    let Some(resource) = &mut source.resource else {
        return Ok(false);
    };
    // Another entry may have the name of one that is left out.
    let is_left_out = matches!(verdict, Verdict::Rejected(own) if !own.fell_back);
    let usage = usage.map(|usage| if is_left_out { Usage::default() } else { usage });
    let before = &resource.status;
    let mut status = ResourceStatus {
        conditions: Vec::new(),
        ike_sas: usage.as_ref().map(|usage| usage.ike_sas),
        last_accepted_spec: match verdict {
            Verdict::Accepted(_) => Some(resource.spec.clone()),
            _ => before.last_accepted_spec.clone(),
        },
    };
    let mut news = Vec::new();
    let observations = [Observation::accepted(verdict)].into_iter();
    for observation in observations.chain(usage.as_ref().map(Observation::up)) {
        let before = before
            .conditions
            .iter()
            .find(|c| c.type_ == observation.kind);
        status
            .conditions
            .push(observation.after(before, resource.generation));
        // That a new object has no tunnel yet needs no event.
        let expected = before.is_none() && observation.kind == "Up" && !observation.holds;
        if !expected && before.is_none_or(|before| before.message != observation.message) {
            news.push(observation);
        }
    }
    if status == *before {
        return Ok(false);
    }
    let version = &source.object.resource_version;
    let patch = json!({ "metadata": { "resourceVersion": version }, "status": status });
    let name = source.object.name.as_deref().unwrap_or_default();
    let written = match source.kind {
        Kind::Connection => write::<VpnConnection>(api, name, patch).await?,
        Kind::Authority => write::<VpnAuthority>(api, name, patch).await?,
        Kind::Pool => write::<VpnPool>(api, name, patch).await?,
        Kind::User(_) => write::<VpnUser>(api, name, patch).await?,
        Kind::ConfigMap(_) => return Ok(false),
    };
    resource.status = status;
    // The next write needs the version that this one has made.
    source.object.resource_version = written.or(version.clone());
    for Observation {
        kind,
        holds,
        reason,
        message,
    } in news
    {
        // Users come and go.
        let normal = holds || (kind == "Up" && source.kind != Kind::Connection);
        api.publish(&source.object, normal, reason, &message).await;
    }
    Ok(true)
}

/// Returns the object's new version, unless the object is gone.
async fn write<K: Namespaced>(
    api: &ApiServer,
    name: &str,
    patch: Value,
) -> Result<Option<String>, ApiError> {
    let objects = api.objects::<PartialObjectMeta<K>>();
    let options = PatchParams::default();
    let patch = Patch::Merge(patch);
    let patched = async {
        match objects.patch_status(name, &options, &patch).await {
            // An object that was deleted meanwhile is no fault of the API server.
            Err(kube::Error::Api(status)) if status.is_not_found() => Ok(None),
            outcome => outcome.map(|object| object.metadata.resource_version),
        }
    };
    api.call("write a status", patched).await
}
