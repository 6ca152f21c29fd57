//! The main function of a test program with drills.
//!
//! The program has the command line of any test program. Drills that `cluster-tests/run` does not
//! simply run under this machine's kernel count as ignored. With [`CLASSES`] as its only argument,
//! it prints a JSON object with the [`Class`] of each drill instead.

use crate::Result;
use crate::class::{Class, Kernel, Tier};
use libtest_mimic::{Arguments, Failed, Trial};
use std::collections::BTreeMap;
use std::io::stdout;
use std::process::ExitCode;
use std::sync::OnceLock;

#[doc(hidden)]
pub use inventory::submit;

/// The argument that asks for the classes.
pub const CLASSES: &str = "--classes";

/// A drill.
pub struct Drill {
    /// Its name, as in `ike::rekey::both_sides_rekey_at_once`.
    pub name: String,
    /// Its class.
    pub class: Class,
    /// Runs it.
    pub run: Box<dyn FnOnce() -> Result<()> + Send>,
}

/// What `#[drill]` leaves for [`declared`].
#[doc(hidden)]
pub struct Declaration {
    pub path: &'static str,
    pub class: fn() -> Class,
    pub run: fn() -> Result<()>,
}

inventory::collect!(Declaration);

/// What `#[drill]` expands to.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_drill {
    ($function:ident, Class $($class:tt)*) => {
        $crate::suite::submit! {
            $crate::suite::Declaration {
                path: concat!(module_path!(), "::", stringify!($function)),
                class: || $crate::class::Class $($class)*,
                run: $function,
            }
        }
    };
}

/// The functions of this program that have the attribute `#[drill]`, ordered by name.
#[must_use]
pub fn declared() -> Vec<Drill> {
    let drill = |declaration: &Declaration| {
        let (_program, name) = declaration.path.split_once("::").unwrap_or_default();
        Drill {
            name: name.to_owned(),
            class: (declaration.class)(),
            run: Box::new(declaration.run),
        }
    };
    let mut drills = Vec::from_iter(inventory::iter::<Declaration>().map(drill));
    drills.sort_by(|a, b| a.name.cmp(&b.name));
    drills
}

/// Whether a drill that this process runs has declared [`Class::key_log`]. Unset in programs
/// without drills.
static HAS_KEY_LOG: OnceLock<bool> = OnceLock::new();

/// Whether the members of this process must write a key log.
pub(crate) fn has_key_log() -> bool {
    HAS_KEY_LOG.get().copied().unwrap_or(false)
}

/// Lists or runs the drills that the command line selects.
pub fn main(drills: Vec<Drill>) -> ExitCode {
    if std::env::args().skip(1).eq([CLASSES]) {
        let classes = BTreeMap::from_iter(drills.iter().map(|drill| (&drill.name, &drill.class)));
        let printed = serde_json::to_writer(stdout(), &classes);
        return printed.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let arguments = Arguments::from_args();
    let mut has_key_log = false;
    let mut trials = Vec::new();
    for Drill { name, class, run } in drills {
        let is_usual = class.tier <= Tier::Ci && class.kernel == Kernel::Host && class.can_pass();
        let trial = Trial::test(name, || run().map_err(report)).with_ignored_flag(!is_usual);
        has_key_log |= class.has_key_log && !arguments.is_filtered_out(&trial);
        trials.push(trial);
    }
    HAS_KEY_LOG.get_or_init(|| has_key_log);
    let conclusion = libtest_mimic::run(&arguments, trials);
    // A name that selects nothing must not pass for a drill that has run.
    let is_missing = arguments.exact && !arguments.list && conclusion.num_passed == 0;
    match is_missing {
        true => ExitCode::FAILURE,
        false => conclusion.exit_code(),
    }
}

/// Prints an error as a test of the standard library does, which is where the runner looks for it.
fn report(error: anyhow::Error) -> Failed {
    eprintln!("\nError: {error:?}");
    Failed::without_message()
}
