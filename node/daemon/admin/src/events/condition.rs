//! A lasting condition, from which an alert is made.

/// A condition: its name, its subject and its text.
pub(super) type Found = (&'static str, String, String);
