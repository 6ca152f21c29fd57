//! `evergate ctl connections`: what is configured, whether it is up, and if not, why.

use super::{
    Client, CtlArgs,
    listed::{Selection, collect, moment},
    tables::table,
    timed,
};
use evergate_proto::admin::{Connection, ConnectionChild, ListConnectionsRequest, TunnelState};
use evergate_text::show::now;
use std::collections::BTreeMap;
use tonic::Status;

#[derive(Debug, clap::Args)]
pub(super) struct ConnectionsArgs {
    /// Only this connection, with all its settings
    name: Option<String>,
    /// Only connections in this state
    #[arg(long, value_parser = ["up", "down", "connecting", "unresponsive"])]
    state: Option<String>,
    /// Only sites, and no connection of remote access
    #[arg(long)]
    sites: bool,
    /// Only connections that are not up, have no Child SA, or have an outage
    #[arg(long)]
    not_working: bool,
    #[command(flatten)]
    selection: Selection,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &ConnectionsArgs,
) -> Result<String, Status> {
    let in_detail = wanted.name.is_some();
    let state = wanted.state.as_deref().unwrap_or_default().to_uppercase();
    let state = TunnelState::from_str_name(&format!("TUNNEL_STATE_{state}"));
    let request = ListConnectionsRequest {
        name: wanted.name.clone(),
        search: wanted.selection.search.clone().unwrap_or_default(),
        state: state.unwrap_or_default().into(),
        page_size: wanted.selection.limit.unwrap_or(0),
        after: wanted.selection.after.clone(),
        remote_access: wanted.sites.then_some(false),
        not_working: wanted.not_working,
    };
    let all = collect(client.list_connections(timed(arguments, request)).await?).await?;
    let head = [
        "CONNECTION",
        "STATE",
        "SAS",
        "WANTED",
        "NEXT TRY",
        "TRAFFIC",
        "BETWEEN",
    ];
    let mut text = table(head, all.iter().flat_map(rows).collect());
    for connection in &all {
        let lacks_something =
            connection.ike_sas == 0 || connection.children.iter().any(|c| c.child_sas == 0);
        if let Some(seen) = connection
            .observed
            .as_ref()
            .filter(|seen| connection.ike_sas > 0 && (in_detail || seen.outage))
        {
            text += &format!("\n{}: {}\n", connection.name, seen.text);
        }
        let uncarried = connection
            .site
            .as_ref()
            .map(|site| site.uncarried_networks.join(", "));
        if let Some(networks) = uncarried.filter(|networks| !networks.is_empty()) {
            text += &format!(
                "\n{}: the open tunnel does not carry all of {networks}\n",
                connection.name
            );
        }
        if in_detail || lacks_something {
            text.extend(
                failures(connection)
                    .iter()
                    .map(|line| format!("\n{line}\n")),
            );
        }
        if in_detail {
            text += &format!("\n{}", settings(connection));
        }
    }
    Ok(arguments.show_all(&all, text))
}

fn state(state: TunnelState) -> &'static str {
    match state {
        TunnelState::Up => "up",
        TunnelState::Unresponsive => "unresponsive",
        TunnelState::Connecting => "connecting",
        TunnelState::Down => "down",
        TunnelState::Unspecified => "unknown",
    }
}

fn traffic(c: &Connection) -> String {
    match c
        .settings
        .get("disabled")
        .is_some_and(|value| value == "true")
    {
        true => "disabled".to_owned(),
        false => super::observed::cell(c.observed.as_ref(), now()),
    }
}

/// A row for the connection, and one for each child.
fn rows(c: &Connection) -> Vec<[String; 7]> {
    let between = |ends: [Option<String>; 2]| {
        ends.map(|end| end.unwrap_or_else(|| "any".into()))
            .join(" === ")
    };
    let own = [
        c.name.clone(),
        state(c.state()).into(),
        c.ike_sas.to_string(),
        String::new(),
        String::new(),
        traffic(c),
        between(["local_addrs", "remote_addrs"].map(|key| c.settings.get(key).cloned())),
    ];
    let children = c.children.iter().map(|child| {
        [
            format!("  {}", child.name),
            match child.settings.get("mode").map(String::as_str) {
                Some("pass") => "passes".into(),
                _ => state(child.state()).into(),
            },
            child.child_sas.to_string(),
            if child.wanted { "yes" } else { "no" }.into(),
            next_try(child, now()),
            String::new(),
            between([
                child.settings.get("local_ts").cloned(),
                child.remote_networks(),
            ]),
        ]
    });
    [own].into_iter().chain(children).collect()
}

fn next_try(child: &ConnectionChild, now_ms: u64) -> String {
    let Some(attempts) = &child.attempts else {
        return "-".into();
    };
    match attempts.next_ms.and_then(|at| at.checked_sub(now_ms)) {
        _ if attempts.gave_up => "gave up".into(),
        Some(wait) if child.state() == TunnelState::Down => {
            format!("in {} s (no. {})", wait.div_ceil(1000), attempts.count + 1)
        }
        _ => format!("now (no. {})", attempts.count.max(1)),
    }
}

/// Returns the cause of a connection's last failure, and that of its children's if it differs.
fn failures(c: &Connection) -> Vec<String> {
    let explained = c.explanation.as_ref();
    let explained = explained.map(|e| (e.time_ms, &e.remote, &e.text));
    let reported = c.last_failure.as_ref();
    let last = explained.or(reported.map(|e| (e.time_ms, &e.remote, &e.text)));
    let of_connection = last.map(|(at, peer, text)| {
        format!(
            "{} last failed at {} with {peer}: {text}",
            c.name,
            moment(at)
        )
    });
    let of_children = c.children.iter().filter_map(|child| {
        let why = &child.attempts.as_ref()?.failure;
        let is_told = why.is_empty() || last.is_some_and(|(.., text)| text.starts_with(why));
        (!is_told).then(|| format!("{} of {} last failed: {why}", child.name, c.name))
    });
    of_connection.into_iter().chain(of_children).collect()
}

fn settings(connection: &Connection) -> String {
    let children = connection
        .children
        .iter()
        .map(|c| (format!("children.{}.", c.name), &c.settings));
    let tables = [(String::new(), &connection.settings)]
        .into_iter()
        .chain(children);
    let rows = tables.flat_map(|(prefix, all)| {
        let sorted = BTreeMap::from_iter(all).into_iter();
        sorted.map(move |(name, value)| [format!("{prefix}{name}"), value.clone()])
    });
    table(["SETTING", "VALUE"], rows.collect())
}
