//! Resources: single entries of the policy, which are read and changed as a file has them.

use super::{
    DocumentError, PolicyCall,
    change::{MAX_ATTEMPTS, options},
    conflict, kept, named_files,
    sites::entry,
};
use evergate_api::{AdminError, blocking, error::clipped, search::Search, walk};
use evergate_changes::{Forced, Origin};
use evergate_config::{
    PolicyTable, PresentTables,
    edit::{Edit, EditError, Edited, EntryEdit},
    parse_table,
    schema::Defaults,
};
use evergate_gateway::clock::calendar;
use evergate_handle::MemberHandle;
use evergate_ike::policy::{Managed, ManagedEntries, Policy, user_name};
use evergate_proto::admin::{
    ApplyConfigResponse, ChangeOptions, CreateResourceRequest, DeleteResourceRequest,
    GetResourceRequest, ListResourcesRequest, ManagedEntry, NamedFile, Resource, ResourceView,
    Settings, UpdateResourceRequest, settings::Text,
};
use std::sync::Arc;

evergate_catalog::limits! {
    /// Bytes of the settings of one resource in a request. An entry must fit into a log entry.
    const MAX_SETTINGS: usize = 4 << 20;
}

fn table_of(kind: &str) -> Result<PolicyTable, AdminError> {
    kind.parse()
        .map_err(|error| AdminError::field("kind", error))
}

/// The name under which a table keeps an entry. Case does not matter in the names of users.
fn canonical(table: PolicyTable, name: String) -> String {
    user_name(&name)
        .filter(|_| table == PolicyTable::Users)
        .unwrap_or(name)
}

/// The entries that the controller lists as its own, and those of them that are forced.
pub(super) fn managed_entries(
    listed: Vec<ManagedEntry>,
) -> Result<(ManagedEntries, Forced), AdminError> {
    let (mut all, mut forced) = (ManagedEntries::default(), Forced::new());
    for entry in listed {
        let table = table_of(&entry.kind)?;
        let name = canonical(table, entry.name);
        let record = Managed {
            object: clipped(&entry.object),
            secret_keys: entry.secret_keys,
            ..Managed::default()
        };
        all.insert(table.key(), &name, record);
        forced.extend(entry.force.then_some((table, name)));
    }
    Ok((all, forced))
}

/// Tells the door that an edit disables an entry, which may not show in the entry: its object may
/// have disabled it too.
fn mark_hold(edit: &EntryEdit, present: &Policy, edited: &mut Policy) {
    let (table, name) = (edit.table.key(), &edit.name);
    edited.managed = present.managed.clone();
    if let Edit::Update { keys, .. } = &edit.edit
        && keys.iter().any(|key| key == "disabled")
        && edited.is_disabled(table, name) == Some(true)
    {
        edited.hold_down(table, name, true);
    }
}

/// Resources of some tables. `select` gets the names in a table, and returns the wanted positions.
async fn read(
    node: &MemberHandle,
    tables: Vec<PolicyTable>,
    select: impl Fn(&[&str]) -> Result<Vec<usize>, AdminError> + Send + 'static,
    view: ResourceView,
) -> Result<Vec<Resource>, AdminError> {
    let (version, policy) = match view.version {
        Some(version) => (version, kept(node, version)?),
        None => node.versioned_policy(),
    };
    let defaults = if view.defaults {
        Defaults::Included
    } else {
        Defaults::Omitted
    };
    let managed = policy.managed.clone();
    let resource = move |table: PolicyTable, name: String, settings: &toml::Table| {
        let text = match view.json {
            true => Text::Json(serde_json::to_string(settings).unwrap_or_default()),
            false => Text::Toml(settings.to_string()),
        };
        let record = managed.get(table.key(), &name).cloned().unwrap_or_default();
        Resource {
            kind: table.key().to_owned(),
            name,
            settings: Some(Settings { text: Some(text) }),
            version,
            held_down: record.operator_disables && !record.object_disables,
            managed_by: record.object,
            secret_keys: record.secret_keys,
        }
    };
    let export = move || -> Result<Vec<Resource>, AdminError> {
        let mut all = Vec::new();
        for table in tables {
            let positions = select(&table.names(&policy))?;
            for (name, settings) in table.export_at(&policy, &positions, defaults) {
                all.push(resource(table, name, &settings));
            }
        }
        Ok(all)
    };
    blocking(export).await?
}

pub(crate) async fn list(
    node: &MemberHandle,
    request: ListResourcesRequest,
) -> Result<Vec<Resource>, AdminError> {
    let tables = match &request.kind[..] {
        "" if request.page_size != 0 || request.after.is_some() => {
            return Err(AdminError::field("kind", "page_size and after need a kind"));
        }
        "" => PolicyTable::ALL.to_vec(),
        kind => vec![table_of(kind)?],
    };
    let search = Search::new(&request.search)?;
    let after = request.after;
    let page = walk::page(request.page_size);
    let select = move |names: &[&str]| -> Result<Vec<usize>, AdminError> {
        let mut positions = search.positions(names, after.as_deref())?;
        positions.truncate(page);
        Ok(positions)
    };
    read(node, tables, select, request.view.unwrap_or_default()).await
}

pub(crate) async fn get(
    node: &MemberHandle,
    request: GetResourceRequest,
) -> Result<Resource, AdminError> {
    let table = table_of(&request.kind)?;
    let name = canonical(table, request.name);
    let view = request.view.unwrap_or_default();
    let only = name.clone();
    let select = move |names: &[&str]| -> Result<Vec<usize>, AdminError> {
        Ok(Vec::from_iter(names.iter().rposition(|own| *own == only)))
    };
    let found = read(node, vec![table], select, view).await?.pop();
    found.ok_or_else(|| AdminError::NotFound(EditError::NotFound(table, name).to_string()))
}

/// Parses the settings of a request. The errors show no value, since any may be a secret.
pub(super) fn parse(settings: Option<Settings>) -> Result<Option<toml::Table>, AdminError> {
    let parsed = settings.and_then(|s| s.text).map(|text| match text {
        Text::Toml(text) | Text::Json(text) if text.len() > MAX_SETTINGS => Err(AdminError::field(
            "settings",
            format!("expected up to {MAX_SETTINGS} bytes"),
        )),
        Text::Toml(text) => {
            parse_table(&text).map_err(|error| AdminError::field("settings.toml", error))
        }
        Text::Json(text) => serde_json::from_str(&text).map_err(|error| {
            let place = format!("line {}, column {}", error.line(), error.column());
            AdminError::field(
                "settings.json",
                format!("{place}: expected a JSON object without null"),
            )
        }),
    });
    parsed.transpose()
}

/// A request to change a resource.
pub(crate) struct ResourceChange {
    kind: String,
    name: String,
    edit: Result<Edit, AdminError>,
    files: Vec<NamedFile>,
    before: String,
    /// The entry that the same change deletes; empty for none.
    replaces: String,
    options: Option<ChangeOptions>,
}

impl ResourceChange {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.options.is_some_and(|options| options.dry_run)
    }
}

impl From<CreateResourceRequest> for ResourceChange {
    fn from(request: CreateResourceRequest) -> Self {
        let CreateResourceRequest {
            kind,
            name,
            settings,
            files,
            before,
            options,
            replaces,
        } = request;
        let edit = parse(settings).map(|settings| Edit::Create(settings.unwrap_or_default()));
        Self {
            replaces,
            kind,
            name,
            edit,
            files,
            before,
            options,
        }
    }
}

impl From<UpdateResourceRequest> for ResourceChange {
    fn from(request: UpdateResourceRequest) -> Self {
        let UpdateResourceRequest {
            kind,
            name,
            settings,
            files,
            before,
            options,
            keys,
        } = request;
        let edit = parse(settings).map(|settings| match settings {
            Some(settings) if keys.is_empty() => Edit::Replace(settings),
            settings => Edit::Update {
                keys,
                settings: settings.unwrap_or_default(),
            },
        });
        Self {
            replaces: String::new(),
            kind,
            name,
            edit,
            files,
            before,
            options,
        }
    }
}

impl From<DeleteResourceRequest> for ResourceChange {
    fn from(
        DeleteResourceRequest {
            kind,
            name,
            options,
        }: DeleteResourceRequest,
    ) -> Self {
        let edit = Ok(Edit::Delete);
        let files = Vec::new();
        let before = String::new();
        Self {
            replaces: String::new(),
            kind,
            name,
            edit,
            files,
            before,
            options,
        }
    }
}

impl PolicyCall<'_> {
    /// Creates, updates or deletes a resource.
    pub(crate) async fn edit(
        &self,
        request: ResourceChange,
    ) -> Result<ApplyConfigResponse, DocumentError> {
        let given = request.options.unwrap_or_default();
        let table = table_of(&request.kind)?;
        let edit = &Arc::new(EntryEdit {
            table,
            name: canonical(table, request.name),
            edit: request.edit?,
            before: Some(request.before).filter(|name| !name.is_empty()),
            files: named_files(request.files),
        });
        let replaced = Some(canonical(table, request.replaces)).filter(|name| !name.is_empty());
        let replaced = replaced.as_deref();
        let plan = |present| async move {
            let edited = self
                .edited(edit, replaced, given.expected_version, present)
                .await?;
            Ok((edited, ()))
        };
        Ok(self.apply_plan(given, Origin::Edit, plan).await?.0)
    }

    /// Applies the policy that `plan` makes of the present version and policy. If another change
    /// comes in between, `plan` runs again on top of that change.
    pub(super) async fn apply_plan<T, F: Future<Output = Result<(Edited, T), DocumentError>>>(
        &self,
        given: ChangeOptions,
        origin: Origin,
        plan: impl Fn((u64, Arc<Policy>)) -> F,
    ) -> Result<(ApplyConfigResponse, T), DocumentError> {
        let mut terms = options(
            None,
            given.dry_run,
            given.force,
            given.confirm_within_seconds,
        )?;
        let mut retries = 1..MAX_ATTEMPTS;
        loop {
            let (version, present) = self.node.versioned_policy();
            let planned = plan((version, present)).await;
            let (Edited { policy, warnings }, rest) =
                planned.inspect_err(|error| self.note_refusal(terms, error.code(), error))?;
            let warnings: Vec<String> = warnings
                .iter()
                .map(|text| format!("warning: {text}"))
                .collect();
            terms.expected = Some(version);
            let given = (&PresentTables::all(), &policy, &Forced::new());
            match self.change(given, origin, terms, warnings).await {
                Err(DocumentError::Other(AdminError::Superseded(_)))
                    if retries.next().is_some() => {}
                done => return Ok((done?, rest)),
            }
        }
    }

    /// The policy that results from an edit of the `present` version, and from deleting the
    /// `replaced` entry of the same table.
    async fn edited(
        &self,
        edit: &Arc<EntryEdit>,
        replaced: Option<&str>,
        expected: Option<u64>,
        (version, present): (u64, Arc<Policy>),
    ) -> Result<Edited, DocumentError> {
        let EntryEdit { table, name, .. } = &**edit;
        if let Some(expected) = expected.filter(|expected| *expected != version) {
            let earlier = kept(self.node, expected).map_err(|unknown| {
                AdminError::Superseded(format!("{unknown}; the policy is at version {version}"))
            })?;
            for name in [&name[..]].into_iter().chain(replaced) {
                let differ = |one: &Policy, other: &Policy| !table.is_unchanged(name, one, other);
                if differ(&earlier, &present) {
                    let subject = format!("the {} {name:?}", table.noun());
                    return Err(conflict(self.node, &subject, expected, differ).into());
                }
            }
        }
        if replaced == Some(name) {
            return Err(
                AdminError::field("replaces", "expected another entry than the new one").into(),
            );
        }
        let is_new_user = *table == PolicyTable::Users && matches!(edit.edit, Edit::Create(_));
        if is_new_user
            && self
                .node
                .replica
                .read(|state| state.added_user(name).is_some())
        {
            let what = format!("the user {name:?} exists already, and was added by `ctl user add`");
            return Err(AdminError::AlreadyExists(what).into());
        }
        let deletion = replaced.map(|name| entry(*table, name, Edit::Delete));
        let edit = Arc::clone(edit);
        let apply = move || {
            let mut edited = edit.apply_with(deletion.as_slice(), &present, calendar())?;
            mark_hold(&edit, &present, &mut edited.policy);
            Ok(edited)
        };
        let edited = blocking(apply).await?;
        edited.map_err(|error| match error {
            EditError::NotFound(..) => AdminError::NotFound(error.to_string()).into(),
            EditError::Exists(..) => AdminError::AlreadyExists(error.to_string()).into(),
            EditError::Invalid(errors) => DocumentError::Fields(errors),
        })
    }
}
