//! Links spans into traces by their keys, as [`evergate_gateway::events::trace`] describes.

use aws_lc_rs::digest::{SHA256, digest};
use evergate_gateway::events::trace::{BEGAN_AT, ENDED_AT, KEY, ROOT};
use opentelemetry::{
    KeyValue, Value,
    trace::{SpanContext, SpanId, TraceFlags, TraceId, TraceState},
};
use opentelemetry_sdk::trace::SpanData;
use std::time::{Duration, SystemTime};

/// Gives a span the IDs that follow from its key, and its real times. The fields that carried these
/// values are removed.
pub(super) fn link(span: &mut SpanData) {
    let fields = &mut span.attributes;
    span.start_time = time(take(fields, BEGAN_AT)).unwrap_or(span.start_time);
    let ended = time(take(fields, ENDED_AT)).unwrap_or(span.end_time);
    span.end_time = ended.max(span.start_time);
    let is_root = take(fields, ROOT).is_some();
    let Some(key) = take(fields, KEY) else { return };
    let (trace, root) = ids(&key.as_str());
    let (own, parent) = match is_root {
        true => (root, SpanId::INVALID),
        false => (span.span_context.span_id(), root),
    };
    span.parent_span_id = parent;
    span.span_context = SpanContext::new(trace, own, TraceFlags::SAMPLED, false, TraceState::NONE);
}

/// The IDs of a trace and of its root. They look random, which a collector's samplers rely on.
fn ids(key: &str) -> (TraceId, SpanId) {
    let mut trace = [0; 16];
    let mut root = [0; 8];
    let digest = digest(&SHA256, key.as_bytes());
    trace.copy_from_slice(&digest.as_ref()[..16]);
    root.copy_from_slice(&digest.as_ref()[16..24]);
    (TraceId::from_bytes(trace), SpanId::from_bytes(root))
}

fn take(fields: &mut Vec<KeyValue>, name: &str) -> Option<Value> {
    let at = fields.iter().position(|field| field.key.as_str() == name)?;
    Some(fields.remove(at).value)
}

fn time(unix_nanos: Option<Value>) -> Option<SystemTime> {
    let Value::I64(nanos) = unix_nanos? else {
        return None;
    };
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_nanos(nanos.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members of different releases must agree, and operators compute it with `sha256sum`.
    #[test]
    fn a_trace_id_is_the_beginning_of_the_digest_of_its_key() {
        let (trace, root) = ids("abc");
        assert_eq!(trace.to_string(), "ba7816bf8f01cfea414140de5dae2223");
        assert_eq!(root.to_string(), "b00361a396177a9c");
    }
}
