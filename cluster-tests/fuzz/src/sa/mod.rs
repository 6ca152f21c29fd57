//! Two IKE ends in virtual time, with network faults and crashes. Each commits as a member does.

/// Prints a trace line if `EVERGATE_FUZZ_TRACE` is set.
macro_rules! trace {
    ($($what:tt)*) => {
        if crate::sa::tracing() {
            eprintln!($($what)*);
        }
    };
}

mod checks;
mod end;
mod pair;
pub(crate) mod plant;
mod radius;
mod script;
mod states;

pub(crate) use pair::{Pair, Plaintext};
pub use script::sa;
pub(crate) use script::{SETUPS, document, op, policies};
pub(crate) use states::States;

fn tracing() -> bool {
    static TRACING: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *TRACING.get_or_init(|| std::env::var_os("EVERGATE_FUZZ_TRACE").is_some())
}
