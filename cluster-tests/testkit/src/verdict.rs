//! The judgement of a drill on the findings in its capture.

use crate::invariant::Invariant;
use anyhow::{Result, ensure};
use evergate_observer::checker::Findings;

/// The number of findings of one kind that an error shows.
const SHOWN: usize = 5;

/// Turns findings into the failure of a drill.
pub trait Verdict {
    /// Fails unless the capture is non-empty and every invariant held.
    ///
    /// # Errors
    /// Describes the violation. Breaking an invariant is a final failure.
    fn verdict(&self) -> Result<()>;

    /// Reports a broken invariant if any IKE_SA_INIT or IKE_AUTH message was sent after `at`
    /// (microseconds of Unix time), which means that an IKE SA was set up again.
    ///
    /// # Errors
    /// If there were such messages; the error gives their number.
    fn nobody_authenticated_after(&self, at: u64) -> Result<()>;
}

impl Verdict for Findings {
    fn verdict(&self) -> Result<()> {
        for (invariant, seen) in [
            (Invariant::Ivs, &self.iv_reuse),
            (Invariant::Ivs, &self.sequence_reuse),
            (Invariant::Answers, &self.changed_retransmissions),
            (Invariant::Secrecy, &self.leaks),
        ] {
            let first = &seen[..seen.len().min(SHOWN)];
            invariant.kept(seen.is_empty(), format_args!("{first:?}"))?;
        }
        ensure!(self.frames_checked > 0, "the capture is empty");
        ensure!(self.malformed == 0, "{} malformed messages", self.malformed);
        Ok(())
    }

    fn nobody_authenticated_after(&self, at: u64) -> Result<()> {
        let anew = self.authentications_after(at);
        Invariant::Sas.kept(
            anew == 0,
            format_args!("{anew} messages authenticate again"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_finding_fails_a_drill() {
        let clean = Findings {
            frames_checked: 1,
            ..Findings::default()
        };
        assert!(clean.verdict().is_ok());
        let faults: [fn(&mut Findings); 6] = [
            |found| found.iv_reuse.push(String::new()),
            |found| found.sequence_reuse.push(String::new()),
            |found| found.changed_retransmissions.push(String::new()),
            |found| found.leaks.push(String::new()),
            |found| found.malformed = 1,
            |found| found.frames_checked = 0,
        ];
        for fault in faults {
            let mut found = clean.clone();
            fault(&mut found);
            assert!(found.verdict().is_err(), "{found:?}");
        }
    }
}
