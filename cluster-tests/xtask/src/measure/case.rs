//! The cases that `cluster-tests/scripts/measure-case` measures: packets, handshakes, memory and
//! idle members. Their networks have no bridge or capture that the figures would include.

use super::results::Turn;
use crate::project::{absolute, kept, script, stdout_of};
use anyhow::Result;
use serde::Deserialize;
use serde_json::json;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The settings of all cases.
#[derive(Debug, clap::Args)]
pub(super) struct Settings {
    /// Duration of a load of packets. Idle members are watched twice as long, and disks five times
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// A wireguard-go to use instead of the pinned one, which comes from Debian's mirror
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    wireguard_go: Option<PathBuf>,
    /// Run `perf record` on all CPUs during each load, and write DIR/CASE.data. This distorts the
    /// figures
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    perf: Option<PathBuf>,
}

/// What the script prints.
#[derive(Deserialize)]
struct Report {
    program: String,
    figures: BTreeMap<String, f64>,
}

/// The start of the name of a case that runs the earlier one of two binaries.
pub(super) const OLD: &str = "old-";

impl Settings {
    /// Measures a case once, and returns the version of the program that it has measured. Some
    /// cases run `old_binary` beside `binary`.
    pub(super) fn measure(
        &self,
        name: &str,
        (binary, old_binary): (&Path, Option<&Path>),
        bench: &Path,
        turn: &mut Turn<'_>,
    ) -> Result<String> {
        let settings = json!({
            "case": name.trim_start_matches(OLD),
            "binary": binary,
            "old_binary": old_binary,
            "bench": bench,
            "seconds": self.seconds,
            "tools": kept("bench"),
            "wireguard_go": self.wireguard_go,
            "perf": self.perf.as_ref().map(|dir| dir.join(format!("{name}.data"))),
        });
        let output = stdout_of(script("measure-case").arg(settings.to_string()))?;
        let report: Report = serde_json::from_str(&output)?;
        for (figure, value) in report.figures {
            turn.add(&figure, value)?;
        }
        Ok(report.program)
    }
}
