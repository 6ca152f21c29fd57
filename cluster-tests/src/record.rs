//! The committed record of the commit and date at which each part of `cluster-tests/run everything`
//! last passed.

use crate::Result;
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The record's path from the root of the repository.
pub const FILE: &str = "cluster-tests/everything.json";

/// The last run of a part in which all its tests passed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pass {
    /// The commit that was tested, in full.
    pub commit: String,
    /// The day, as in `2026-12-30`.
    pub date: String,
    /// The duration of the part, without the build.
    pub seconds: u64,
    /// The number of its tests.
    pub tests: usize,
    /// The drills that passed only when they were repeated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeated: Vec<String>,
    /// The [cells](crate::class::Class::cells) that its drills have shown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cells: BTreeSet<String>,
}

/// The passes by the name of their part. A part that has never passed has none.
pub type Record = BTreeMap<String, Pass>;

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(FILE)
}

/// Reads the record.
pub fn read() -> Result<Record> {
    let text = fs::read_to_string(path()).context(FILE)?;
    serde_json::from_str(&text).context(FILE)
}

/// Replaces the pass of one part.
pub fn update(part: &str, pass: Pass) -> Result<()> {
    let mut record = read()?;
    record.insert(part.to_owned(), pass);
    fs::write(path(), serde_json::to_string_pretty(&record)? + "\n").context(FILE)
}
