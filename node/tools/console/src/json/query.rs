//! Requests that are given as query parameters.

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The only message of the API that is a string in JSON.
pub(super) const FIELD_MASK: &str = "google.protobuf.FieldMask";

/// Whether the values of a field can be written as text.
fn is_text(field: &FieldDescriptor) -> bool {
    let kind = field.kind();
    kind.as_message()
        .is_none_or(|m| m.full_name() == FIELD_MASK)
}

/// The type of a field that is one object with fields of its own.
fn object(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    let is_object = !(is_text(field) || field.is_list() || field.is_map());
    field.kind().as_message().filter(|_| is_object).cloned()
}

/// The names and fields of the parameters of a request, with those of the objects directly in it.
pub(super) fn parameters(input: &MessageDescriptor) -> Vec<(String, FieldDescriptor)> {
    let mut all = Vec::new();
    for field in input.fields() {
        let name = field.name().to_owned();
        if let Some(inner) = object(&field) {
            all.extend(inner.fields().map(|f| (format!("{name}.{}", f.name()), f)));
        }
        all.push((name, field));
    }
    all.retain(|(_, field)| is_text(field));
    all
}

/// Parses a query string. A parameter has the JSON name or the proto name of a field, and is
/// repeated for a list. A dot leads into an object, as in `view.json`.
pub(super) fn parse(input: &MessageDescriptor, query: &str) -> Result<DynamicMessage, Status> {
    let mut all = json!({});
    for (name, text) in form_urlencoded::parse(query.as_bytes()) {
        add(&mut all, input, &name, &text).map_err(|reason| {
            let message = format!("query parameter {name:?}: {reason}");
            let details = ErrorDetails::with_bad_request_violation(&*name, reason);
            Status::with_error_details(Code::InvalidArgument, message, details)
        })?;
    }
    let message = DynamicMessage::deserialize(input.clone(), all);
    message.map_err(|e| Status::invalid_argument(e.to_string()))
}

fn add(all: &mut Value, input: &MessageDescriptor, name: &str, text: &str) -> Result<(), String> {
    let (name, rest) = name.split_once('.').unwrap_or((name, ""));
    let field = input.get_field_by_json_name(name);
    let field = field.or_else(|| input.get_field_by_name(name));
    let field = field.ok_or_else(|| format!("{} has no such field", input.name()))?;
    match (object(&field), rest) {
        (None, "") if is_text(&field) => {}
        (None, _) => return Err("not a field that a query can set".into()),
        (Some(inner), _) => return add(&mut all[field.name()], &inner, rest, text),
    }
    let value = match (field.kind(), text) {
        (Kind::Bool, "true") => Value::Bool(true),
        (Kind::Bool, "false") => Value::Bool(false),
        _ => Value::from(text),
    };
    let value = if field.is_list() {
        json!([value])
    } else {
        value
    };
    // An error in a message with only this field is about this field.
    let name = field.name();
    DynamicMessage::deserialize(input.clone(), json!({ name: value }))
        .map_err(|e| e.to_string())?;
    match (&mut all[name], value) {
        (Value::Array(list), Value::Array(more)) => list.extend(more),
        (place, value) if place.is_null() => *place = value,
        _ => return Err("given more than once".into()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::{codec, methods};

    #[test]
    fn a_dot_leads_into_an_object() {
        let method = methods().into_iter().find(|m| m.name() == "GetResource");
        let input = method.unwrap().input();
        assert!(
            parameters(&input)
                .iter()
                .any(|(name, _)| name == "view.json")
        );
        let line = codec::to_json(&parse(&input, "view.json=true").unwrap()).unwrap();
        assert!(String::from_utf8(line).unwrap().contains(r#""json":true"#));
        assert!(parse(&input, "view=true").is_err());
    }

    #[test]
    fn parameters_become_fields() {
        let method = methods()
            .into_iter()
            .find(|m| m.name() == "ListAuditEntries");
        let input = method.unwrap().input();
        let message = parse(&input, "pageSize=5&newest_first=true").unwrap();
        let written: Value = serde_json::from_slice(&codec::to_json(&message).unwrap()).unwrap();
        assert_eq!(written["page_size"], 5);
        assert_eq!(written["newest_first"], true);
        assert_eq!(written["after"], 0);
        for wrong in ["pageSize=x", "pageSize=-1", "pageSize=1&pageSize=2"] {
            let bad = parse(&input, wrong).unwrap_err().get_details_bad_request();
            assert_eq!(bad.unwrap().field_violations[0].field, "pageSize");
        }
    }
}
