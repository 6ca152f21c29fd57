//! The pages. A handler calls the API as the person who is signed in, and fills a template.
//!
//! The API decides what a role may do; a page only leaves out the buttons that would be refused.
//! Templates escape every value, and none marks a value as safe.

mod access;
mod activity;
mod algorithms;
mod assets;
mod cluster;
mod command;
mod configuration;
mod confirmation;
mod conflicts;
mod connections;
mod entry;
mod failure;
mod live;
mod oidc;
mod overview;
mod paging;
mod remote_access;
mod replacement;
mod review;
mod show;
mod sign_in;
mod sites;
mod takeovers;
mod task;
mod trace;
mod tunnels;
mod visit;

use crate::{DemoAction, member::Member};
use axum::{
    Router,
    response::Response,
    routing::{get, post},
};
use evergate_web::fields;
use failure::Failure;
use futures::TryStreamExt;
use tonic::{Status, Streaming};

/// The result of a handler.
type Page = Result<Response, Failure>;

/// What all handlers share.
#[derive(Clone)]
struct Console {
    member: Member,
    demo: Option<DemoAction>,
}

/// All pages, and the answer to unknown paths.
pub(crate) fn routes(member: Member, demo: Option<DemoAction>) -> Router {
    let mut router = Router::new()
        .route("/", get(overview::page))
        .route("/findings", get(overview::findings))
        .route("/algorithms", get(algorithms::page))
        .route("/trace", get(trace::page))
        .route("/activity", get(activity::page))
        .route("/live", get(live::events))
        .route("/assets/{name}", get(assets::file))
        .merge(sign_in::routes())
        .merge(oidc::routes())
        .merge(tunnels::routes())
        .merge(connections::routes())
        .merge(sites::routes())
        .merge(remote_access::routes())
        .merge(configuration::routes())
        .merge(cluster::routes())
        .merge(access::routes());
    if demo.is_some() {
        router = router.route("/demo/kill", post(overview::kill));
    }
    router
        .fallback(async || Failure::not_found("There is no page at this address."))
        .with_state(Console { member, demo })
}

/// Awaits a call that returns a stream, and all its items.
async fn all<T>(
    call: impl Future<Output = Result<tonic::Response<Streaming<T>>, Status>>,
) -> Result<Vec<T>, Status> {
    call.await?.into_inner().try_collect().await
}

/// Awaits a call that returns one message.
async fn one<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    Ok(call.await?.into_inner())
}
