//! Generations of a cluster.

use evergate_model::UnixMillis;
use std::{fmt, str::FromStr};

/// A generation of a cluster. Rolled-back state would reuse sequence numbers, so a cluster that is
/// restored, or recovered without its majority, starts a new generation: it has none of the SAs and
/// does not talk to members of older ones.
///
/// Generations are ordered by founding time rather than number, since two members could each have
/// started a second generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    /// Founding time, in milliseconds of Unix time; zero for the first generation.
    pub founded: u64,
    /// Counts generations, from 1.
    pub number: u64,
}

impl Generation {
    /// The generation of a newly formed cluster.
    pub const FIRST: Self = Self {
        founded: 0,
        number: 1,
    };

    /// The next generation. It sorts later even if the clock was set back.
    #[must_use]
    pub fn next(self, now: UnixMillis) -> Self {
        Self {
            founded: now.0.max(self.founded.saturating_add(1)),
            number: self.number.saturating_add(1),
        }
    }
}

impl Default for Generation {
    fn default() -> Self {
        Self::FIRST
    }
}

/// The wire format: `NUMBER@FOUNDED`.
impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.number, self.founded)
    }
}

/// An error parsing a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid generation")]
pub struct ParseGenerationError;

impl FromStr for Generation {
    type Err = ParseGenerationError;

    fn from_str(text: &str) -> Result<Self, ParseGenerationError> {
        let (number, founded) = text.split_once('@').ok_or(ParseGenerationError)?;
        let parse = |digits: &str| digits.parse().map_err(|_| ParseGenerationError);
        Ok(Self {
            founded: parse(founded)?,
            number: parse(number)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_one_is_later_whatever_the_clock_says() {
        let second = Generation::FIRST.next(UnixMillis(1000));
        let third = second.next(UnixMillis(10));
        assert!(Generation::FIRST < second && second < third);
        assert_eq!((second.number, third.number), (2, 3));
        // Two were founded from the same one.
        assert!(second < Generation::FIRST.next(UnixMillis(1001)));
        // Restored from an old backup after two newer generations.
        assert!(third < Generation::FIRST.next(UnixMillis(5000)));
    }

    #[test]
    fn a_generation_reads_as_it_is_written() {
        let second = Generation::FIRST.next(UnixMillis(1000));
        assert_eq!(second.to_string(), "2@1000");
        assert_eq!("2@1000".parse(), Ok(second));
        for wrong in ["", "2", "2@", "@1000", "2@x", "-1@0"] {
            assert_eq!(
                wrong.parse::<Generation>(),
                Err(ParseGenerationError),
                "{wrong:?}"
            );
        }
    }
}
