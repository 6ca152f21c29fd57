//! A scenario: two configurations, and any deviations from the standard steps.

use crate::page::Line;
use crate::play::between_networks;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::strongswan::Esp;

/// The strongSwan version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    /// Debian 12's, with ESP in UDP.
    V5_9,
    /// Debian forky's, with plain ESP.
    V6_1,
}

impl Version {
    fn esp(self) -> Esp {
        match self {
            Self::V5_9 => Esp::InUdp,
            Self::V6_1 => Esp::Plain,
        }
    }
}

/// The initiator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum By {
    /// strongSwan.
    Peer,
    /// The member.
    Member,
}

/// One column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    pub(crate) version: Version,
    pub(crate) by: By,
}

impl Case {
    /// All columns, in their order.
    pub(crate) const ALL: [Self; 4] = [
        Self::of(Version::V5_9, By::Peer),
        Self::of(Version::V5_9, By::Member),
        Self::of(Version::V6_1, By::Peer),
        Self::of(Version::V6_1, By::Member),
    ];

    /// The default setup for this case.
    pub(crate) fn setup(self) -> Setup {
        Setup {
            esp: self.version.esp(),
            ..Setup::new(V4)
        }
    }

    const fn of(version: Version, by: By) -> Self {
        Self { version, by }
    }

    /// The name used in test names.
    pub(crate) fn name(self) -> &'static str {
        match (self.version, self.by) {
            (Version::V5_9, By::Peer) => "5.9_starts",
            (Version::V5_9, By::Member) => "with_5.9",
            (Version::V6_1, By::Peer) => "6.1_starts",
            (Version::V6_1, By::Member) => "with_6.1",
        }
    }
}

/// A row of the table.
#[derive(Clone)]
pub(crate) struct Scenario {
    /// The name used in test names.
    pub(crate) name: &'static str,
    /// The description on the page.
    pub(crate) what: &'static str,
    /// Columns that are left out, and why.
    pub(crate) without: Vec<(Case, &'static str)>,
    /// The Child SAs, by name, the first with the IKE SA.
    pub(crate) children: &'static [&'static str],
    /// Whether Wireshark can decrypt the traffic with the member's key log.
    pub(crate) decrypted: bool,
    /// Rekeys are driven by timers, not by the test.
    pub(crate) by_timers: bool,
    setup: Setup,
    /// Carries datagrams both ways: none is lost.
    pub(crate) traffic: fn(&Duo) -> Result<()>,
    /// Makes hosts and starts both sides.
    pub(crate) start: fn(&Setup) -> Result<Duo>,
    /// An extra check that runs while the tunnel is up.
    pub(crate) look: fn(&Duo, By) -> Result<()>,
}

impl Scenario {
    /// Creates a scenario with the default setup and steps.
    pub(crate) fn new(name: &'static str, what: &'static str) -> Self {
        Self {
            name,
            what,
            without: Vec::new(),
            children: &[C1],
            decrypted: true,
            by_timers: false,
            setup: Setup::new(V4),
            traffic: between_networks,
            start: Duo::start,
            look: |_, _| Ok(()),
        }
    }

    /// Changes the connection on both sides.
    pub(crate) fn both(mut self, change: impl Fn(&mut Connection)) -> Self {
        self.setup = self.setup.both(change);
        self
    }

    /// Modifies the setup.
    pub(crate) fn with(mut self, change: impl Fn(&mut Setup)) -> Self {
        change(&mut self.setup);
        self
    }

    /// Sets a check to run while the tunnel is up.
    pub(crate) fn look(mut self, look: fn(&Duo, By) -> Result<()>) -> Self {
        self.look = look;
        self
    }

    /// Sets the Child SAs.
    pub(crate) fn children(mut self, children: &'static [&'static str]) -> Self {
        self.children = children;
        self
    }

    /// Overrides the start function.
    pub(crate) fn start(mut self, start: fn(&Setup) -> Result<Duo>) -> Self {
        self.start = start;
        self
    }

    /// Skips decryption: Debian 12's Wireshark lacks the algorithm, or the addresses do not match
    /// its key table.
    pub(crate) fn opaque(mut self) -> Self {
        self.decrypted = false;
        self
    }

    /// Leaves one initiator out.
    pub(crate) fn not_by(mut self, by: By, why: &'static str) -> Self {
        let cases = Case::ALL.into_iter().filter(|c| c.by == by);
        self.without.extend(cases.map(|case| (case, why)));
        self
    }

    /// Sets both sides' rekey intervals for the IKE SA and the Child SA, in seconds.
    pub(crate) fn rekeys_every(mut self, ike: u32, child: u32) -> Self {
        self.by_timers = true;
        self.both(|c| (c.rekey, c.child_rekey) = (ike, child))
    }

    /// Both sides reauthenticate by themselves, make-before-break, instead of rekeying.
    pub(crate) fn authenticates_again(mut self) -> Self {
        self.by_timers = true;
        self.with(|s| s.peer.make_before_break = true)
    }

    /// Replaces the default traffic between the protected networks.
    pub(crate) fn traffic(mut self, traffic: fn(&Duo) -> Result<()>) -> Self {
        self.traffic = traffic;
        self
    }

    /// Skips all cases.
    pub(crate) fn not_here(mut self, why: &'static str) -> Self {
        self.without = Case::ALL.map(|case| (case, why)).into();
        self
    }

    /// The columns that are run.
    pub(crate) fn cases(&self) -> impl Iterator<Item = Case> {
        Case::ALL
            .into_iter()
            .filter(|case| self.without.iter().all(|(other, _)| other != case))
    }

    /// Its line of the page.
    pub(crate) fn line(&self) -> Line {
        Line {
            name: self.name,
            what: self.what,
            without: self.without.clone(),
        }
    }

    /// The setup for a column.
    pub(crate) fn setup(&self, case: Case) -> Setup {
        Setup {
            esp: case.version.esp(),
            ..self.setup.clone()
        }
    }
}
