//! Security labels in traffic selectors (RFC 9478), which are refused.
//!
//! A label requires that only traffic of one security context uses the Child SA. A gateway forwards
//! packets that have no context, so it cannot enforce this, and omitting the label would grant an
//! SA that the peer did not ask for.

use super::Failure;
use crate::wire::Payload;

evergate_catalog::limits! {
    /// Bytes of a security label in the log. The peer chooses them.
    const MAX_SHOWN_LABEL: usize = 100;
}

/// Fails if a request for a Child SA, or the response to ours, has a label.
pub(super) fn check_none(payloads: &[Payload]) -> Result<(), Failure> {
    let label = payloads.iter().find_map(|payload| match payload {
        Payload::LabeledTs(labeled) => labeled.labels.first(),
        _ => None,
    });
    let Some(label) = label else {
        return Ok(());
    };
    // SELinux sends its contexts as C strings.
    let label = label.strip_suffix(&[0]).unwrap_or(label);
    let shown = &label[..label.len().min(MAX_SHOWN_LABEL)];
    Err(Failure::SecurityLabel(shown.escape_ascii().to_string()))
}
