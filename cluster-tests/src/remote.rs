//! Operators on another host, who reach the members over TLS.

use crate::Result;
use crate::lab::Lab;
use crate::member::binary;
use crate::process::{Process, output};
use anyhow::{Context, bail, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The port of the API in drills.
pub const PORT: u16 = 4512;

/// `evergate ctl` with the options and credentials of one operator.
#[derive(Debug, Clone)]
pub struct Operator {
    command: Vec<String>,
}

impl Operator {
    /// Somebody on `host` without credentials. `servers` is as for `--server`.
    pub fn on(lab: &Lab, host: &str, servers: &str, ca: &Path) -> Result<Self> {
        let namespace = lab.namespace(host);
        let program = binary()?;
        let command = [
            "ip", "netns", "exec", &namespace, &program, "ctl", "--server", servers,
        ];
        let command = command.map(str::to_owned).into();
        Ok(Self { command }.with("--ca", ca))
    }

    fn with(&self, option: &str, file: &Path) -> Self {
        let mut command = self.command.clone();
        command.extend([option.to_owned(), file.display().to_string()]);
        Self { command }
    }

    /// The same with a certificate.
    #[must_use]
    pub fn certified(&self, certificate: &Path, key: &Path) -> Self {
        self.with("--cert", certificate).with("--key", key)
    }

    /// The same with a token, which is written to this file.
    pub fn bearing(&self, token: &str, file: PathBuf) -> Result<Self> {
        std::fs::write(&file, token)?;
        Ok(self.with("--token-file", &file))
    }

    fn line<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        let command = self.command.iter().map(String::as_str);
        command.chain(arguments.iter().copied()).collect()
    }

    /// Runs a command, and returns its output.
    pub fn ctl(&self, arguments: &[&str]) -> Result<String> {
        let output = output(&self.line(arguments), &[])?;
        if !output.status.success() {
            bail!(
                "ctl {arguments:?}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs a command with `--json`.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let text = self.ctl(&[arguments, &["--json"]].concat())?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Fails unless a command fails with these words.
    pub fn is_told(&self, arguments: &[&str], words: &str) -> Result<()> {
        let error = self.ctl(arguments).err();
        let error = error.with_context(|| format!("{arguments:?} was done"))?;
        ensure!(error.to_string().contains(words), "not {words:?}: {error}");
        Ok(())
    }

    /// Starts a command that writes to a file.
    pub fn start(&self, arguments: &[&str], file: &Path) -> Result<Process> {
        Process::start(&self.line(arguments), &[], file)
    }
}

/// The events in the output of `ctl events --json`, without a line that is still being written.
#[must_use]
pub fn events(text: &str) -> Vec<Value> {
    text.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}
