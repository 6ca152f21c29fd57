//! Site-to-site tunnels: the form for a new one, and the settings for its other end.

use super::review::{self, Change, Review, Step};
use crate::pages::{
    Page, connections,
    failure::Problems,
    fields::Fields,
    one, show,
    visit::{Submitted, Visit},
};
use askama::Template;
use axum::extract::Path;
use evergate_proto::admin::{
    AddSiteRequest, AddSiteResponse, ChangeOptions, GetPeerSettingsRequest, ListVendorsRequest,
    PeerSettings, RemoveSiteRequest, Role, Vendor,
};
use tonic::{Code, Status};

/// The fields of the form, which have the names of the API.
const FIELDS: [&str; 8] = [
    "name",
    "vendor",
    "peer",
    "remote_networks",
    "local_networks",
    "address",
    "peer_id",
    "secret",
];

async fn vendors(visit: &Visit) -> Result<Vec<Vendor>, Status> {
    Ok(one(visit.api().list_vendors(ListVendorsRequest {}))
        .await?
        .vendors)
}

#[derive(Template)]
#[template(path = "site_form.html")]
struct SiteForm<'a> {
    visit: &'a Visit,
    vendors: Vec<Vendor>,
    form: &'a Fields,
    problems: Problems,
    review: Option<Review>,
}

async fn form_page(
    visit: &Visit,
    form: &Fields,
    problems: Problems,
    review: Option<Review>,
) -> Page {
    // The input is kept even if the member has stopped answering.
    let chosen = || {
        vec![Vendor {
            id: form.get("vendor").into(),
            title: form.get("vendor").into(),
        }]
    };
    let vendors = vendors(visit).await.unwrap_or_else(|_| chosen());
    visit.render_as(
        problems.status(),
        &SiteForm {
            visit,
            vendors,
            form,
            problems,
            review,
        },
    )
}

pub(super) async fn form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    form_page(&visit, &Fields::default(), Problems::default(), None).await
}

#[derive(Template)]
#[template(path = "site_added.html")]
struct Added<'a> {
    visit: &'a Visit,
    name: &'a str,
    added: AddSiteResponse,
}

pub(super) async fn add(Submitted(visit, form): Submitted) -> Page {
    let text = |name| form.get(name).to_owned();
    let request = |options| AddSiteRequest {
        name: text("name"),
        vendor: text("vendor"),
        peer: text("peer"),
        remote_networks: form.words("remote_networks"),
        local_networks: form.words("local_networks"),
        address: text("address"),
        peer_id: text("peer_id"),
        secret: form.exact("secret").to_owned(),
        options: Some(options),
    };
    let status = match one(visit.api().add_site(request(review::dry_run()))).await {
        Err(status) => status,
        Ok(trial) => match review::next(&visit, &form, trial.applied.unwrap_or_default()) {
            Step::Review(review) => {
                return form_page(&visit, &form, Problems::default(), Some(review)).await;
            }
            Step::Apply(options) => match one(visit.api().add_site(request(options))).await {
                Ok(added) => {
                    return visit.render(&Added {
                        visit: &visit,
                        name: form.get("name"),
                        added,
                    });
                }
                Err(status) => status,
            },
        },
    };
    form_page(&visit, &form, Problems::among(status, &FIELDS)?, None).await
}

#[derive(Template)]
#[template(path = "other_end.html")]
struct OtherEnd<'a> {
    visit: &'a Visit,
    name: &'a str,
    vendors: Vec<Vendor>,
    /// The settings, or why the connection cannot be expressed for the vendor.
    settings: Result<PeerSettings, String>,
}

pub(super) async fn other_end(visit: Visit, Path(name): Path<String>) -> Page {
    let vendor = visit.query.get("vendor").to_owned();
    let request = GetPeerSettingsRequest {
        connection: name.clone(),
        vendor,
    };
    let settings = match one(visit.api().get_peer_settings(request)).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            Err(status.message().to_owned())
        }
        settings => Ok(settings?),
    };
    let vendors = vendors(&visit).await?;
    visit.render(&OtherEnd {
        visit: &visit,
        name: &name,
        vendors,
        settings,
    })
}

pub(super) async fn remove(Path(name): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let change = Change {
        visit: &visit,
        form: &form,
        title: format!("Remove {name}"),
        back: connections::path_of(&name),
        review: None,
    };
    let call = |options: ChangeOptions| {
        let request = RemoveSiteRequest {
            name: name.clone(),
            options: Some(options),
        };
        let mut api = visit.api();
        async move { one(api.remove_site(request)).await }
    };
    change.carry_out("/connections", call).await
}
