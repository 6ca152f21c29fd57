//! The finished import, and its files.

use crate::{
    ImportError, Note, NoteKind, SourceLocation,
    document::{Document, Purpose, Table},
};
use evergate_files::Readers;
use evergate_model::Secret;
use std::{collections::BTreeMap, fs, path::Path};

/// The name of the policy in the directory that [`Import::save`] creates.
pub const POLICY_FILE: &str = "evergate.toml";
/// The directory of the secrets, beside the policy.
pub(crate) const SECRETS_DIRECTORY: &str = "secrets";

const INCOMPLETE: &str = "\
# Tables marked \"left out\" are commented out. Their traffic is neither protected nor blocked, and
# their peers may match another connection.
";

/// A translated configuration.
#[derive(Debug)]
pub struct Import {
    /// The policy in TOML, with the notes as comments. It holds no secret.
    pub policy: String,
    /// All differences from the source.
    pub notes: Vec<Note>,
    /// The number of connections that are in effect.
    pub connections: usize,
    /// The contents of the files with secrets, by their paths.
    secrets: BTreeMap<String, Secret>,
}

impl Import {
    pub(crate) fn new(document: &Document, source: &Path, settings: Option<&Path>) -> Self {
        let tables = document.tables.iter();
        let parts = tables
            .clone()
            .flat_map(|t| [t].into_iter().chain(&t.children));
        let notes = document
            .notes
            .iter()
            .chain(parts.clone().flat_map(|t| &t.notes));
        let secrets = parts.filter_map(Table::secret_file);
        let connections = tables.filter(|t| t.key.starts_with("connections.") && !t.is_left_out());
        let mut import = Self {
            policy: format!("# Imported from {}\n", SourceLocation::new(source, 0)),
            notes: notes.cloned().collect(),
            connections: connections.count(),
            secrets: secrets.collect(),
        };
        if let Some(settings) = settings {
            import.policy += &format!("# and {}\n", SourceLocation::new(settings, 0));
        }
        if !import.is_complete() {
            import.policy += INCOMPLETE;
        }
        for note in &document.notes {
            import.policy += &format!("# {note}\n");
        }
        import.policy += &document.write(Purpose::Output).0;
        import
    }

    /// Whether nothing was left out.
    pub fn is_complete(&self) -> bool {
        self.notes.iter().all(|n| n.kind != NoteKind::LeftOut)
    }

    /// Whether nothing was left out or changed.
    pub fn is_faithful(&self) -> bool {
        self.notes.iter().all(|n| n.kind == NoteKind::Ignored)
    }

    /// Creates a directory with the policy and its secrets, for [`Readers::Service`].
    ///
    /// # Errors
    /// If the directory exists or cannot be written. Nothing is changed or left behind then.
    pub fn save(&self, directory: &Path) -> Result<(), ImportError> {
        let unwritable = |cause| ImportError::Unwritable {
            path: directory.to_owned(),
            cause,
        };
        evergate_files::create_directory(directory).map_err(unwritable)?;
        let filled = self.files().try_for_each(|(path, content)| {
            evergate_files::create(&directory.join(path), content.expose(), Readers::Service)
        });
        filled.map_err(|cause| {
            let _ = fs::remove_dir_all(directory);
            unwritable(cause)
        })
    }

    /// The relative paths and the contents of the secrets' files, and last of the policy's.
    pub fn files(&self) -> impl Iterator<Item = (&str, Secret)> {
        let secrets = self.secrets.iter().map(|(path, contents)| {
            let line = [contents.expose(), b"\n"].concat();
            (path.as_str(), Secret::new(line))
        });
        let policy = Secret::new(self.policy.as_bytes().to_vec());
        secrets.chain([(POLICY_FILE, policy)])
    }
}
