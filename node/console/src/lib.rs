//! The web console, and the admin API as JSON over HTTP.
//!
//! The console is a client of one member's admin API and has no credential of its own: each call
//! carries the token of the person or program that asked. `pages` renders HTML, `json` translates
//! calls, and `server` has TLS and the limits. docs/internals/console.md gives the reasons.

mod json;
mod log_events;
mod member;
mod pages;
mod server;

pub use server::{CertificateSource, ConsoleError, Options, serve};

use futures::future::BoxFuture;
use std::sync::Arc;

/// The action behind the demo's button, which kills the active member. It returns what it has done
/// or why it has not, in a sentence. Without it the console has neither the button nor its route.
pub type DemoAction = Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// The address and port of the client of a request. The server adds this to the request's
/// extensions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientAddress(pub(crate) std::net::SocketAddr);
