//! What is interrupted. To add a workload, list it in [`ALL`].

mod commits;
mod generations;
mod log;
mod member;
mod migration;
mod rotation;

use crate::progress::Progress;
use std::path::Path;

/// Each function gets the state directory, and runs in a process of its own.
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// Makes what is on the disk at first. No cut interrupts it.
    pub(crate) prepare: fn(&Path),
    /// Is recorded. Like `prepare`, it [acknowledges](Progress::acknowledge) what must survive.
    pub(crate) run: fn(&Path),
    /// Does what an operator would do after the cut, and panics if something is lost.
    pub(crate) check: fn(&Path, Progress),
}

pub(crate) const ALL: &[Workload] = &[
    commits::CREATION,
    commits::ALL_SIZES,
    commits::SNAPSHOTS,
    rotation::ROTATION,
    generations::RECOVER,
    generations::RESTORE,
    migration::MIGRATION,
    log::SHORTENING,
    log::OLD_LAYOUT,
];

pub(crate) fn named(name: &str) -> &'static Workload {
    let found = ALL.iter().find(|workload| workload.name == name);
    found.unwrap_or_else(|| panic!("there is no workload {name:?}"))
}
