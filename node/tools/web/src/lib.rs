//! What the console and the portal share: an HTTPS server with its certificates and limits, the
//! connection to the member, forms, cookies and static files.

pub mod assets;
pub mod fields;
mod log_events;
pub mod member;
pub mod process;
pub mod server;
pub mod session;

pub use evergate_text::show;

/// The address and port of the client of a request. The server adds this to the request's
/// extensions.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub std::net::SocketAddr);
