//! The screen of `top`.

use super::state::{Rates, State, Throughput};
use crate::ctl::{cluster, listed::moment, tables};
use evergate_proto::admin::{ClusterGateway, Event, Member};
use ratatui::{
    Frame,
    layout::{
        Constraint::{Fill, Length, Max, Min},
        Layout, Rect,
    },
    style::{Style, Stylize},
    text::{Line, Text},
    widgets::{Block, Borders, Paragraph, RenderDirection, Sparkline},
};

pub(super) fn draw(frame: &mut Frame<'_>, state: &State) {
    let sample = &state.latest;
    // A title and the head of the table come on top.
    let rows = sample.members.len().max(sample.gateways.len()) + 2;
    let rows = u16::try_from(rows).unwrap_or(u16::MAX);
    let [head, charts, lists, log] =
        Layout::vertical([Length(2), Length(6), Max(rows), Min(4)]).areas(frame.area());
    frame.render_widget(summary(state), head);
    draw_charts(frame, state, charts);
    let [left, right] = Layout::horizontal([Fill(4), Fill(3)])
        .spacing(1)
        .areas(lists);
    let row = |m: &Member| member(m, state.members.get(&m.name));
    let members = sample.members.iter().map(row).collect();
    let members = tables::table(["MEMBER", "ROLE", "IKE", "LAG", "IN + OUT"], members);
    frame.render_widget(list(&members, "Members", sample.members.len()), left);
    // Gateways without an owner matter most, if not all fit.
    let mut gateways = Vec::from_iter(&sample.gateways);
    gateways.sort_by_key(|gateway| !gateway.member.is_empty());
    let gateways = gateways.into_iter().map(gateway).collect();
    let gateways = tables::table(["GATEWAY", "MEMBER", "EPOCH", "IKE", "CHILD"], gateways);
    frame.render_widget(list(&gateways, "Gateways", sample.gateways.len()), right);
    let events: Text<'_> = state
        .log
        .iter()
        .take(log.height.into())
        .map(event)
        .collect();
    let title = "Takeovers, members and alerts (UTC, newest first)";
    frame.render_widget(Paragraph::new(events).block(titled(title)), log);
}

fn summary(state: &State) -> Text<'static> {
    let status = &state.latest.status;
    let cluster = tables::cluster_line(status);
    let first = Line::from(format!("{}: {cluster} (q quits)", status.member)).bold();
    let second = match (&state.failure, &state.latest.outage) {
        (Some(failure), _) => Line::from(format!("STALE: {failure}")).red().bold(),
        (None, Some(outage)) => Line::from(outage.clone()).red().bold(),
        (None, None) => Line::from(format!(
            "{} IKE SAs, {} half-open, {} Child SAs; {} dropped packets/s",
            status.ike_established,
            status.ike_half_open,
            status.children,
            state.rates.front().map_or(0, |rates| rates.traffic.drops),
        )),
    };
    match status.without_majority_ms {
        Some(_) => Text::from(vec![first.red(), second]),
        None => Text::from(vec![first, second]),
    }
}

fn draw_charts(frame: &mut Frame<'_>, state: &State, area: Rect) {
    let now = state.rates.front().copied().unwrap_or_default();
    let at_least = if now.is_lower_bound { "≥" } else { "" };
    let (handshakes, failures) = (now.handshakes, now.failures);
    let titles = [
        format!("In {}", bit_rate(now.traffic.bits_in)),
        format!("Out {}", bit_rate(now.traffic.bits_out)),
        format!("Handshakes {at_least}{handshakes}/s, {failures} fail"),
    ];
    let values: [fn(&Rates) -> u64; 3] = [
        |r| r.traffic.bits_in,
        |r| r.traffic.bits_out,
        |r| r.handshakes,
    ];
    let areas = Layout::horizontal([Fill(1); 3]).spacing(1).split(area);
    for ((title, value), area) in titles.iter().zip(values).zip(areas.iter()) {
        let chart = Sparkline::default()
            .data(state.rates.iter().take(area.width.into()).map(value))
            .direction(RenderDirection::RightToLeft)
            .style(Style::new().cyan())
            .block(titled(title));
        frame.render_widget(chart, *area);
    }
}

fn titled(title: &str) -> Block<'static> {
    let title = format!("{title} ").bold();
    Block::new().borders(Borders::TOP).title(title)
}

fn list<'a>(table: &'a str, name: &str, count: usize) -> Paragraph<'a> {
    Paragraph::new(table).block(titled(&format!("{name}: {count}")))
}

fn member(member: &Member, traffic: Option<&Throughput>) -> [String; 5] {
    let role = if member.draining {
        "draining"
    } else {
        cluster::role(member)
    };
    [
        member.name.clone(),
        role.to_owned(),
        member.ike_sas.to_string(),
        member.lag.map_or_else(|| "-".into(), |lag| lag.to_string()),
        traffic.map_or_else(|| "-".into(), |t| bit_rate(t.bits_in + t.bits_out)),
    ]
}

fn gateway(gateway: &ClusterGateway) -> [String; 5] {
    let or = |text: &str, other: &str| if text.is_empty() { other } else { text }.to_owned();
    [
        or(&gateway.name, &gateway.id.to_string()),
        or(&gateway.member, "NONE"),
        gateway.epoch.to_string(),
        gateway.ike_sas.to_string(),
        gateway.children.to_string(),
    ]
}

fn event(event: &Event) -> Line<'static> {
    let moment = moment(event.time_ms);
    let time = moment.rsplit('T').next().unwrap_or_default();
    let (time, millis) = (time.trim_end_matches('Z'), event.time_ms % 1000);
    let about = [event.gateway.as_str(), event.member.as_str()].join(" ");
    let (kind, about) = (&event.kind, about.trim());
    Line::from(format!("{time}.{millis:03} {kind} {about}: {}", event.text))
}

/// Bits per second, with a decimal prefix.
fn bit_rate(bits: u64) -> String {
    let units = [(1_000_000_000, "G"), (1_000_000, "M"), (1000, "k")];
    match units.into_iter().find(|(size, _)| bits >= *size) {
        Some((size, prefix)) => format!("{:.1} {prefix}bit/s", bits as f64 / size as f64),
        None => format!("{bits} bit/s"),
    }
}
