//! The clusters that are explored, and the bugs that can be planted in them.

use evergate_state::Owner;

/// An index into [`NAMES`].
pub(crate) type MemberId = usize;

/// Member 0 is the gateway's first owner, and member 2 may be an arbiter.
pub(crate) const NAMES: [&str; 3] = ["0", "1", "2"];
pub(crate) const MEMBERS: [MemberId; 3] = [0, 1, 2];

pub(crate) fn others(id: MemberId) -> impl Iterator<Item = MemberId> {
    MEMBERS.into_iter().filter(move |other| *other != id)
}

pub(crate) fn process(id: MemberId, incarnation: u128) -> Owner {
    Owner {
        member: NAMES[id].to_owned(),
        incarnation,
    }
}

/// A cluster with one gateway and one Child SA.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Setup {
    pub(crate) has_arbiter: bool,
    /// Whether the owner cannot watch for a successor, and so needs promises.
    pub(crate) is_routed: bool,
    pub(crate) first_leader: MemberId,
    pub(crate) plant: Option<Plant>,
}

impl Setup {
    /// All clusters, without a bug.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..8).map(|bits| Self {
            has_arbiter: bits & 4 != 0,
            is_routed: bits & 2 != 0,
            first_leader: bits & 1,
            plant: None,
        })
    }

    /// The number of members that are not arbiters.
    pub(crate) fn serving(self) -> usize {
        MEMBERS.len() - usize::from(self.has_arbiter)
    }

    pub(crate) fn is_arbiter(self, id: MemberId) -> bool {
        id >= self.serving()
    }

    pub(crate) fn has(self, plant: Plant) -> bool {
        self.plant == Some(plant)
    }
}

/// A bug. Each one changes what the real code is told, or what is done with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plant {
    /// A successor starts again at the first sequence number.
    Reservation,
    /// The dead-man switch stays open for ten times as long as it is told.
    Lease,
    /// A fencer sends its proof before it has fenced.
    Fencer,
    /// An owner in holdover does not notice its successor.
    Deaf,
    /// A new leader does not wait for the leases that former leaders have granted.
    Inherited,
    /// A leader ignores the voters' promises.
    Promise,
    /// A Child SA outlasts its deadline by a minute.
    Deadline,
    /// An owner cannot watch for a successor.
    Holdover,
    /// A leader ignores the members' surveys.
    Unfit,
    /// A successor that is cut off does not withdraw.
    Withdrawal,
    /// A former owner never resumes.
    Resumption,
}
