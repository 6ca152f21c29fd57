//! Fixed limits.

use crate::{Table, prose};
use std::time::Duration;

/// Declares constants as limits that the manual lists.
///
/// The first sentence of a constant's doc comment says what is limited, in words that can be
/// understood outside the file, and names the unit unless the type is `Duration`. The other
/// sentences give the reason for the value.
#[macro_export]
macro_rules! limits {
    (@record $(
        $(#[doc = $doc:literal])+
        $visibility:vis const $name:ident: $type:ty = $value:expr;
    )+) => {$(
        $crate::inventory::submit! {
            $crate::LimitDeclaration {
                file: file!(),
                name: stringify!($name),
                value: || <$type as $crate::Quantity>::text($value),
                doc: concat!($($doc),+),
            }
        }
    )+};
    // The constants pass through unchanged and are not referred to, so that the compiler reports
    // those that are not used.
    ($($constants:tt)+) => {
        $($constants)+
        $crate::limits! { @record $($constants)+ }
    };
}
/// A type that a limit can have.
pub trait Quantity {
    /// Returns the value as the manual shows it.
    fn text(self) -> String;
}

impl Quantity for Duration {
    fn text(self) -> String {
        match self.subsec_millis() {
            0 => format!("{} s", self.as_secs()),
            _ => format!("{} ms", self.as_millis()),
        }
    }
}

macro_rules! numbers_are_quantities {
    ($($number:ty),+) => {$(
        impl Quantity for $number {
            fn text(self) -> String {
                self.to_string()
            }
        }
    )+};
}

numbers_are_quantities!(u8, u16, u32, u64, usize, i32);

/// A limit, as [`limits!`] records it.
#[derive(Debug)]
pub struct LimitDeclaration {
    /// The source file, as a path from the root of the workspace.
    pub file: &'static str,
    /// The name of the constant.
    pub name: &'static str,
    /// Returns the value as the manual shows it.
    pub value: fn() -> String,
    /// The doc comment: one sentence on what is limited, and then the reason.
    pub doc: &'static str,
}

inventory::collect!(LimitDeclaration);

impl LimitDeclaration {
    /// Returns the limits of all crates in this program, ordered by file and name.
    pub fn all() -> Vec<&'static Self> {
        let mut limits: Vec<_> = inventory::iter::<Self>().collect();
        limits.sort_by_key(|limit| (limit.file, limit.name));
        limits
    }

    /// Returns the reference table of these limits.
    ///
    /// # Panics
    /// If a limit has no reason.
    pub fn table(limits: &[&Self]) -> Table<4> {
        let mut table = Table::new(["limit", "value", "reason", "constant"]);
        for limit in limits {
            let constant = format!("`{}` `{}`", limit.file, limit.name);
            let Some((what, reason)) = limit.doc.split_once(". ") else {
                panic!("{constant} has no reason");
            };
            table.push([prose(what), (limit.value)(), prose(reason), constant]);
        }
        table
    }
}
