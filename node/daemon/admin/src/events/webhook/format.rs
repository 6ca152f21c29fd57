//! The bodies that receivers of webhooks accept. In each, quoted text stays text.

use super::report::Report;
use evergate_proto::admin::Alert;
use evergate_text::precise_moment;
use hyper::Uri;
use serde_json::{Value, json};
use std::time::Duration;
use url::form_urlencoded;

evergate_catalog::limits! {
    /// Time after which Alertmanager gets the alerts again. It resolves an alert that is not
    /// repeated within its `resolve_timeout`.
    const RESEND: Duration = Duration::from_secs(30);
}

const SLACK: [&str; 2] = ["hooks.slack.com", "hooks.slack-gov.com"];

/// The domains of Teams' workflows, and of the connectors before them.
const TEAMS: [&str; 6] = [
    "api.powerplatform.com",
    "api.powerautomate.com",
    "flow.microsoft.com",
    "logic.azure.com",
    "logic.azure.us",
    "webhook.office.com",
];

/// The kind of a receiver.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Our own object, for programs and for the chats that show its field `text`.
    Json,
    Slack,
    Teams,
    GoogleChat,
    Alertmanager {
        /// Keeps the alerts of several clusters apart. Empty if the URL names none.
        cluster: String,
    },
}

impl Format {
    /// The format that the receiver at this URL accepts.
    pub(super) fn of(url: &[u8]) -> Self {
        let url = Uri::try_from(url).unwrap_or_default();
        let host = url.host().unwrap_or_default().to_ascii_lowercase();
        let is_in = |domain: &str| {
            let below = host.trim_end_matches('.').strip_suffix(domain);
            below.is_some_and(|below| below.is_empty() || below.ends_with('.'))
        };
        // Slack's workflows have other paths, and take a flat object.
        if SLACK.into_iter().any(is_in) && url.path().starts_with("/services/") {
            Self::Slack
        } else if TEAMS.into_iter().any(is_in) {
            Self::Teams
        } else if is_in("chat.googleapis.com") {
            Self::GoogleChat
        } else if url.path().ends_with("/api/v2/alerts") {
            let mut query = form_urlencoded::parse(url.query().unwrap_or_default().as_bytes());
            let cluster = query.find_map(|(key, value)| (key == "cluster").then_some(value));
            Self::Alertmanager {
                cluster: cluster.unwrap_or_default().into_owned(),
            }
        } else {
            Self::Json
        }
    }

    /// The longest time without a message, if there is one.
    pub(super) fn longest_pause(&self, heartbeat: Duration) -> Option<Duration> {
        let heartbeat = Some(heartbeat).filter(|time| !time.is_zero());
        let resend = matches!(self, Self::Alertmanager { .. }).then_some(RESEND);
        heartbeat.into_iter().chain(resend).min()
    }

    pub(super) fn body(&self, report: &Report) -> Value {
        match self {
            Self::Json => object(report),
            Self::Slack => slack(report),
            Self::Teams => teams(report),
            Self::GoogleChat => google_chat(report),
            Self::Alertmanager { cluster } => alertmanager(report, cluster),
        }
    }
}

fn object(report: &Report) -> Value {
    let listed = |alert: &Alert| {
        json!({
            "name": alert.name,
            "subject": alert.subject,
            "text": alert.text,
            "since_ms": alert.since_ms,
        })
    };
    // In a block of code, chats with Markdown find neither mentions nor links.
    let lines = inert(&report.lines().join("\n"));
    json!({
        "kind": if report.is_change() { "change" } else { "heartbeat" },
        "member": report.member,
        "text": format!("{}\n```\n{lines}\n```", report.title()),
        "passing": report.present.traffic.as_ref().and_then(|traffic| traffic.passing),
        "alerts": Value::from_iter(report.present.alerts.iter().map(listed)),
        "cleared": Value::from_iter(report.cleared().map(listed)),
    })
}

/// An object of the type `plain_text` has no markup.
fn slack(report: &Report) -> Value {
    let section = |text: String| {
        let text = json!({ "type": "plain_text", "text": text, "emoji": false });
        json!({ "type": "section", "text": text })
    };
    json!({
        "text": escaped(&report.title()),
        "blocks": [section(report.title()), section(report.lines().join("\n"))],
    })
}

/// An Adaptive Card. A `TextRun` has no Markdown, unlike a `TextBlock`.
fn teams(report: &Report) -> Value {
    let paragraph = |text: String| {
        let run = json!({ "type": "TextRun", "text": text });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    };
    let lines = [report.title()].into_iter().chain(report.lines());
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": Value::from_iter(lines.map(paragraph)),
            },
        }],
    })
}

/// A card's paragraph is HTML, which can be escaped. The markup of a message's `text` cannot.
fn google_chat(report: &Report) -> Value {
    let lines = Vec::from_iter(report.lines().iter().map(|line| escaped(line)));
    let paragraph = json!({ "textParagraph": { "text": lines.join("<br>") } });
    json!({
        "text": report.title(),
        "cardsV2": [{ "cardId": "alerts", "card": { "sections": [{ "widgets": [paragraph] }] } }],
    })
}

/// The labels identify an alert, so the member that posts it is not among them. A raised alert has
/// no times, and so does not depend on our clock.
fn alertmanager(report: &Report, cluster: &str) -> Value {
    let firing = |name: &str, subject: &str, text: &str| {
        // Alertmanager's templates put labels and annotations into chats as they are.
        json!({
            "labels": {
                "alertname": name,
                "subject": inert(subject),
                "job": "evergate",
                "cluster": cluster,
            },
            "annotations": { "summary": inert(text), "member": report.member },
        })
    };
    let of = |alert: &Alert| firing(&alert.name, &alert.subject, &alert.text);
    let resolved = report.cleared().map(of).map(|mut alert| {
        alert["endsAt"] = precise_moment(report.now.0).into();
        alert
    });
    let heartbeat = (report.has_heartbeat).then(|| firing("heartbeat", "", "the cluster runs"));
    let raised = report.present.alerts.iter().map(of);
    Value::from_iter(raised.chain(resolved).chain(heartbeat))
}

/// Text for HTML, and for Slack's markup.
fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

/// Text for a chat that we do not know, and that may show an escape as it is. Look-alikes replace
/// the characters that begin a tag, a mention or a labelled link, or that end a block of code.
fn inert(text: &str) -> String {
    let text = text.replace('<', "‹").replace('>', "›");
    let text = text.replace('`', "'").replace("](", "] (");
    // Within a word, as in an e-mail address, the sign mentions nobody.
    let before = std::iter::once(' ').chain(text.chars());
    let each = before.zip(text.chars()).map(|pair| match pair {
        (before, '@') if !before.is_ascii_alphanumeric() => '＠',
        (_, other) => other,
    });
    each.collect()
}
