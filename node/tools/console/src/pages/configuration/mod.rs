//! The policy: the generated forms for all its tables, and its versions.

mod editor;
mod resources;
mod revisions;

use super::Console;
use axum::{
    Router,
    routing::{get, post},
};

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/configuration", get(resources::first))
        .route("/configuration/{kind}", get(resources::list))
        .route(
            "/configuration/{kind}/new",
            get(resources::new_form).post(resources::create),
        )
        .route(
            "/configuration/{kind}/edit",
            get(resources::edit_form).post(resources::update),
        )
        .route("/configuration/{kind}/remove", post(resources::remove))
        .route("/revisions", get(revisions::list))
        .route("/revisions/confirm", post(revisions::confirm))
        .route(
            "/revisions/{version}",
            get(revisions::page).post(revisions::roll_back),
        )
}
