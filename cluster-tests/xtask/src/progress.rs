//! The steps of long runs that have passed, so that an interrupted run can go on.

use crate::project::{head, is_unchanged_since, kept};
use anyhow::{Context, Result};
use std::{collections::BTreeMap, fs, path::PathBuf};

/// The commit with which each step last passed.
pub(crate) struct Progress {
    passed: BTreeMap<String, String>,
    /// The commit under test; `None` if the sources have changes that are not committed.
    commit: Option<String>,
    /// What the steps depend on, as git's pathspecs.
    sources: &'static [&'static str],
}

fn file() -> PathBuf {
    kept("progress.json")
}

fn read() -> Result<BTreeMap<String, String>> {
    if !file().exists() {
        return Ok(BTreeMap::new());
    }
    let passed = serde_json::from_slice(&fs::read(file())?);
    passed.with_context(|| format!("{} is damaged; delete it", file().display()))
}

impl Progress {
    pub(crate) fn of(sources: &'static [&'static str]) -> Result<Self> {
        let commit = head()?;
        let is_committed = is_unchanged_since(&commit, sources)?;
        if !is_committed {
            println!("some changes are not committed, so a later run will repeat all of this one");
        }
        Ok(Self {
            passed: read()?,
            commit: is_committed.then_some(commit),
            sources,
        })
    }

    /// Whether a step has passed with the present sources.
    pub(crate) fn has_passed(&self, step: &str) -> Result<bool> {
        let commit = self.passed.get(step);
        commit.map_or(Ok(false), |commit| is_unchanged_since(commit, self.sources))
    }

    pub(crate) fn note_pass(&self, step: &str) -> Result<()> {
        let Some(commit) = &self.commit else {
            return Ok(());
        };
        // A step may itself have been a long run.
        let mut passed = read()?;
        passed.insert(step.to_owned(), commit.clone());
        fs::create_dir_all(kept(""))?;
        Ok(fs::write(file(), serde_json::to_vec_pretty(&passed)?)?)
    }
}
