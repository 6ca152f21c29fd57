//! The web console, and the admin API as JSON over HTTP.
//!
//! The console is a client of one member's admin API and has no credential of its own: each call
//! carries the token of the person or program that asked. `pages` renders HTML, `json` translates
//! calls, and `server` has the limits. docs/internals/console.md gives the reasons.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod json;
mod pages;
mod server;

pub use evergate_web::server::{CertificateSource, ServerError as ConsoleError};
pub use server::{Options, serve};

use evergate_web::{ClientAddress, member};
use futures::future::BoxFuture;
use std::sync::Arc;

/// The action behind the demo's button, which kills the active member. It returns what it has done
/// or why it has not, in a sentence. Without it the console has neither the button nor its route.
pub type DemoAction = Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;
