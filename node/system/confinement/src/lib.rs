//! Least privilege for members, fencers and hooks.
//!
//! Every restriction here concerns the calling thread, and the threads and processes that it starts
//! later. None can be undone. A process is therefore confined before it has a second thread.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod calls;
pub mod capabilities;
pub mod files;
mod hook_rules;
mod launcher;
mod supervise;

pub use hook_rules::HookRules;
pub use launcher::{HookLauncher, Launcher};
pub use supervise::{HOOK_PATH, HookRun};
