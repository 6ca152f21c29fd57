//! Planted bugs. Each proves that a checker of the simulation or the drills finds what it is for.

use crate::{
    log::{self, PendingOutcome},
    plane, store,
    unsent::SendHistory,
};
use evergate_cluster::{ApplyEntry, raft::sealed_proposals};
use evergate_fencer::{Ending, FenceHost, FencerError};
use evergate_gateway::{
    log::{Replicated, ReplicatedLog},
    service::ServiceParts,
};
use evergate_host::{HostError, Switch};
use evergate_ike::{
    identity::Identity,
    policy::{GatewayConfig, Policy},
    sa::IvCounter,
    wire::{ExchangeType, Header, Message},
};
use evergate_member::{
    machine::{Conflict, ConflictDetector},
    uplinks::{LinkReport, LinkSensor, MemberPaths, Surveyor},
};
use evergate_model::{GatewayId, SaId};
use evergate_ownership::survey::LinkView;
use evergate_state::{Command, Entry, State};
use evergate_store::{
    KeyRing, Storage,
    seal::{BlobKind, Sealer},
};
use evergate_sync::Mutex;
use futures::future::{BoxFuture, pending};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::Range,
    sync::Arc,
    time::Duration,
};

/// The defect planted in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plant {
    /// Responses leave before what they tell is committed.
    EarlyReply,
    /// Requests leave before they are committed.
    EarlyRequest,
    /// Child SAs are installed with the first sequence numbers, whatever is reserved.
    Reservation,
    /// IVs of IKE messages begin anew in each epoch.
    Iv,
    /// The dead-man switch lets addresses speak long after their lease.
    Lease,
    /// A fencer tells before it has fenced.
    Fencer,
    /// Whoever takes a gateway over knows nothing of its SAs, and does not tell their peers.
    Amnesia,
    /// QCD tokens are given out for SAs that other processes have committed.
    Token,
    /// The result of apply depends on the member that applies.
    Apply,
    /// A repeated request is answered anew, with other bytes.
    Answer,
    /// Pools do not look who has an address.
    Address,
    /// The data plane goes on sending after its lease, and only the dead-man switch stops it.
    Gate,
    /// Log entries reach the disk in the clear.
    Seal,
    /// A key is in a line of the log.
    Log,
    /// Peers get whatever addresses they ask for, within what their connection names.
    Greed,
    /// A Child SA goes on receiving for a minute after its deadline.
    Deadline,
    /// An owner in holdover does not notice its successor.
    Deaf,
    /// An owner cannot watch for a successor, and so stops with its lease.
    Holdover,
    /// An owner with a lease lets a rekey wait for its commit, however long that takes.
    Patient,
    /// A member takes a gateway over whatever its links are like.
    Survey,
    /// The majority forgets a former owner: it ends the SAs of that owner's peers because they are
    /// silent, and confirms withdrawals.
    Silence,
    /// Members that share an address are set up with one path between them.
    Path,
    /// A successor takes seconds for each Child SA that it inherits.
    Takeover,
    /// The owner drops the packets that other members relay.
    Relay,
    /// The owner processes each relayed packet twice.
    Twice,
    /// The former owner of an SA goes on sending after it has moved the SA.
    Move,
    /// Child SAs are installed without the rights of their principal.
    Rights,
    /// The cluster does not keep the revocations that a member has learnt.
    Status,
    /// The member panics while it starts.
    Panic,
    /// The supervisor panics when it begins a handover.
    SupervisorPanic,
    /// A worker panics whenever it sends a CREATE_CHILD_SA message.
    SaPanic,
}

impl Plant {
    /// The plant with this name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "early-reply" => Self::EarlyReply,
            "early-request" => Self::EarlyRequest,
            "reservation" => Self::Reservation,
            "iv" => Self::Iv,
            "lease" => Self::Lease,
            "fencer" => Self::Fencer,
            "amnesia" => Self::Amnesia,
            "token" => Self::Token,
            "apply" => Self::Apply,
            "answer" => Self::Answer,
            "address" => Self::Address,
            "gate" => Self::Gate,
            "seal" => Self::Seal,
            "log" => Self::Log,
            "greed" => Self::Greed,
            "deadline" => Self::Deadline,
            "deaf" => Self::Deaf,
            "holdover" => Self::Holdover,
            "patient" => Self::Patient,
            "survey" => Self::Survey,
            "silence" => Self::Silence,
            "path" => Self::Path,
            "takeover" => Self::Takeover,
            "relay" => Self::Relay,
            "twice" => Self::Twice,
            "move" => Self::Move,
            "rights" => Self::Rights,
            "status" => Self::Status,
            "panic" => Self::Panic,
            "supervisor-panic" => Self::SupervisorPanic,
            "sa-panic" => Self::SaPanic,
            _ => return None,
        })
    }

    /// Plants the bug, if it belongs in the parts that gateways are served with.
    pub(crate) fn wrap(self, parts: &mut ServiceParts) {
        match self {
            Self::EarlyReply => send_early(parts, |header| header.is_response),
            Self::EarlyRequest => send_early(parts, |header| !header.is_response),
            Self::Reservation => plane::on_install(parts, |child| child.reservation = 1..1 << 16),
            Self::Iv => parts.ivs = |_| IvCounter::new(1),
            Self::Amnesia => {
                forget_foreign_sas(parts);
                ignore_strays(parts);
            }
            Self::Token => forget_foreign_sas(parts),
            Self::Answer => answer_anew(parts),
            Self::Patient => refuse_only_in_holdover(parts),
            Self::Address => log::on_propose(parts, lease_to_anybody),
            Self::Gate => plane::on_install(parts, |child| child.gate = Arc::default()),
            Self::Log => plane::on_install(parts, |child| {
                tracing::info!("child {:02x?}", child.key_out.as_slice());
            }),
            Self::Greed => parts.taken = |_, _, _| false,
            Self::Deadline => plane::on_remove(parts, |plane, spi_in, _| {
                plane.remove(spi_in, Duration::from_secs(60))
            }),
            Self::Relay => plane::on_feed(parts, Vec::clear),
            Self::Twice => plane::on_feed(parts, |packets| packets.extend_from_within(..)),
            Self::Move => keep_moved_sas(parts),
            Self::Rights => plane::on_install(parts, |child| child.rights = None),
            Self::Panic => panic!("a planted panic"),
            Self::SupervisorPanic => panic_at_handover(parts),
            Self::SaPanic => plane::on_send(parts, |plane, ends, message| {
                const CREATE_CHILD_SA: u8 = 36;
                assert!(message[18] != CREATE_CHILD_SA, "an expected panic");
                plane.send_ike(ends, message)
            }),
            Self::Takeover => plane::on_install(parts, |child| {
                if child.reservation.start > 1 {
                    std::thread::sleep(Duration::from_secs(5));
                }
            }),
            Self::Deaf
            | Self::Holdover
            | Self::Survey
            | Self::Silence
            | Self::Status
            | Self::Path
            | Self::Lease
            | Self::Fencer
            | Self::Apply
            | Self::Seal => {}
        }
    }
}

/// Sends the chosen messages as soon as their record is proposed.
fn send_early(parts: &mut ServiceParts, chosen: fn(&Header) -> bool) {
    let history = SendHistory::record(parts);
    let plane = Arc::clone(&parts.plane);
    log::on_propose(parts, move |log, command| {
        for unsent in history.waiting_for(&command, log) {
            // Without a committed SA, the checker does not tell invariant 4 from invariant 3.
            if chosen(&unsent.header) && unsent.header.exchange != ExchangeType::IKE_SA_INIT {
                let _ = plane.send_ike(unsent.ends, &unsent.bytes);
            }
        }
        log.propose(command)
    });
}

/// Gives a response another IV when it is repeated.
fn answer_anew(parts: &mut ServiceParts) {
    const IV: Range<usize> = 32..40;
    let sent = Mutex::new(BTreeSet::new());
    plane::on_send(parts, move |plane, ends, message| {
        let mut message = message.to_vec();
        let is_response = Header::parse(&message).is_ok_and(|header| header.is_response);
        if is_response && message.len() > IV.end && !sent.lock().insert(message.clone()) {
            message[IV].fill(0xee);
        }
        plane.send_ike(ends, &message)
    });
}

/// Drops uncommitted responses to CREATE_CHILD_SA while commits count as possible.
fn refuse_only_in_holdover(parts: &mut ServiceParts) {
    let log = parts.log.clone();
    let can_commit = parts.process.can_commit();
    plane::on_send(parts, move |plane, ends, message| {
        let is_committed = |state: &State| {
            let mut answers = state.sas().flat_map(|sa| sa.inbound.answered.iter());
            answers.any(|answer| answer.response.iter().any(|bytes| bytes == message))
        };
        let answers_rekey = Header::parse(message)
            .is_ok_and(|h| h.is_response && h.exchange == ExchangeType::CREATE_CHILD_SA);
        if answers_rekey && *can_commit.borrow() && !log.read(is_committed) {
            return Ok(());
        }
        plane.send_ike(ends, message)
    });
}

/// Ends the hold of a move at once, and never removes the Child SAs that were held.
fn keep_moved_sas(parts: &mut ServiceParts) {
    let held = Arc::new(Mutex::new(BTreeSet::new()));
    let kept = Arc::clone(&held);
    plane::on_hold(parts, move |plane, scope, hold| {
        plane.hold(scope, hold);
        if scope.addresses.is_empty() {
            held.lock().extend(scope.children.iter().copied());
            plane.resume(scope, hold);
        }
    });
    plane::on_remove(parts, move |plane, spi_in, grace| {
        if kept.lock().contains(&spi_in) {
            return Ok(());
        }
        plane.remove(spi_in, grace)
    });
}

/// Makes all peers look like one to the pools, so that each takes over another's address.
fn lease_to_anybody(log: &ReplicatedLog, mut command: Command) -> PendingOutcome {
    if let Command::LeaseAddresses {
        identity,
        takes_over,
        ..
    } = &mut command
    {
        *identity = Identity::Fqdn("anybody".into());
        *takes_over = true;
    }
    log.propose(command)
}

/// Drops unprotected messages after IKE_SA_INIT.
fn ignore_strays(parts: &mut ServiceParts) {
    plane::on_send(parts, |plane, ends, bytes| match Message::parse(bytes) {
        Ok(m) if m.protected.is_none() && m.header.exchange != ExchangeType::IKE_SA_INIT => Ok(()),
        _ => plane.send_ike(ends, bytes),
    });
}

fn forget_foreign_sas(parts: &mut ServiceParts) {
    parts.log = ReplicatedLog::new(ForgetfulLog {
        inner: parts.log.clone(),
        own: Mutex::default(),
    });
}

/// A log that shows only the SAs that this process has proposed.
struct ForgetfulLog {
    inner: ReplicatedLog,
    own: Mutex<BTreeSet<SaId>>,
}

impl Replicated for ForgetfulLog {
    fn propose(&self, command: Command) -> PendingOutcome {
        if let Command::PutSas { records, .. } = &command {
            self.own
                .lock()
                .extend(records.iter().map(|record| record.id));
        }
        self.inner.propose(command)
    }

    fn show(&self, to: &mut dyn FnMut(&State)) {
        let mut state = self.inner.read(State::clone);
        let foreign = state.sas().filter(|r| !self.own.lock().contains(&r.id));
        let removals = foreign.map(|record| Command::RemoveSas {
            gateway: record.gateway,
            epoch: state.epoch(record.gateway),
            sas: vec![record.id],
        });
        let entry = Entry {
            at: state.clock(),
            commands: removals.collect(),
        };
        state.apply(&entry);
        to(&state);
    }
}

/// Applies entries with a time that is off by up to two milliseconds, depending on the member.
pub(crate) fn skew_time(apply: ApplyEntry, member: &str) -> ApplyEntry {
    let skew = member.bytes().map(u64::from).sum::<u64>() % 3;
    Arc::new(move |state, entry, term| {
        let mut entry = entry.clone();
        // Zero means that nobody knows the time yet.
        if entry.at.0 != 0 {
            entry.at.0 += skew;
        }
        apply(state, &entry, term)
    })
}

/// Takes every former owner for one that has stopped.
pub(crate) fn forget_former_owners(apply: ApplyEntry) -> ApplyEntry {
    Arc::new(move |state, entry, term| {
        let mut entry = entry.clone();
        for command in &mut entry.commands {
            if let Command::NoteFormerOwner(_, holdover) = command {
                *holdover = Duration::ZERO;
            }
        }
        apply(state, &entry, term)
    })
}

/// Applies no report of a revocation, so that an earlier good status stands.
pub(crate) fn forget_revocations(apply: ApplyEntry) -> ApplyEntry {
    Arc::new(move |state, entry, term| {
        let mut entry = entry.clone();
        for command in &mut entry.commands {
            if let Command::NoteStatuses(statuses) = command {
                statuses.retain(|status| !status.revoked);
            }
        }
        apply(state, &entry, term)
    })
}

/// Stores the plaintext of each entry behind it, where readers of the log ignore it.
pub(crate) fn store_plaintext(storage: Storage, keys: KeyRing) -> Storage {
    store::on_append(storage, move |first, entries, write| {
        let mut entries = entries.to_vec();
        for (index, entry) in (first..).zip(&mut entries) {
            if let Some((place, mut sealed)) = sealed_proposals(index, entry)
                && let Ok(mut sealer) = Sealer::new(keys.clone())
                && let Ok(plain) = sealer.open(BlobKind::Entry, place, &mut sealed)
            {
                entry.extend(plain);
            }
        }
        write(&entries)
    })
}

/// A dead-man switch that takes every lease for ten times as long as it is.
pub(crate) struct LateSwitch(pub(crate) Box<dyn Switch>);

impl Switch for LateSwitch {
    fn refresh(&mut self, changes: &[(IpAddr, Duration)]) -> Result<(), HostError> {
        let longer = changes
            .iter()
            .map(|(a, left)| (*a, left.saturating_mul(10)));
        self.0.refresh(&longer.collect::<Vec<_>>())
    }

    fn guard(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        self.0.guard(addresses)
    }

    fn restore(&mut self) -> Result<bool, HostError> {
        self.0.restore()
    }

    fn close(self: Box<Self>) {
        self.0.close();
    }
}

/// A fencer that tells first and fences afterwards, with the number of members that it has told.
pub(crate) struct HastyFencer(pub(crate) Box<dyn FenceHost>, pub(crate) usize);

impl FenceHost for HastyFencer {
    fn await_end(&mut self) -> Ending {
        self.0.await_end()
    }

    fn fence(&mut self) -> Result<(), FencerError> {
        self.1 = self.0.notify_members();
        self.0.fence()
    }

    fn notify_members(&mut self) -> usize {
        self.1
    }
}

/// A detector that never reports what its watches find.
pub(crate) struct DeafDetector(pub(crate) Box<dyn ConflictDetector>);

impl ConflictDetector for DeafDetector {
    fn watch(&mut self, gateway: &GatewayConfig) -> Option<BoxFuture<'static, Conflict>> {
        let watch = self.0.watch(gateway)?;
        Some(Box::pin(async move {
            let _unread = watch;
            pending().await
        }))
    }
}

/// A sensor whose surveys look at no link.
pub(crate) struct NoSurvey(pub(crate) Box<dyn LinkSensor>);

impl LinkSensor for NoSurvey {
    fn check(
        &mut self,
        policy: Arc<Policy>,
        members: &MemberPaths,
    ) -> BTreeMap<GatewayId, LinkReport> {
        self.0.check(policy, members)
    }

    fn ask(&mut self, _: GatewayId, _: &Surveyor, _: bool) {}

    fn answers(&mut self, _: GatewayId, _: &Surveyor) -> Vec<LinkView> {
        Vec::new()
    }

    fn end_survey(&mut self, _: GatewayId) {}
}

fn panic_at_handover(parts: &mut ServiceParts) {
    plane::on_hold(parts, |plane, scope, hold| {
        // A successor holds packets too, but has carried none.
        assert!(plane.totals().packets_in == 0, "an expected panic");
        plane.hold(scope, hold);
    });
}
