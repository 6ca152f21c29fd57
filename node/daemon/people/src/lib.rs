//! People: who they are, how they sign in, and what their devices reach.
//!
//! Operators manage [`users`] and invite them to [`accounts`]. At the [`portal`] a person signs in
//! and adds devices, which get their [`client_settings`]. [`enforcement`] keeps the rights of their
//! tunnels up to date, and [`explain`], [`address_history`] and [`flow_log`] tell who reaches what.
//!
//! The settings are in [`evergate_model::portal`], and the replicated records in `evergate_state`.
//! Errors are those that `admin.proto` and `portal.proto` describe for each call.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod accounts;
pub mod address_history;
mod admission;
pub mod client_settings;
mod codes;
pub mod console_roles;
pub mod enforcement;
pub mod explain;
pub mod flow_log;
mod log_events;
pub mod portal;
pub mod provider_test;
mod tokens;
pub mod users;
