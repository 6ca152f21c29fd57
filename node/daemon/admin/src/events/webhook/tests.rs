use super::{format::Format, report::MAX_TEXT, report::Report};
use evergate_model::UnixMillis;
use evergate_proto::admin::{Alert, ListAlertsResponse};
use serde_json::{Value, json};
use std::time::Duration;

/// An identity with the markup of every chat.
const STRANGER: &str = "<!channel> <users/all> <at>all</at> ``` @all [help](https://a.test) \
                        <https://a.test|help> &lt;";

const CHATS: [Format; 3] = [Format::Slack, Format::Teams, Format::GoogleChat];

fn alert(subject: &str, text: &str) -> Alert {
    Alert {
        name: "tunnel-outage".into(),
        subject: subject.into(),
        text: text.into(),
        since_ms: 7,
    }
}

fn body(format: &Format, before: &[Alert], present: &[Alert]) -> Value {
    let mut response = ListAlertsResponse::default();
    response.alerts.extend_from_slice(present);
    response.traffic.get_or_insert_default().text = "no traffic passes".into();
    format.body(&Report {
        member: "m1",
        before,
        present: &response,
        has_heartbeat: false,
        now: UnixMillis(1_000_000_000_250),
    })
}

fn alertmanager(cluster: &str) -> Format {
    Format::Alertmanager {
        cluster: cluster.into(),
    }
}

#[test]
fn the_url_tells_the_format() {
    for (url, format) in [
        ("hooks.slack.com/services/T0/B0/x", Format::Slack),
        ("Hooks.Slack.com.:443/services/T0/B0/x", Format::Slack),
        ("hooks.slack.com/triggers/T0/1/x", Format::Json),
        ("hooks.slack.com.test/services/T0", Format::Json),
        ("a.0.environment.api.powerplatform.com/x?y", Format::Teams),
        ("prod-1.westus.logic.azure.com:443/x", Format::Teams),
        ("company.webhook.office.com/webhookb2/x", Format::Teams),
        ("biologic.azure.com/x", Format::Json),
        ("chat.googleapis.com/v1/spaces/A?key=k", Format::GoogleChat),
        ("[::1]:9093/api/v2/alerts", alertmanager("")),
        ("a.test/am/api/v2/alerts?x&cluster=b", alertmanager("b")),
        ("a.test/hook?to=/api/v2/alerts", Format::Json),
    ] {
        let url = format!("https://{url}");
        assert_eq!(Format::of(url.as_bytes()), format, "{url}");
    }
}

#[test]
fn a_strangers_identity_stays_text_in_every_format() {
    let of = |format: Format| body(&format, &[], &[alert("branch", STRANGER)]);
    let title = "Evergate at m1; alerts: 1";
    let line = format!("raised: {STRANGER}");

    let slack = of(Format::Slack);
    let text = format!("no traffic passes\n{line}");
    let plain = json!({ "type": "plain_text", "text": text, "emoji": false });
    assert_eq!(slack["text"], title);
    assert_eq!(slack["blocks"][1]["text"], plain);

    let teams = of(Format::Teams);
    let inlines = &teams["attachments"][0]["content"]["body"][2]["inlines"];
    assert_eq!(*inlines, json!([{ "type": "TextRun", "text": line }]));

    let chat = of(Format::GoogleChat);
    let widget = &chat["cardsV2"][0]["card"]["sections"][0]["widgets"][0];
    let html = "no traffic passes<br>raised: &lt;!channel&gt; &lt;users/all&gt; \
                &lt;at&gt;all&lt;/at&gt; ``` @all [help](https://a.test) \
                &lt;https://a.test|help&gt; &amp;lt;";
    assert_eq!(chat["text"], title);
    assert_eq!(widget["textParagraph"]["text"], html);

    let inert = "‹!channel› ‹users/all› ‹at›all‹/at› ''' ＠all [help] (https://a.test) \
                 ‹https://a.test|help› &lt;";
    let own = of(Format::Json);
    let text = format!("{title}\n```\nno traffic passes\nraised: {inert}\n```");
    assert_eq!(own["text"], text);
    assert_eq!(own["alerts"][0]["text"], STRANGER);
    assert_eq!(of(alertmanager(""))[0]["annotations"]["summary"], inert);
}

#[test]
fn an_alert_cannot_forge_a_line() {
    let slack = body(&Format::Slack, &[], &[alert("a", "x\ncleared: y")]);
    let text = &slack["blocks"][1]["text"]["text"];
    assert_eq!(text, "no traffic passes\nraised: x cleared: y");
}

#[test]
fn a_mass_outage_fits_into_one_message_of_each_chat() {
    let short = "member a does not answer".to_owned();
    for text in [short, "&".repeat(600), "🔥".repeat(600), "\"".repeat(90)] {
        let all = Vec::from_iter((0..1_000).map(|n| alert(&n.to_string(), &text)));
        for format in CHATS {
            let bytes = body(&format, &[], &all).to_string().len();
            // Teams has the lowest limit.
            assert!(bytes < 28_000, "{format:?} gets {bytes} bytes");
        }
        let slack = body(&Format::Slack, &[], &all);
        let shown = slack["blocks"][1]["text"]["text"].as_str().unwrap();
        let further = all.len() - shown.matches("raised: ").count();
        assert!(shown.encode_utf16().count() <= MAX_TEXT);
        assert!(shown.ends_with(&format!("\n{further} further changes; see ctl alerts")));
        let listed = &body(&Format::Json, &[], &all)["alerts"];
        assert_eq!(listed.as_array().unwrap().len(), all.len());
    }
}

#[test]
fn a_program_is_told_what_is_raised_and_what_has_ended() {
    let (before, present) = ([alert("a", "A"), alert("b", "B")], [alert("b", "C")]);
    let own = body(&Format::Json, &before, &present);
    let listed = |subject: &str, text: &str| {
        let name = "tunnel-outage";
        json!([{ "name": name, "subject": subject, "text": text, "since_ms": 7 }])
    };
    assert_eq!(own["kind"], "change");
    assert_eq!(own["alerts"], listed("b", "C"));
    assert_eq!(own["cleared"], listed("a", "A"));
    assert_eq!(body(&Format::Json, &before, &before)["kind"], "heartbeat");

    let posted = body(&alertmanager("paris"), &before, &present);
    let labels = |subject: &str| {
        json!({
            "alertname": "tunnel-outage", "subject": subject, "job": "evergate", "cluster": "paris",
        })
    };
    assert_eq!(posted[0]["labels"], labels("b"));
    assert_eq!(posted[0].get("endsAt"), None);
    assert_eq!(posted[1]["labels"], labels("a"));
    assert_eq!(posted[1]["endsAt"], "2001-09-09T01:46:40.250Z");
}

#[test]
fn only_alertmanager_gets_repetitions_without_a_heartbeat() {
    let pauses = |format: Format| {
        [0, 5, 600].map(|heartbeat| {
            let pause = format.longest_pause(Duration::from_secs(heartbeat));
            pause.map(|pause| pause.as_secs())
        })
    };
    assert_eq!(pauses(Format::Slack), [None, Some(5), Some(600)]);
    assert_eq!(pauses(alertmanager("")), [Some(30), Some(5), Some(30)]);
}
