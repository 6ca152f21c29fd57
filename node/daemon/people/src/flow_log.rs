//! The flow log: a JSON line for the beginning and the end of each flow of a virtual address.
//!
//! A thread of its own reads the notifications of connection tracking and writes the file. If the
//! thread falls behind, the kernel drops notifications, and no packet waits.

use anyhow::Context;
use evergate_catalog::log;
use evergate_gateway::{clock::calendar, log::ReplicatedLog};
use evergate_handle::MemberHandle;
use evergate_host::conntrack::{FlowDump, FlowEvents, FlowKey, FlowNotice, Reading, Tracking};
use evergate_model::UnixMillis;
use evergate_state::{AddressHolder, Owner};
use evergate_tasks::Task;
use evergate_text::precise_moment;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, OpenOptions},
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Flows whose user the flow log remembers, in about 300 bytes each. The end of a further flow
    /// is not logged.
    const MAX_LOGGED_FLOWS: usize = 1 << 18;
}

/// Notifications whose lines are written together.
const BATCH: usize = 512;

/// Milliseconds after which an idle thread looks whether the member stops.
const WAIT_MS: u16 = 500;

/// Interval between reports of losses, and between checks of the kernel's table.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the flow log of a member.
///
/// # Errors
/// If the file cannot be written, or the kernel cannot track connections.
pub fn start(running: &MemberHandle, path: &Path, tun: &str) -> anyhow::Result<()> {
    let setting = || {
        format!(
            "[telemetry] has flow_log = {:?}",
            path.display().to_string()
        )
    };
    open(path).with_context(|| format!("{}, which cannot be written", setting()))?;
    let mut tracking = Tracking::new(tun);
    let events = tracking.start().and_then(|()| FlowEvents::open_for_log());
    let events =
        events.with_context(|| format!("{}, but connections cannot be tracked", setting()))?;
    let writer = Writer {
        path: path.to_owned(),
        events,
        tracking,
        log: running.log.clone(),
        me: running.me.clone(),
        flows: Flows::default(),
        has_overflowed: false,
        failure: None,
    };
    let stop = running.stopping.clone();
    let (done, ended) = oneshot::channel::<()>();
    Task::contained("flow-log").spawn_thread(move || {
        writer.run(&stop);
        drop(done);
    })?;
    Task::contained("flow-log").spawn_tracked(&running.tasks, ended);
    Ok(())
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o640).open(path)
}

/// Appends whole lines, or nothing. The file is opened each time, so it may be renamed or removed.
fn append(path: &Path, lines: &[Value]) -> io::Result<()> {
    let mut text = Vec::new();
    for line in lines {
        writeln!(text, "{line}")?;
    }
    let mut file = open(path)?;
    let length = file.metadata()?.len();
    let written = file.write_all(&text);
    if written.is_err() && file.metadata()?.len() > length {
        let _ = file.set_len(length);
    }
    written
}

struct Writer {
    path: PathBuf,
    events: FlowEvents,
    tracking: Tracking,
    log: ReplicatedLog,
    me: Owner,
    flows: Flows,
    /// Whether the kernel has dropped notifications since the last review.
    has_overflowed: bool,
    /// The latest failure since the last review.
    failure: Option<io::Error>,
}

impl Writer {
    fn run(mut self, stop: &CancellationToken) {
        let mut reviewed = Instant::now();
        while !stop.is_cancelled() {
            self.events.wait(WAIT_MS);
            self.write_batch();
            if reviewed.elapsed() >= REVIEW_INTERVAL {
                self.review();
                reviewed = Instant::now();
            }
        }
    }

    fn write_batch(&mut self) {
        let mut notices = Vec::new();
        let reading = self.events.read_notices(BATCH, &mut notices);
        self.has_overflowed |= reading == Reading::Incomplete;
        let holder_of = |address: IpAddr| {
            self.log.read(|state| {
                let (holder, gateway, _) = state.holder_of(address)?;
                Some((holder, state.epoch_of(gateway, &self.me).is_some()))
            })
        };
        let mut lines = Vec::new();
        for notice in &notices {
            let holder = self.flows.follow(notice, holder_of);
            lines.extend(holder.map(|holder| line(notice, &holder, &self.me.member, calendar())));
        }
        if !lines.is_empty()
            && let Err(error) = append(&self.path, &lines)
        {
            self.flows.dropped += lines.len();
            self.failure = Some(error);
        }
    }

    /// Repairs what was lost, and reports it.
    fn review(&mut self) {
        if self.tracking.is_gone() {
            self.failure = self.tracking.start().err();
        }
        let has_overflowed = std::mem::take(&mut self.has_overflowed);
        if has_overflowed && let Ok(alive) = tracked() {
            self.flows.known.retain(|key, _| alive.contains(key));
        }
        let dropped = std::mem::take(&mut self.flows.dropped);
        let why = match self.failure.take() {
            Some(error) => error.to_string(),
            None if has_overflowed => "the kernel has dropped notifications".to_owned(),
            None if dropped > 0 => "there are too many flows".to_owned(),
            None => return,
        };
        log!(
            FlowLogIncomplete,
            dropped,
            "the flow log lacks lines: {why}"
        );
    }
}

/// The flows that the kernel has.
fn tracked() -> io::Result<BTreeSet<FlowKey>> {
    let mut dump = FlowDump::begin()?;
    let mut keys = BTreeSet::new();
    let mut is_last = false;
    while !is_last {
        let mut entries = Vec::new();
        is_last = dump.read(&mut entries)?;
        keys.extend(entries.into_iter().map(|(key, _)| key));
    }
    Ok(keys)
}

/// The flows that have not ended.
#[derive(Default)]
struct Flows {
    /// The user at the beginning, since a flow may outlast the tunnel; and whether the flow is a
    /// copy of another member's.
    known: BTreeMap<FlowKey, (AddressHolder, bool)>,
    /// The number of lines that were not written since the last review.
    dropped: usize,
}

impl Flows {
    /// Returns the user, if a notification is to be logged. `holder_of` gives the holder of an
    /// address, and whether this member serves the tunnel.
    fn follow(
        &mut self,
        notice: &FlowNotice,
        holder_of: impl Fn(IpAddr) -> Option<(AddressHolder, bool)>,
    ) -> Option<AddressHolder> {
        if notice.has_ended {
            let (holder, is_copy) = self.known.remove(&notice.key)?;
            // A copy carries packets only after a takeover or a move.
            let has_carried = notice.counts.iter().flatten().any(|c| c.packets > 0);
            return (!is_copy || has_carried).then_some(holder);
        }
        let ends = [notice.key.original.source.0, notice.state.reply.source.0];
        let mut holders = ends.into_iter().filter_map(holder_of);
        let is_copy = notice.is_by_program;
        let (holder, _) = holders.find(|(_, is_served)| *is_served || is_copy)?;
        if self.known.len() < MAX_LOGGED_FLOWS {
            self.known.insert(notice.key, (holder.clone(), is_copy));
        } else {
            self.dropped += usize::from(!is_copy);
        }
        (!is_copy).then_some(holder)
    }
}

fn line(notice: &FlowNotice, holder: &AddressHolder, member: &str, now: UnixMillis) -> Value {
    let original = notice.key.original;
    let translated = notice.state.reply.destination;
    let event = if notice.has_ended { "end" } else { "begin" };
    let mut line = json!({
        "time": precise_moment(now.0), "event": event, "member": member,
        "user": holder.user, "device": holder.device, "protocol": notice.key.protocol,
        "source": original.source.0.to_string(), "source_port": original.source.1,
        "destination": original.destination.0.to_string(),
        "destination_port": original.destination.1,
    });
    if translated != original.source {
        line["translated_source"] = translated.0.to_string().into();
        line["translated_source_port"] = translated.1.into();
    }
    for (prefix, count) in ["", "reply_"].into_iter().zip(notice.counts) {
        if let Some(count) = count {
            line[format!("{prefix}bytes")] = count.bytes.into();
            line[format!("{prefix}packets")] = count.packets.into();
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_host::conntrack::{FlowCount, FlowState, FlowTuple, ProtocolState};
    use std::fs;

    /// A masqueraded flow. Its end has a count of packets.
    fn notice(is_by_program: bool, packets: Option<u64>) -> FlowNotice {
        let original = FlowTuple {
            source: ([172, 20, 0, 5].into(), 40_000),
            destination: ([10, 1, 0, 9].into(), 22),
        };
        let reply = FlowTuple {
            destination: ([10, 1, 0, 1].into(), 50_000),
            ..original.reversed()
        };
        FlowNotice {
            key: FlowKey {
                original,
                protocol: 6,
                zone: 0,
            },
            state: FlowState {
                reply,
                protocol: ProtocolState::Unknown,
                is_answered: false,
                is_assured: false,
                mark: 0,
                timeout: 0,
            },
            has_ended: packets.is_some(),
            is_by_program,
            counts: [packets.map(|packets| FlowCount { packets, bytes: 99 }); 2],
        }
    }

    fn holder(user: &str) -> AddressHolder {
        AddressHolder {
            user: user.to_owned(),
            device: None,
        }
    }

    #[test]
    fn a_flow_is_logged_where_it_is_served_and_for_the_user_who_began_it() {
        let mut flows = Flows::default();
        let mut follow = |notice: FlowNotice, user: &str, is_served: bool| {
            flows.follow(&notice, |_| Some((holder(user), is_served)))
        };
        let alice = Some(holder("alice"));
        assert_eq!(follow(notice(false, None), "alice", true), alice);
        assert_eq!(follow(notice(false, Some(1)), "bob", true), alice);
        // A packet that is only relayed.
        assert_eq!(follow(notice(false, None), "alice", false), None);
        assert_eq!(follow(notice(false, Some(1)), "alice", false), None);
        // A copy that is never used, and one that is taken over.
        for (packets, logged) in [(0, None), (3, alice)] {
            assert_eq!(follow(notice(true, None), "alice", false), None);
            assert_eq!(follow(notice(true, Some(packets)), "bob", true), logged);
        }
    }

    #[test]
    fn lines_go_to_a_new_file_after_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("flows.json");
        let at = UnixMillis(1_000_000_000_007);
        let lines = [line(&notice(false, Some(3)), &holder("alice"), "a", at)];
        append(&path, &lines).unwrap();
        fs::rename(&path, directory.path().join("old")).unwrap();
        append(&path, &lines).unwrap();
        let read: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(read["time"], "2001-09-09T01:46:40.007Z");
        assert_eq!(read["event"], "end");
        assert_eq!(read["user"], "alice");
        assert_eq!(read["translated_source"], "10.1.0.1");
        assert_eq!(read["reply_packets"], 3);
    }
}
