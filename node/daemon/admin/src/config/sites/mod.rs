//! Sites: a connection with its pre-shared key, and for a cloud its interface, all of one name.

mod aliases;
mod existing;
pub(super) mod site;
#[cfg(test)]
mod tests;

pub(crate) use existing::{describe, uncarried};

use super::{DocumentError, PolicyCall, conflict};
use evergate_api::{AdminError, blocking};
use evergate_changes::Origin;
use evergate_config::{
    NamedFiles, PolicyTable,
    edit::{Edit, EditError, Edited, EntryEdit},
};
use evergate_gateway::clock::calendar;
use evergate_ike::policy::{Connection, Policy};
use evergate_proto::admin::{
    AddSiteRequest, AddSiteResponse, ApplyConfigResponse, ChangeOptions, RemoveSiteRequest,
    UpdateSiteRequest,
};
use evergate_provision::site_key;
use site::{Site, blame};
use std::sync::Arc;

impl PolicyCall<'_> {
    /// Adds a site, and writes the settings for its other end.
    pub(crate) async fn add_site(
        &self,
        request: AddSiteRequest,
    ) -> Result<AddSiteResponse, DocumentError> {
        let given = request.options.unwrap_or_default();
        let name = request.name.clone();
        let plan = move |present: &Policy| added(present, &request);
        let changed = self.change_whole(given, Origin::Addition, plan).await;
        let (applied, response) = changed.map_err(|e| e.in_fields(|one| blame(&name, one)))?;
        Ok(AddSiteResponse {
            applied: Some(applied),
            ..response
        })
    }

    /// Changes a site.
    pub(crate) async fn update_site(
        &self,
        request: UpdateSiteRequest,
    ) -> Result<ApplyConfigResponse, DocumentError> {
        let given = request.options.unwrap_or_default();
        let name = request.name.clone();
        let plan = move |present: &Policy| Ok((existing::updated(present, &request)?, ()));
        let changed = self.change_whole(given, Origin::Edit, plan).await;
        Ok(changed.map_err(|e| e.in_fields(|one| blame(&name, one)))?.0)
    }

    /// Removes a site.
    pub(crate) async fn remove_site(
        &self,
        request: RemoveSiteRequest,
    ) -> Result<ApplyConfigResponse, DocumentError> {
        let given = request.options.unwrap_or_default();
        let plan =
            move |present: &Policy| removed(present, &request.name).map(|edited| (edited, ()));
        Ok(self.change_whole(given, Origin::Edit, plan).await?.0)
    }

    /// Applies the policy that `plan` makes of the present one, unless the caller expects another
    /// version.
    pub(super) async fn change_whole<T: Send + 'static>(
        &self,
        given: ChangeOptions,
        origin: Origin,
        plan: impl Fn(&Policy) -> Result<(Edited, T), DocumentError> + Send + Sync + 'static,
    ) -> Result<(ApplyConfigResponse, T), DocumentError> {
        let plan = &Arc::new(plan);
        let if_expected = |(version, present): (u64, Arc<Policy>)| async move {
            if let Some(expected) = given.expected_version.filter(|other| *other != version) {
                return Err(conflict(self.node, "the policy", expected, |_, _| true).into());
            }
            let plan = Arc::clone(plan);
            blocking(move || plan(&present)).await?
        };
        self.apply_plan(given, origin, if_expected).await
    }
}

pub(super) fn entry(table: PolicyTable, name: &str, edit: Edit) -> EntryEdit {
    EntryEdit {
        table,
        name: name.to_owned(),
        edit,
        before: None,
        files: NamedFiles::new(),
    }
}

/// The policy with a new site, and the response but for the change itself.
fn added(
    present: &Policy,
    request: &AddSiteRequest,
) -> Result<(Edited, AddSiteResponse), DocumentError> {
    let site = Site::read(present, request).map_err(DocumentError::Fields)?;
    let key = match request.secret.is_empty() {
        true => site_key::random_key().map_err(|e| AdminError::Internal(e.to_string()))?,
        false => request.secret.clone().into(),
    };
    let (edited, mut response) = site.add_to(present, &key).map_err(DocumentError::Fields)?;
    if request.secret.is_empty()
        && !request.options.is_some_and(|options| options.dry_run)
        && let Some(settings) = &mut response.peer_settings
        && let Some(text) = site_key::with_key(settings, &key)
    {
        settings.text = text;
        response.secret = key.as_str().to_owned();
    }
    Ok((edited, response))
}

/// The policy without a site. An interface stays if another connection has it too.
fn removed(present: &Policy, name: &str) -> Result<Edited, DocumentError> {
    let has_interface = |c: &&Connection| {
        c.children
            .iter()
            .any(|child| child.interface.as_deref() == Some(name))
    };
    let users = present.connections.iter().filter(has_interface);
    let mut others = Vec::new();
    if present.interfaces.iter().any(|own| own.name == name)
        && users.map(|c| c.name.as_str()).eq([name])
    {
        others.push(entry(PolicyTable::Interfaces, name, Edit::Delete));
    }
    if present.secrets.get(name).is_some() {
        others.push(entry(PolicyTable::Secrets, name, Edit::Delete));
    }
    let own = entry(PolicyTable::Connections, name, Edit::Delete);
    own.apply_with(&others, present, calendar())
        .map_err(|error| match error {
            EditError::Invalid(errors) => DocumentError::Fields(errors),
            other => AdminError::NotFound(other.to_string()).into(),
        })
}
