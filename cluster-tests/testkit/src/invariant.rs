//! The invariants that Evergate keeps on any machine, however slow or busy.
//!
//! A drill can fail in two ways. A broken invariant is reported immediately, on a line that starts
//! with [`BROKEN`], and `cluster-tests/run` treats it as final regardless of the drill's result.
//! Any other failure (a loss, a timeout, a helper that was not ready) may be the machine's fault,
//! so the drill is repeated alone, and the repetition is recorded.

use anyhow::{Error, Result, anyhow};
use std::collections::BTreeSet;
use std::fmt::{Debug, Display};

/// Prefix of the line that reports a broken invariant. The invariant's name follows in parentheses,
/// then the observation.
pub const BROKEN: &str = "BROKEN INVARIANT";

/// An invariant that drills check, and report by name if it is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invariant {
    /// No IV and no sequence number is used twice under one key.
    Ivs,
    /// Retransmissions are byte-identical.
    Answers,
    /// Protected traffic never leaves in the clear.
    Secrecy,
    /// A packet arrives at most once, and as it was sent.
    Delivery,
    /// An address has one owner at a time.
    Owner,
    /// SAs are neither lost nor re-established.
    Sas,
    /// Keys never leak.
    Keys,
    /// Anyone who must be refused is refused.
    Refusals,
    /// A Child SA carries nothing that its principal's rules do not allow.
    Rights,
    /// No verdict is green during an outage.
    Verdicts,
    /// No member panics.
    Sound,
}

impl Invariant {
    /// All invariants.
    pub const ALL: [Self; 11] = [
        Self::Ivs,
        Self::Answers,
        Self::Secrecy,
        Self::Delivery,
        Self::Owner,
        Self::Sas,
        Self::Keys,
        Self::Refusals,
        Self::Rights,
        Self::Verdicts,
        Self::Sound,
    ];

    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ivs => "an IV used once",
            Self::Answers => "the same answer again",
            Self::Secrecy => "nothing in the clear",
            Self::Delivery => "no packet twice or changed",
            Self::Owner => "one owner of an address",
            Self::Sas => "SAs stay",
            Self::Keys => "keys stay secret",
            Self::Refusals => "refusals are made",
            Self::Rights => "only what the rules allow",
            Self::Verdicts => "never green during an outage",
            Self::Sound => "no panic",
        }
    }

    /// Reports the invariant as broken and returns an error. The report stands even if the error is
    /// dropped.
    pub fn broken(self, seen: impl Display) -> Error {
        let seen = seen.to_string().replace('\n', " ");
        let name = self.name();
        eprintln!("{BROKEN} ({name}): {seen}");
        anyhow!("{name}: {seen}")
    }

    /// Reports the invariant as broken unless `kept` is true.
    ///
    /// # Errors
    /// If it was broken; the error contains `seen`.
    pub fn kept(self, kept: bool, seen: impl Display) -> Result<()> {
        match kept {
            true => Ok(()),
            false => Err(self.broken(seen)),
        }
    }

    /// Parses a line of a drill's output into the broken invariant and the observation.
    #[must_use]
    pub fn read(line: &str) -> Option<(Self, &str)> {
        let (name, seen) = line
            .strip_prefix(BROKEN)?
            .strip_prefix(" (")?
            .split_once("): ")?;
        let invariant = Self::ALL.into_iter().find(|p| p.name() == name)?;
        Some((invariant, seen))
    }
}

/// Checks that an attempt which must be refused has failed, and returns its error.
///
/// # Errors
/// If the attempt succeeded, which breaks an invariant.
pub fn refused<T>(tried: Result<T>) -> Result<Error> {
    match tried {
        Ok(_) => Err(Invariant::Refusals.broken("it was accepted")),
        Err(refusal) => Ok(refusal),
    }
}

/// Checks that a refused peer has left no SA behind.
///
/// # Errors
/// If there is an SA, which breaks an invariant.
pub fn has_nothing(sas: &BTreeSet<impl Debug>) -> Result<()> {
    Invariant::Refusals.kept(sas.is_empty(), format_args!("it has {sas:x?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_of_a_broken_invariant_is_understood() {
        for invariant in Invariant::ALL {
            let line = format!("{BROKEN} ({}): 2 (of 3): x", invariant.name());
            assert_eq!(Invariant::read(&line), Some((invariant, "2 (of 3): x")));
        }
        assert_eq!(Invariant::read("a BROKEN INVARIANT (no panic): x"), None);
        assert_eq!(Invariant::read("BROKEN INVARIANT (nobody's): x"), None);
    }

    #[test]
    fn only_what_was_accepted_is_no_refusal() {
        assert!(refused::<()>(Err(anyhow!("no"))).is_ok());
        assert!(refused(Ok(())).is_err());
        assert!(Invariant::Sas.kept(true, "").is_ok() && Invariant::Sas.kept(false, "").is_err());
    }
}
