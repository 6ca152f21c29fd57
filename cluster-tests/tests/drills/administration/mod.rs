//! The API, the command line, the console, the service and the manual's recipes.

mod api;
pub(crate) mod console;
mod documents;
mod door;
mod effects;
mod events;
mod hooks;
mod manual;
pub(crate) mod operators;
mod policy;
mod privileges;
mod remote;
mod service;
mod watching;
