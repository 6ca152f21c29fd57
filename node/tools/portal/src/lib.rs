//! The portal, at which people sign in and get profiles for their devices.
//!
//! The portal has no secret and decides nothing: a handler passes a form to the member, and fills a
//! template with the answer. Templates escape every value, and no page has a script.
//! docs/internals/portal.md gives the reasons.

mod devices;
mod failure;
mod home;
mod invitation;
mod kind;
mod page;
mod profile;
mod provider;
mod qr;
mod server;
mod sign_in;
#[cfg(test)]
mod tests;
mod visit;

pub use server::serve;
