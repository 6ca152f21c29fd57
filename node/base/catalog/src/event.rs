//! Log events.

use crate::{Table, prose};

/// Declares the log events of a crate, in its module `log_events`.
///
/// Each entry has the form `LEVEL Variant = "name",`. Its doc comment says what the event means.
/// For `WARN` and `ERROR` the comment goes on with "Remedy:" and what the operator should do. The
/// compiler reports an event that is never logged as dead code.
#[macro_export]
macro_rules! events {
    // With `ident` in place of `tt`, the compiler would attribute dead code to this macro, and not
    // report it.
    ($($(#[doc = $doc:literal])+ $level:ident $variant:tt = $name:literal,)+) => {
        /// The events that this crate logs.
        #[derive(Clone, Copy)]
        pub(crate) enum LogEvent { $($variant,)+ }

        impl LogEvent {
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            pub(crate) const fn level(self) -> ::tracing::Level {
                match self { $(Self::$variant => ::tracing::Level::$level,)+ }
            }
        }

        $($crate::inventory::submit! {
            $crate::EventDeclaration {
                file: file!(),
                name: $name,
                level: stringify!($level),
                doc: concat!($($doc),+),
            }
        })+
    };
}

/// Logs an event that the calling crate has declared with [`events!`], at the declared level.
///
/// The first argument is the event's variant. Fields and the message follow, as for the macros of
/// `tracing`.
#[macro_export]
#[expect(clippy::crate_in_macro_def, reason = "the calling crate is meant")]
macro_rules! log {
    ($variant:ident, $($fields_and_message:tt)+) => {
        ::tracing::event!(
            crate::log_events::LogEvent::$variant.level(),
            event = crate::log_events::LogEvent::$variant.name(),
            $($fields_and_message)+
        )
    };
}

/// A log event, as [`events!`] records it.
#[derive(Debug)]
pub struct EventDeclaration {
    /// The source file, as a path from the root of the workspace.
    pub file: &'static str,
    /// The value of the field `event` in the log.
    pub name: &'static str,
    /// The name of the level, in upper case.
    pub level: &'static str,
    /// The doc comment: the meaning, and the remedy after "Remedy:".
    pub doc: &'static str,
}

inventory::collect!(EventDeclaration);

impl EventDeclaration {
    /// Returns the events of all crates in this program, ordered by name.
    pub fn all() -> Vec<&'static Self> {
        let mut events: Vec<_> = inventory::iter::<Self>().collect();
        events.sort_by_key(|event| event.name);
        events
    }

    /// Returns the reference table of these events.
    ///
    /// # Panics
    /// If two events have the same name, or a warning or an error has no remedy.
    pub fn table(events: &[&Self]) -> Table<4> {
        let mut table = Table::new(["event", "level", "meaning", "what to do"]);
        for Self {
            name, level, doc, ..
        } in events
        {
            let same_name = events.iter().filter(|other| other.name == *name);
            assert!(same_name.count() == 1, "event {name} is declared twice");
            let (meaning, remedy) = doc.split_once("Remedy:").unwrap_or((doc, ""));
            let needs_remedy = matches!(*level, "WARN" | "ERROR");
            assert!(
                !(needs_remedy && remedy.is_empty()),
                "event {name} has no remedy"
            );
            let name = format!("`{name}`");
            let level = level.to_lowercase();
            table.push([name, level, prose(meaning), prose(remedy)]);
        }
        table
    }
}
