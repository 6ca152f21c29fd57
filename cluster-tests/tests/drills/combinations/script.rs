//! Scripts: what a seed draws, which pairs they cover, and how they shrink.

use anyhow::Context;
use std::{fmt, str::FromStr};

/// A choice of the set-up, or an event of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    Three,
    One,
    TwoAndArbiter,
    Floating,
    Routed,
    Shared,
    Ipv4,
    Ipv6,
    Userspace,
    FastPath,
    Kernel,
    ByPolicy,
    ByRoute,
    ByBgp,
    NoNat,
    PeerNat,
    Netmap,
    Range,
    Fixed,
    Masquerade,
    Dhcp,
    NoPortal,
    Portal,
    NoFirewall,
    Ufw,
    Docker,
    Kill,
    Move,
    Split,
    Replace,
    RotateKeys,
    Upgrade,
    Restore,
    ChangePolicy,
    Age,
    Outage,
}

use Word::*;

/// The subjects of a set-up, each with its choices. The first is the plainest.
pub(super) const SUBJECTS: [(&str, &[Word]); 9] = [
    ("members", &[Three, One, TwoAndArbiter]),
    ("the gateway's address", &[Floating, Routed, Shared]),
    ("address family", &[Ipv4, Ipv6]),
    ("data plane", &[Userspace, FastPath, Kernel]),
    ("a site", &[ByPolicy, ByRoute, ByBgp]),
    ("the site's NAT", &[NoNat, PeerNat, Netmap]),
    ("a laptop's pool", &[Range, Fixed, Masquerade, Dhcp]),
    ("the portal, rules and rates", &[NoPortal, Portal]),
    ("the hosts' firewall", &[NoFirewall, Ufw, Docker]),
];

pub(super) const EVENTS: [Word; 10] = [
    Kill,
    Move,
    Split,
    Replace,
    RotateKeys,
    Upgrade,
    Restore,
    ChangePolicy,
    Age,
    Outage,
];

/// The pairs that `evergate check` refuses, with its words.
pub(super) const REFUSED: [([Word; 2], &str); 1] = [(
    [Shared, Kernel],
    "shared is set, but the data plane is of kind xfrm",
)];

/// The events that need a second member.
pub(super) const IMPOSSIBLE: [[Word; 2]; 3] = [[One, Move], [One, Split], [One, Replace]];

/// The number of events that a seed draws.
const HISTORY: usize = 5;

fn words() -> impl Iterator<Item = Word> + Clone {
    SUBJECTS
        .iter()
        .flat_map(|(_, choices)| *choices)
        .copied()
        .chain(EVENTS)
}

fn is_excluded(a: Word, b: Word) -> bool {
    let has_both = |words: &[Word]| words.contains(&a) && words.contains(&b);
    a == b
        || SUBJECTS.iter().any(|(_, choices)| has_both(choices))
        || REFUSED
            .iter()
            .map(|(pair, _)| pair)
            .chain(&IMPOSSIBLE)
            .any(|pair| has_both(pair))
}

/// All pairs of words that a script can have.
pub(super) fn pairs() -> Vec<[Word; 2]> {
    let all = words()
        .enumerate()
        .flat_map(|(n, a)| words().take(n).map(move |b| [b, a]));
    all.filter(|[a, b]| !is_excluded(*a, *b)).collect()
}

/// A set-up and a history. A subject without a word has its plainest choice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Script(pub(super) Vec<Word>);

impl Script {
    pub(super) fn of_seed(seed: u64) -> Self {
        // A linear congruential generator, so that no library's release changes what a seed means.
        let mut state = seed;
        let mut drawn: Vec<Word> = Vec::new();
        for choices in SUBJECTS
            .map(|(_, choices)| choices)
            .into_iter()
            .chain([&EVENTS[..]; HISTORY])
        {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let fitting = Vec::from_iter(
                choices
                    .iter()
                    .filter(|new| drawn.iter().all(|old| !is_excluded(**new, *old))),
            );
            drawn.push(*fitting[(state >> 33) as usize % fitting.len()]);
        }
        Self(drawn)
    }

    pub(super) fn has(&self, word: Word) -> bool {
        self.0.contains(&word)
    }

    pub(super) fn covers(&self, [a, b]: &[Word; 2]) -> bool {
        self.has(*a) && self.has(*b)
    }

    pub(super) fn history(&self) -> impl Iterator<Item = Word> {
        self.0.iter().copied().filter(|word| EVENTS.contains(word))
    }

    /// Leaves out each word without which the script still `fails`, from the last to the first.
    pub(super) fn shrunk(mut self, mut fails: impl FnMut(&Self) -> bool) -> Self {
        self.0
            .retain(|word| SUBJECTS.iter().all(|(_, choices)| choices[0] != *word));
        for at in (0..self.0.len()).rev() {
            let mut shorter = self.clone();
            shorter.0.remove(at);
            if fails(&shorter) {
                self = shorter;
            }
        }
        self
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(|word| format!("{word:?}"))).join(" "))
    }
}

impl FromStr for Script {
    type Err = anyhow::Error;

    /// Reads a seed, or words.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        if let Ok(seed) = text.parse() {
            return Ok(Self::of_seed(seed));
        }
        let word = |text| {
            words()
                .find(|word| format!("{word:?}") == text)
                .with_context(|| format!("no such word: {text}"))
        };
        text.split_whitespace()
            .map(word)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}
