//! Raft's log as an immutable value, with the real state after its last entry.

use crate::{
    setup::{Setup, process},
    time::{TIMING, Tick},
};
use evergate_ike::{
    policy::{GatewayConfig, Policy},
    record::Phase,
    samples,
};
use evergate_model::GatewayId;
use evergate_state::{Command, Entry, FormatVersion, Outcome, Owner, SaKey, State, Tenure};
use std::{
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

pub(crate) const GATEWAY: GatewayId = GatewayId(0);

/// The inbound SPI of the Child SA.
pub(crate) const SPI: u32 = 0x1000;

/// The content of an entry. The numbers are the epochs that the proposer has seen.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Change {
    NewTerm,
    Register(Owner),
    /// A takeover, with the former owner and the time for which it may go on.
    Assign(u32, Owner, Option<(Owner, Duration)>),
    /// A former owner has stopped.
    Stopped(u32, Owner),
    HandOver(u32, Owner),
    Extend(u32),
    Terminate,
}

impl Change {
    fn commands(self, term: u64) -> Vec<Command> {
        let gateway = GATEWAY;
        let note = |epoch, owner, lasts| {
            Command::NoteFormerOwner(
                Tenure {
                    gateway,
                    epoch,
                    owner,
                },
                lasts,
            )
        };
        match self {
            Self::NewTerm => Vec::new(),
            Self::Register(owner) => vec![
                Command::RegisterMember {
                    member: owner.member.clone(),
                    incarnation: owner.incarnation,
                },
                Command::AnnounceFormatVersion {
                    member: owner.member.clone(),
                    incarnation: owner.incarnation,
                    version: FormatVersion::LATEST,
                },
                Command::DeclareLeaseTerms {
                    member: owner.member,
                    incarnation: owner.incarnation,
                    terms: TIMING.terms(),
                },
            ],
            Self::Assign(expected_epoch, to, former) => {
                let assign = Command::AssignInTerm {
                    term,
                    gateway,
                    member: to.member,
                    incarnation: to.incarnation,
                    expected_epoch,
                };
                let former = former.map(|(owner, lasts)| note(expected_epoch, owner, lasts));
                [assign].into_iter().chain(former).collect()
            }
            Self::Stopped(epoch, owner) => vec![note(epoch, owner, Duration::ZERO)],
            Self::HandOver(expected_epoch, to) => vec![Command::AssignGateway {
                gateway,
                member: to.member,
                incarnation: to.incarnation,
                expected_epoch,
            }],
            Self::Extend(epoch) => vec![Command::ExtendReservations {
                gateway,
                epoch,
                children: vec![(SPI, 1000)],
            }],
            Self::Terminate => vec![Command::Terminate(vec![SaKey::Child(SPI)])],
        }
    }
}

/// A log, or its committed part.
#[derive(Clone, Default)]
pub(crate) struct Log {
    /// The term of the last entry.
    pub(crate) term: u64,
    pub(crate) index: u8,
    pub(crate) state: Arc<State>,
    /// The time of the first [`Change::Terminate`], which the checker knows without the state.
    pub(crate) terminated: Option<Tick>,
    /// A hash of all entries.
    digest: u64,
}

impl Log {
    /// The log of a cluster in which member 0 has the gateway and its SA.
    pub(crate) fn new(setup: Setup) -> Self {
        let outer = if setup.is_routed {
            "192.0.2.1/32"
        } else {
            "192.0.2.1/24"
        };
        let mut policy = Policy::default();
        policy.gateways.push(GatewayConfig {
            id: GATEWAY,
            name: "gateway".to_owned(),
            outer: vec![outer.parse().expect("a network")],
            inner: Vec::new(),
            forwarded: None,
            hook: None,
            shared: false,
        });
        let mut commands = Vec::new();
        for id in 0..setup.serving() {
            commands.extend(Change::Register(process(id, 1)).commands(0));
        }
        commands.push(Command::unguarded_policy(0, policy.into()));
        commands.extend(Change::HandOver(0, process(0, 1)).commands(0));
        let sa = samples::established(vec![samples::child(SPI)]);
        let records = vec![samples::record(1, Phase::Established(sa.into())).into()];
        commands.push(Command::PutSas { epoch: 1, records });
        let mut log = Self::default();
        let at = Tick(0).unix();
        for outcome in Arc::make_mut(&mut log.state).apply(&Entry { at, commands }) {
            assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        }
        log
    }

    pub(crate) fn append(&mut self, term: u64, change: Change, now: Tick) {
        self.digest = digest(&(self.digest, term, &change, now));
        self.term = term;
        self.index += 1;
        if matches!(change, Change::Terminate) {
            self.terminated.get_or_insert(now);
        }
        let entry = Entry {
            at: now.unix(),
            commands: change.commands(term),
        };
        Arc::make_mut(&mut self.state).apply_in_term(&entry, Some(term));
    }

    /// Raft's order of logs.
    pub(crate) fn is_after(&self, other: &Self) -> bool {
        (self.term, self.index) > (other.term, other.index)
    }

    /// Becomes `other`, if that log is later.
    pub(crate) fn advance_to(&mut self, other: &Self) {
        if other.is_after(self) {
            *self = other.clone();
        }
    }
}

impl Hash for Log {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.digest.hash(hasher);
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

pub(crate) fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
