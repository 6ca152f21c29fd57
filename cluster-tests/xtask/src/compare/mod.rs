//! Comparisons of two versions of Evergate.

mod builds;
mod compiles;

pub(crate) use builds::{median, ratio};

use anyhow::Result;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Task {
    /// Throughput, handshakes and takeovers of two binaries
    ///
    /// Each round runs both, in changing order, so that a drift of the machine cancels out. The
    /// table has each build's median, and the geometric mean of the rounds' ratios with two
    /// standard errors. Naming one binary twice shows what the machine can resolve.
    Builds(builds::Args),
    /// Compile times of HEAD and an earlier commit, and of `cargo check` after a change
    Compiles(compiles::Args),
}

impl Task {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            Self::Builds(args) => args.run(),
            Self::Compiles(args) => args.run(),
        }
    }
}

/// The indexes of the old and the new version, in the order of this round.
fn order(round: u32) -> [usize; 2] {
    if round % 2 == 1 { [0, 1] } else { [1, 0] }
}
