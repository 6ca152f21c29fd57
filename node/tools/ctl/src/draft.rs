//! A change of several entries of the policy, which is applied as a whole or not at all.

use super::{
    Client, CtlArgs,
    config::{ChangeArgs, send},
    error::CtlError,
    losses, resources,
};
use evergate_config::PolicyTable;
use evergate_proto::admin::{ApplyConfigResponse, ResourceView};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::{
    fs::{File, Permissions},
    io::{self, Write},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::PathBuf,
};
use toml::{Table, Value};

/// The policy as a document, and the version that it was read at.
pub(super) struct Draft {
    document: Table,
    version: Option<u64>,
    /// The files of [`Self::attach`], which exist while they are open.
    attached: Vec<File>,
}

impl Draft {
    pub(super) async fn read(client: &mut Client, arguments: &CtlArgs) -> Result<Self, CtlError> {
        let view = ResourceView::default();
        let all = super::listed::Selection::default();
        let (document, version) = resources::tables(client, arguments, None, &all, view).await?;
        Ok(Self {
            document,
            version,
            attached: Vec::new(),
        })
    }

    #[cfg(test)]
    pub(super) fn of(text: &str) -> Self {
        Self {
            document: text.parse().unwrap(),
            version: None,
            attached: Vec::new(),
        }
    }

    /// The entries of a table, with their names.
    fn entries(&self, table: PolicyTable) -> impl Iterator<Item = (&String, &Value)> {
        let all = self.document.get(table.key()).and_then(Value::as_table);
        all.into_iter().flatten()
    }

    pub(super) fn has(&self, table: PolicyTable, name: &str) -> bool {
        self.entries(table).any(|(own, _)| own == name)
    }

    pub(super) fn is_empty(&self, table: PolicyTable) -> bool {
        self.entries(table).next().is_none()
    }

    /// The settings of an entry that exists.
    pub(super) fn entry_mut(&mut self, table: PolicyTable, name: &str) -> Option<&mut Table> {
        self.document
            .get_mut(table.key())?
            .get_mut(name)?
            .as_table_mut()
    }

    /// Adds an entry whose name is free. Relative paths start from the working directory.
    pub(super) fn add(
        &mut self,
        table: PolicyTable,
        name: &str,
        settings: Table,
    ) -> Result<(), CtlError> {
        if self.has(table, name) {
            return Err(CtlError::Refused(format!(
                "the {} {name:?} exists already, and nothing was changed",
                table.noun()
            )));
        }
        table.add_to(&mut self.document, name, Some(settings));
        Ok(())
    }

    /// Returns a path by which an entry can name these contents. They are written to no disk.
    pub(super) fn attach(&mut self, contents: &[u8]) -> Result<PathBuf, CtlError> {
        let create = || -> io::Result<File> {
            let mut file = File::from(memfd_create("draft", MFdFlags::MFD_CLOEXEC)?);
            file.set_permissions(Permissions::from_mode(0o600))?;
            file.write_all(contents)?;
            Ok(file)
        };
        let file = create().map_err(|e| CtlError::file("create", "a file in memory", e))?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        self.attached.push(file);
        Ok(path.into())
    }

    /// Applies the draft unless an SA would end, and returns the warnings about the new policy.
    pub(super) async fn apply_harmless(
        &self,
        client: &mut Client,
        arguments: &CtlArgs,
    ) -> Result<Vec<String>, CtlError> {
        losses::refuse_any(&self.apply(client, arguments, true).await?)?;
        let done = self.apply(client, arguments, false).await?;
        Ok(done
            .warnings
            .iter()
            .map(|line| without_place(line))
            .collect())
    }

    /// Applies the draft, unless the policy has changed since it was read.
    async fn apply(
        &self,
        client: &mut Client,
        arguments: &CtlArgs,
        dry_run: bool,
    ) -> Result<ApplyConfigResponse, CtlError> {
        let terms = ChangeArgs {
            expected_version: self.version,
            dry_run,
            ..ChangeArgs::default()
        };
        let directory = std::env::current_dir();
        let directory =
            directory.map_err(|e| CtlError::file("find", "the working directory", e))?;
        let sources = self.document.to_string().into();
        match send(client, arguments, ("", &directory), sources, &terms).await {
            Err(CtlError::InvalidDocument { lines, .. }) => {
                let errors = lines.iter().filter(|line| !line.contains("warning: "));
                let mut errors = Vec::from_iter(errors.map(|line| without_place(line)));
                errors.dedup();
                let errors = errors.join("\n");
                Err(CtlError::Refused(format!("nothing was changed\n{errors}")))
            }
            done => done,
        }
    }
}

/// The message of a problem. The operator never sees the document, so its lines would mean nothing.
pub(super) fn without_place(line: &str) -> String {
    let begins = ["error: ", "warning: "].map(|word| line.find(word).map(|at| at + word.len()));
    line[begins.into_iter().flatten().min().unwrap_or(0)..].to_owned()
}
