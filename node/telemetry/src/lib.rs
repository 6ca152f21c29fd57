//! Metrics and traces of a member.
