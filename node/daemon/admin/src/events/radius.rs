//! Alerts about RADIUS, from what members have reported and from the Stops that wait.

use super::condition::Found;
use evergate_model::UnixMillis;
use evergate_state::{SessionStage, State};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The age of an unacknowledged Stop at which accounting counts as stuck.
const STUCK: Duration = Duration::from_secs(120);

/// Returns the RADIUS problems. Ignores the last report of an `unreachable` member, which may no
/// longer be true.
pub(super) fn failures(state: &State, unreachable: &[Found], now: UnixMillis) -> Vec<Found> {
    let mut silent: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, member) in state.members() {
        if !unreachable.iter().any(|(_, subject, _)| subject == name) {
            for server in &member.silent_servers {
                silent.entry(server).or_default().push(name);
            }
        }
    }
    let silent = silent.into_iter().map(|(server, members)| {
        let members = members.join(", ");
        let text = format!("RADIUS server {server} does not answer {members}");
        ("radius-silent", server.to_owned(), text)
    });
    let stuck = state
        .sessions()
        .filter_map(|(_, session)| match session.stage {
            SessionStage::Settled(_, at) if now.since(at) > STUCK => session.accounted_by.as_ref(),
            _ => None,
        });
    let stuck = stuck.collect::<BTreeSet<_>>().into_iter().map(|group| {
        let text = format!("RADIUS group {group} leaves Stops unacknowledged for over {STUCK:?}");
        ("accounting-stuck", group.clone(), text)
    });
    silent.chain(stuck).collect()
}
