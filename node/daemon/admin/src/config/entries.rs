//! Changes of several entries that turn a feature on. They have no review, so they must end no SA.

use super::{
    DocumentError, PolicyCall,
    sites::{entry, site::violation},
};
use evergate_api::AdminError;
use evergate_changes::{Origin, added_faults};
use evergate_config::{
    NamedFiles, PolicyTable,
    edit::{Edit, EditError, Edited, EntryEdit, FieldError},
};
use evergate_gateway::clock::calendar;
use evergate_ike::policy::Policy;
use evergate_proto::admin::{AcmeOrder, ApplyConfigResponse, ChangeOptions};
use toml::{Table, toml};

/// Changes of several entries, which are applied together, and the files that they name.
#[derive(Default)]
pub(super) struct Entries {
    edits: Vec<EntryEdit>,
    pub(super) files: NamedFiles,
}

impl Entries {
    pub(super) fn edit(&mut self, table: PolicyTable, name: &str, edit: Edit) {
        self.edits.push(entry(table, name, edit));
    }

    pub(super) fn add(&mut self, table: PolicyTable, name: &str, settings: Table) {
        self.edit(table, name, Edit::Create(settings));
    }

    /// Returns the path by which an entry names these contents. Errors about them have it too.
    pub(super) fn attach(&mut self, what: &str, contents: &[u8]) -> String {
        let path = format!("/{what} of the request");
        self.files
            .insert(path.clone().into(), contents.to_vec().into());
        path
    }

    /// Adds an ACME certificate for a host.
    pub(super) fn order(&mut self, name: &str, host: &str, order: &AcmeOrder) {
        let mut settings = toml! { names = [host] accept_terms = true };
        if !order.directory.is_empty() {
            settings.insert("directory".into(), order.directory.as_str().into());
        }
        if !order.cacert.is_empty() {
            let path = self.attach("ACME CA", &order.cacert);
            settings.insert("cacert".into(), path.into());
        }
        self.add(PolicyTable::Acme, name, settings);
    }

    /// The policy with the changes. The warnings are those about the last entry. `fields` has the
    /// field of the request for each key that comes from one.
    pub(super) fn apply(
        mut self,
        present: &Policy,
        fields: &[(&str, &str)],
    ) -> Result<Edited, DocumentError> {
        let mut last = self.edits.pop().expect("callers add an entry");
        last.files = self.files;
        let edited = last.apply_with(&self.edits, present, calendar());
        let blame = |error: FieldError| match fields.iter().find(|(key, _)| error.key == *key) {
            Some((_, field)) => violation(field, error.message),
            None => error,
        };
        let edited = edited.map_err(|error| match error {
            EditError::Invalid(all) => DocumentError::Fields(all.into_iter().map(blame).collect()),
            other => refused(&other.to_string()),
        })?;
        // The door would find these too, but only after a first step has made a CA.
        match added_faults(present, &edited.policy) {
            faults if faults.is_empty() => Ok(edited),
            faults => Err(DocumentError::Faults(faults).in_fields(blame)),
        }
    }
}

pub(super) fn refused(why: &str) -> DocumentError {
    AdminError::Refused(format!("the policy was not changed: {why}")).into()
}

impl PolicyCall<'_> {
    /// Applies the policy that `plan` makes of the present one, unless an SA would end.
    pub(super) async fn apply_harmless<T: Send + 'static>(
        &self,
        plan: impl Fn(&Policy) -> Result<(Edited, T), DocumentError> + Send + Sync + 'static,
    ) -> Result<(ApplyConfigResponse, T), DocumentError> {
        let options = ChangeOptions::default();
        self.change_whole(options, Origin::Addition, plan).await
    }
}
