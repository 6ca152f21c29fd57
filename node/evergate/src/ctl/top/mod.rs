//! `evergate ctl top`: the cluster at a glance, live.

mod state;
#[cfg(test)]
mod tests;
mod view;

use super::{CtlArgs, connect::connect_from, error::CtlError, error_message, listed::collect};
use evergate_proto::admin::{
    GetStatusRequest, ListGatewaysRequest, ListMembersRequest, ListTrafficRequest,
    WatchEventsRequest,
};
use evergate_tasks::Task;
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event, KeyCode, KeyModifiers},
};
use state::{Sample, State};
use std::{
    io::{self, IsTerminal},
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::timeout,
};

/// The time that a member may take for one sample before its figures are shown as stale.
const PATIENCE: Duration = Duration::from_secs(3);

/// A reason to draw again, or to stop.
enum Input {
    Sample(Box<Sample>),
    Failure(CtlError),
    Resize,
    Quit,
}

/// The generation of the cluster, and the number of the last event that was read in it.
type Position = Option<(u64, u64)>;

/// Shows the cluster until the user quits. Continues at another server if one fails.
pub(super) async fn run(arguments: &CtlArgs) -> Result<String, CtlError> {
    if arguments.json || !io::stdout().is_terminal() {
        return Err(CtlError::NoTerminal);
    }
    let mut position = None;
    let state = State::new(sample(arguments, 0, &mut position).await?);
    let mut terminated = signal(SignalKind::terminate()).map_err(CtlError::Runtime)?;
    let failed = |error| CtlError::file("use", "the terminal", error);
    let mut terminal = ratatui::try_init().map_err(failed)?;
    let (inputs, received) = mpsc::channel(16);
    let keys = inputs.clone();
    // The thread blocks on the terminal, and ends with the process.
    let reader = Task::essential("keys").spawn_thread(move || read_keys(&keys));
    reader.map_err(CtlError::Runtime)?;
    let shown = tokio::select! {
        shown = show(&mut terminal, state, received) => shown,
        () = poll(arguments, position, inputs) => Ok(()),
        _ = terminated.recv() => Ok(()),
    };
    ratatui::restore();
    shown.map(|()| String::new()).map_err(failed)
}

async fn show(
    terminal: &mut DefaultTerminal,
    mut state: State,
    mut inputs: mpsc::Receiver<Input>,
) -> io::Result<()> {
    loop {
        terminal.draw(|frame| view::draw(frame, &state))?;
        match inputs.recv().await {
            Some(Input::Sample(sample)) => state.update(*sample),
            Some(Input::Failure(error)) => state.failure = Some(error.to_string()),
            Some(Input::Resize) => {}
            Some(Input::Quit) | None => return Ok(()),
        }
    }
}

fn read_keys(inputs: &mpsc::Sender<Input>) {
    while let Ok(event) = event::read() {
        match event {
            Event::Resize(..) => drop(inputs.blocking_send(Input::Resize)),
            Event::Key(key) => match (key.code, key.modifiers) {
                (KeyCode::Char('q') | KeyCode::Esc, _)
                | (KeyCode::Char('c'), KeyModifiers::CONTROL) => break,
                _ => {}
            },
            _ => {}
        }
    }
    let _ = inputs.blocking_send(Input::Quit);
}

async fn poll(arguments: &CtlArgs, mut position: Position, inputs: mpsc::Sender<Input>) {
    let mut failures = 0;
    loop {
        tokio::time::sleep(arguments.watching.interval).await;
        let input = match timeout(PATIENCE, sample(arguments, failures, &mut position)).await {
            Ok(Ok(sample)) => Input::Sample(Box::new(sample)),
            Ok(Err(error)) => Input::Failure(error),
            Err(_) => Input::Failure(CtlError::Refused("the member does not answer".into())),
        };
        failures += usize::from(matches!(input, Input::Failure(_)));
        if inputs.send(input).await.is_err() {
            return;
        }
    }
}

/// Asks a member for the present state, and for the events after `position`, which it advances.
async fn sample(
    arguments: &CtlArgs,
    server: usize,
    position: &mut Position,
) -> Result<Sample, CtlError> {
    let mut client = connect_from(arguments, server).await?;
    let calls = async {
        let status = client.get_status(GetStatusRequest {}).await?.into_inner();
        let members = client.list_members(ListMembersRequest {}).await?;
        let gateways = client.list_gateways(ListGatewaysRequest {}).await?;
        let (observed, traffic) = tokio::join!(
            super::observed::summary(client.clone(), arguments),
            client.list_traffic(ListTrafficRequest {})
        );
        let known = position.filter(|(generation, _)| *generation == status.generation);
        let after = known.map(|(_, number)| number);
        // Past handshakes are of no interest, but past takeovers are.
        let counted = state::COUNTED.iter().filter(|_| after.is_some());
        let request = WatchEventsRequest {
            after,
            kinds: counted
                .chain(state::LOGGED)
                .map(ToString::to_string)
                .collect(),
            ..WatchEventsRequest::default()
        };
        let events = collect(client.watch_events(request).await?).await?;
        let last = events.last().map(|event| event.number).max(after);
        *position = Some((status.generation, status.last_event.max(last.unwrap_or(0))));
        Ok::<_, tonic::Status>(Sample {
            status,
            members: members.into_inner().members,
            gateways: gateways.into_inner().gateways,
            traffic: traffic?.into_inner().members,
            outage: observed
                .filter(|seen| seen.passing == Some(false))
                .map(|seen| seen.text),
            events,
        })
    };
    calls
        .await
        .map_err(|status| error_message(arguments, &status))
}
