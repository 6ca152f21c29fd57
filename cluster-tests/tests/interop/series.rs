//! Rows that differ only in their proposals. They run in sequence on the same processes, each with
//! all steps.

use crate::page::Line;
use crate::play;
use crate::scenario::{By, Case, Version};
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::checker::Findings;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::wire::{Exchange, Kind};

/// A row of the table: its name, what it shows, and the proposals for the IKE SA and the Child SA.
pub(crate) type Row = (&'static str, &'static str, &'static str, &'static str);

/// Rows that run on the same processes.
#[derive(Clone)]
pub(crate) struct Series {
    /// The name used in test names.
    pub(crate) name: &'static str,
    /// The rows.
    pub(crate) rows: &'static [Row],
    /// A version that is left out, and why.
    pub(crate) without: Option<(Version, &'static str)>,
}

impl Series {
    /// The columns that are run.
    pub(crate) fn cases(&self) -> impl Iterator<Item = Case> {
        let without = self.without.map(|(version, _)| version);
        Case::ALL
            .into_iter()
            .filter(move |case| Some(case.version) != without)
    }

    /// Its lines of the page.
    pub(crate) fn lines(&self) -> Vec<Line> {
        let without: Vec<_> = self
            .without
            .into_iter()
            .flat_map(|(version, why)| {
                let left_out = Case::ALL.into_iter().filter(move |c| c.version == version);
                left_out.map(move |case| (case, why))
            })
            .collect();
        self.rows
            .iter()
            .map(|(name, what, ..)| Line {
                name,
                what,
                without: without.clone(),
            })
            .collect()
    }

    /// Runs all rows of a column. The member accepts all their proposals, the peer only the current
    /// row's.
    pub(crate) fn play(&self, case: Case) -> Result<()> {
        let setup = self.setup(case);
        let duo = Duo::start(&setup)?;
        for (name, _, ike, esp) in self.rows {
            let played = one(&duo, &setup.peer, case, (ike, esp));
            played.with_context(|| format!("{name}: {ike} / {esp}"))?;
        }
        // The capture holds all rows, so Wireshark reads it once.
        play::dissected(&duo, !self.has_additional_exchanges())?;
        self.made_additional_exchanges(&duo.finish()?, case.by)
    }

    /// Whether the keys of an IKE SA change during its setup (RFC 9370 §2.2.2). Debian 12's
    /// Wireshark supports one key set per SA, so it then checks only the unencrypted parts.
    fn has_additional_exchanges(&self) -> bool {
        self.rows.iter().any(|(_, _, ike, _)| additional(ike) > 0)
    }

    /// Checks on the wire that each additional key exchange of the proposals has taken place: in
    /// the setup, and in each side's rekeys.
    fn made_additional_exchanges(&self, found: &Findings, by: By) -> Result<()> {
        let of_ike: u64 = self.rows.iter().map(|row| additional(row.2)).sum();
        let of_child: u64 = self.rows.iter().map(|row| additional(row.3)).sum();
        let initiator = V4.outer(if by == By::Peer { 1 } else { 2 });
        let made = found.count(&initiator, Exchange::Intermediate, Kind::Request);
        ensure!(made >= of_ike, "{made} IKE_INTERMEDIATE requests");
        for side in [V4.outer(1), V4.outer(2)] {
            let made = found.count(&side, Exchange::FollowUpKe, Kind::Request);
            ensure!(
                made >= of_ike + of_child,
                "{made} IKE_FOLLOWUP_KE by {side}"
            );
        }
        Ok(())
    }

    fn setup(&self, case: Case) -> Setup {
        let mut setup = case.setup();
        setup.gateway.proposals = self.rows.iter().map(|row| row.2.to_owned()).collect();
        setup.gateway.esp = self.rows.iter().map(|row| row.3.to_owned()).collect();
        setup
    }
}

/// The number of additional key exchanges in a proposal.
fn additional(proposal: &str) -> u64 {
    proposal.matches("-ke").count() as u64
}

fn one(duo: &Duo, peer: &Connection, case: Case, (ike, esp): (&str, &str)) -> Result<()> {
    duo.peer.load(&[Connection {
        proposals: vec![ike.into()],
        esp: vec![esp.into()],
        ..peer.clone()
    }])?;
    play::initiate(duo, case.by)?;
    let mut spis = duo.agree(1)?;
    play::between_networks(duo)?;
    // Each side rekeys each kind of SA.
    for by in [By::Peer, By::Member] {
        play::rekey(duo, 1, by, &spis)?;
        spis = duo.agree(1)?;
    }
    play::between_networks(duo)?;
    play::end(duo, case.by)
}
