//! The policy: its resources, new sites, and its versions. Every change passes a review.

mod editor;
mod resources;
mod review;
mod revisions;
mod sites;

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
        .route("/sites/new", get(sites::form).post(sites::add))
        .route("/connections/{name}/other-end", get(sites::other_end))
        .route("/connections/{name}/remove", post(sites::remove))
        .route("/revisions", get(revisions::list))
        .route("/revisions/confirm", post(revisions::confirm))
        .route(
            "/revisions/{version}",
            get(revisions::page).post(revisions::roll_back),
        )
}
