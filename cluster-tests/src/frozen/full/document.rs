//! Several changes of the policy as one version. The older releases log the whole policy for each
//! version, and what is sealed cannot be compressed.

use super::stage::Stage;
use crate::Result;
use std::fs;

/// The policy in force as `ctl config show` prints it, with changes.
pub(super) struct Document(Vec<String>);

impl Document {
    pub(super) fn read(stage: &Stage) -> Result<Self> {
        let text = stage.ctl("config show")?;
        Ok(Self(text.lines().map(str::to_owned).collect()))
    }

    /// Takes tables in TOML, with one line for each key. Adds those that are missing, and sets the
    /// keys of the others.
    pub(super) fn merge(&mut self, tables: &str) {
        let lines = &mut self.0;
        let mut start = 0;
        for line in tables.lines().map(str::trim) {
            if line.starts_with('[') {
                let found = lines.iter().position(|other| other == line);
                start = 1 + found.unwrap_or(lines.len());
                lines.extend(found.is_none().then(|| line.to_owned()));
            } else if let Some((key, _)) = line.split_once(" = ") {
                let prefix = format!("{key} = ");
                let mut table = lines[start..].iter().take_while(|l| !l.starts_with('['));
                match table.position(|other| other.starts_with(&prefix)) {
                    Some(at) => line.clone_into(&mut lines[start + at]),
                    None => lines.insert(start, line.to_owned()),
                }
            }
        }
    }

    /// Applies it on trial, and confirms it.
    pub(super) fn apply(self, stage: &Stage) -> Result<()> {
        fs::write(stage.work.join("policy.toml"), self.0.join("\n"))?;
        stage.ctl("config apply policy.toml --confirm-within 10m")?;
        stage.ctl("config confirm").map(drop)
    }
}
