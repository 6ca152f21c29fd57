//! Posts the alerts to the policy's webhook.
//!
//! Each message has all alerts that are raised, so nothing is queued: after a failure, the present
//! state is sent.

use anyhow::ensure;
use evergate_handle::{MemberHandle, https::HttpsClient};
use evergate_ike::policy::AlertPolicy;
use evergate_monitor::{AlertKind, Monitor};
use evergate_proto::admin::{Alert, ListAlertsResponse};
use evergate_tasks::contain_future;
use hyper::{Request, header::CONTENT_TYPE};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

evergate_catalog::limits! {
    /// Time that the webhook has to accept a message, and the pause after it has not. A receiver
    /// that hangs must not hold back later alerts.
    const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
}

const MAX_RESPONSE: usize = 64 << 10;

/// The last message that a receiver has accepted.
struct Delivered {
    to: AlertPolicy,
    alerts: Vec<Alert>,
    at: Instant,
}

/// Posts changes and heartbeats while alerts are `published`. A member that begins to publish
/// cannot know what its predecessor has delivered, and so begins with a message.
pub(crate) async fn keep(
    node: Arc<MemberHandle>,
    monitor: Arc<Monitor>,
    mut published: watch::Receiver<Option<ListAlertsResponse>>,
) {
    let report = |text| monitor.report(AlertKind::WebhookFailing, &node.name, text);
    let mut delivered: Option<Delivered> = None;
    let mut has_failed = false;
    while published.changed().await.is_ok() {
        let to = node.replica.read(|state| state.policy().alerts.clone());
        let present = published.borrow_and_update().clone();
        let Some(present) = present.filter(|_| to.webhook.is_some()) else {
            delivered = None;
            report(None);
            continue;
        };
        let last = delivered.as_ref().filter(|last| last.to == to);
        let is_due = has_failed
            || last.is_none_or(|last| !to.heartbeat.is_zero() && last.at.elapsed() >= to.heartbeat);
        let Some(body) = message(
            &node.name,
            last.map_or(&[], |last| &last.alerts),
            &present,
            is_due,
        ) else {
            continue;
        };
        let posted = contain_future("webhook", post(&to, &body)).await;
        let error = posted.and_then(Result::err);
        has_failed = error.is_some();
        report(
            error
                .map(|error| format!("{} cannot post alerts to the webhook: {error:#}", node.name)),
        );
        match has_failed {
            true => sleep(WEBHOOK_TIMEOUT).await,
            false => {
                delivered = Some(Delivered {
                    to,
                    alerts: present.alerts,
                    at: Instant::now(),
                })
            }
        }
    }
}

/// The message about a change, or else a heartbeat if one `is_due`.
fn message(
    member: &str,
    before: &[Alert],
    present: &ListAlertsResponse,
    is_due: bool,
) -> Option<Value> {
    let lacks = |all: &[Alert], alert: &Alert| {
        all.iter()
            .all(|a| (&a.name, &a.subject) != (&alert.name, &alert.subject))
    };
    let raised = Vec::from_iter(present.alerts.iter().filter(|alert| lacks(before, alert)));
    let cleared = Vec::from_iter(before.iter().filter(|alert| lacks(&present.alerts, alert)));
    let is_change = !raised.is_empty() || !cleared.is_empty();
    let traffic = present.traffic.clone().unwrap_or_default();
    let mut text = format!(
        "Evergate at {member}: {}; alerts: {}",
        traffic.text,
        present.alerts.len()
    );
    text.extend(
        raised
            .iter()
            .map(|alert| format!("\nraised: {}", alert.text)),
    );
    text.extend(
        cleared
            .iter()
            .map(|alert| format!("\ncleared: {}", alert.text)),
    );
    let object = |a: &Alert| json!({ "name": a.name, "subject": a.subject, "text": a.text, "since_ms": a.since_ms });
    (is_change || is_due).then(|| {
        json!({
            "kind": if is_change { "change" } else { "heartbeat" },
            "member": member,
            "text": text,
            "passing": traffic.passing,
            "alerts": Value::from_iter(present.alerts.iter().map(object)),
            "cleared": Value::from_iter(cleared.into_iter().map(object)),
        })
    })
}

async fn post(to: &AlertPolicy, body: &Value) -> anyhow::Result<()> {
    let authorities = to.authorities.clone();
    let client = evergate_api::blocking(move || {
        HttpsClient::new(&authorities, WEBHOOK_TIMEOUT, MAX_RESPONSE)
    })
    .await??;
    let url = to.webhook.as_ref().map_or(&[][..], |url| url.expose());
    let request = Request::post(url)
        .header(CONTENT_TYPE, "application/json")
        .body(body.to_string().into())?;
    let status = client.send(request).await?.status();
    ensure!(status.is_success(), "the receiver answers {status}");
    Ok(())
}
