//! The fields that custom resources take from the schema of the configuration file.
//!
//! A field has the name of its key in camel case, and a path becomes a reference to a key of a
//! Secret. Where a file may have several authentication rounds, a resource has one.

use super::SecretKeyRef;
use evergate_config::{
    PolicyTable,
    schema::{Key, Shape, TableSchema},
};
use schemars::Schema;
use serde_json::{Map, Value, json};

/// The fields of a spec, as JSON.
pub(crate) type Settings = Map<String, Value>;

/// A field of a spec does not exist, or has another type. The API server refuses most of these.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the field {0} is unknown, or its value has the wrong type")]
pub(crate) struct FieldError(String);

/// Whether resources have a field for a key.
fn has_field(table: PolicyTable, key: &Key) -> bool {
    match key.name {
        // A user who may write a resource must not run programs on the members.
        "updown" | "hook" => false,
        // `password` of a VpnUser stands for it.
        "password_file" => table != PolicyTable::Users,
        // Everybody who may read the resource would see it.
        _ => !matches!(key.shape, Shape::Secret),
    }
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        let (initial, rest) = word.split_at_checked(1).unwrap_or_default();
        name + &initial.to_uppercase() + rest
    })
}

/// Adds the keys of an entry of `table` to the schema of a spec.
pub(super) fn add_fields(schema: &mut Schema, table: PolicyTable) {
    let Value::Object(added) = structural(table, table.entry_shape())["properties"].take() else {
        return;
    };
    let own = schema
        .ensure_object()
        .entry("properties")
        .or_insert(json!({}));
    if let Some(own) = own.as_object_mut() {
        own.extend(added);
    }
}

/// The OpenAPI schema of a type. Kubernetes allows only one type for each field.
fn structural(table: PolicyTable, shape: &Shape) -> Value {
    match shape {
        Shape::Boolean => json!({ "type": "boolean" }),
        Shape::Integer { min, max: i64::MAX } => {
            json!({ "type": "integer", "format": "int64", "minimum": min })
        }
        Shape::Integer { min, max } => json!({ "type": "integer", "minimum": min, "maximum": max }),
        Shape::Fraction => json!({ "type": "number" }),
        Shape::Text(_) | Shape::TextOrInteger(_) | Shape::Secret => json!({ "type": "string" }),
        Shape::Keyword { words, aliases } => {
            json!({ "type": "string", "enum": ([*words, *aliases].concat()) })
        }
        Shape::Path => json!({
            "type": "object",
            "required": ["key", "name"],
            "properties": {
                "name": { "type": "string", "description": "The name of a Secret." },
                "key": { "type": "string", "description": "The key within that Secret." },
            },
        }),
        Shape::List(item) => json!({ "type": "array", "items": structural(table, item) }),
        Shape::OneOrMore(item) => structural(table, item),
        Shape::Map(entry) => {
            json!({ "type": "object", "additionalProperties": structural(table, entry) })
        }
        Shape::Table(schema) | Shape::TextOrTable(schema) => object(table, schema),
    }
}

fn object(table: PolicyTable, schema: &TableSchema) -> Value {
    let mut object = json!({ "type": "object", "properties": {} });
    let keys = || schema.keys.iter().filter(|key| has_field(table, key));
    for key in keys() {
        let mut field = structural(table, &key.shape);
        field["description"] = key.description().into();
        if !matches!(key.shape, Shape::OneOrMore(_)) {
            for (keyword, limit) in key.json_range() {
                field[keyword] = json!(limit);
            }
        }
        object["properties"][camel_case(key.name)] = field;
    }
    let required: Vec<String> = keys()
        .filter(|key| key.is_required)
        .map(|key| camel_case(key.name))
        .collect();
    if !required.is_empty() {
        object["required"] = required.into();
    }
    object
}

/// The entry of `table` that the fields of a spec stand for.
pub(crate) fn to_entry(table: PolicyTable, settings: &Settings) -> Result<toml::Table, FieldError> {
    fields(table, table.entry_shape(), settings)
}

fn fields(table: PolicyTable, shape: &Shape, given: &Settings) -> Result<toml::Table, FieldError> {
    let set = given.iter().filter(|(_, value)| !value.is_null());
    let converted = set.map(|(field, value)| {
        let keys = shape.table().into_iter().flat_map(|schema| &schema.keys);
        let key = keys
            .filter(|key| has_field(table, key))
            .find(|key| camel_case(key.name) == *field);
        let (name, shape) = match (shape, key) {
            (Shape::Map(entry), _) => (&field[..], &**entry),
            (_, Some(key)) => (key.name, &key.shape),
            (_, None) => return Err(FieldError(field.clone())),
        };
        Ok((name.to_owned(), convert(table, shape, field, value)?))
    });
    converted.collect()
}

fn convert(
    table: PolicyTable,
    shape: &Shape,
    field: &str,
    value: &Value,
) -> Result<toml::Value, FieldError> {
    let wrong = || FieldError(field.to_owned());
    match (shape, value) {
        (Shape::Path, _) => {
            let reference: SecretKeyRef =
                serde_json::from_value(value.clone()).map_err(|_| wrong())?;
            Ok(reference.path().into())
        }
        (Shape::List(item), Value::Array(all)) => {
            let items = all.iter().map(|value| convert(table, item, field, value));
            items.collect::<Result<Vec<_>, _>>().map(Into::into)
        }
        (_, Value::Object(given)) => fields(table, shape, given).map(Into::into),
        (_, Value::Array(_)) => Err(wrong()),
        _ => toml::Value::try_from(value).map_err(|_| wrong()),
    }
}
