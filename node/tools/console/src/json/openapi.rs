//! The description of the JSON API in OpenAPI 3.1, derived from the descriptors and their comments.

use super::{JSON, NDJSON, PREFIX, is_safe, query};
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

const INTRODUCTION: &str = "The admin API of an Evergate cluster, in the JSON mapping of proto3. \
    Integers of 64 bits are strings, and bytes are in Base64. A stream has one JSON object in \
    each line. If a stream fails after its start, its last line has only the key `error`, with an \
    HttpError. Every response has the header `x-request-id`, which a client may choose.";

/// Describes these calls and the types that they use.
pub(super) fn describe(methods: &[MethodDescriptor]) -> Value {
    let mut schemas = Schemas(Map::from_iter([("HttpError".to_owned(), error_schema())]));
    let paths: Map<_, _> = methods
        .iter()
        .map(|method| (format!("{PREFIX}{}", method.name()), schemas.path(method)))
        .collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Evergate admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": INTRODUCTION,
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas.0,
        },
    })
}

fn error_schema() -> Value {
    let text = json!({ "type": "string" });
    let field = json!({ "type": "object", "properties": { "field": text, "description": text } });
    json!({
        "type": "object",
        "required": ["code", "message", "fields", "request_id"],
        "properties": {
            "code": { "type": "string", "description": "A gRPC status code, such as NOT_FOUND." },
            "message": text,
            "fields": { "type": "array", "items": field },
            "request_id": text,
        },
    })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// The comment before the element at `path` of a file.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.iter();
    let location = source.flat_map(|s| &s.location).find(|l| l.path == path);
    let text = location.map_or("", |location| location.leading_comments());
    Vec::from_iter(text.lines().map(str::trim)).join("\n")
}

/// The schemas of the types that have been referred to, by name.
struct Schemas(Map<String, Value>);

impl Schemas {
    /// The Path Item Object of a call.
    fn path(&mut self, method: &MethodDescriptor) -> Value {
        let name = method.name();
        let input = method.input();
        let (media, meaning) = match method.is_server_streaming() {
            true => (NDJSON, "A stream with one such object in each line."),
            false => (JSON, "The call has succeeded."),
        };
        let output = self.message(&method.output());
        let operation = json!({
            "operationId": name,
            "description": comment(&method.parent_file(), method.path()),
            "responses": {
                "200": { "description": meaning, "content": { media: { "schema": output } } },
                "default": {
                    "description": "The call has failed.",
                    "content": { JSON: { "schema": reference("HttpError") } },
                },
            },
        });
        let mut item = json!({ "post": operation });
        item["post"]["requestBody"] =
            json!({ "content": { JSON: { "schema": self.message(&input) } } });
        if is_safe(method) {
            let fields = query::parameters(&input).into_iter();
            item["get"] = operation;
            item["get"]["operationId"] = format!("{name}ByQuery").into();
            item["get"]["parameters"] = fields.map(|(name, f)| self.parameter(&name, &f)).collect();
        }
        item
    }

    fn parameter(&mut self, name: &str, field: &FieldDescriptor) -> Value {
        let schema = self.field(field);
        let description = &schema["description"];
        json!({ "name": name, "in": "query", "description": description, "schema": schema })
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let values = self.kind(entry.map_entry_value_field().kind());
                json!({ "type": "object", "additionalProperties": values })
            }
            _ if field.is_list() => json!({ "type": "array", "items": self.item(field) }),
            _ => self.item(field),
        };
        let mut description = comment(&field.parent_file(), field.path());
        if let Some(oneof) = field.containing_oneof().filter(|o| o.fields().len() > 1) {
            let names = Vec::from_iter(oneof.fields().map(|f| f.name().to_owned())).join(", ");
            description = format!("{description}\n\nAt most one of these is set: {names}.");
        }
        schema["description"] = description.trim().into();
        schema
    }

    fn item(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema = self.kind(field.kind());
        if evergate_json::is_string(field) {
            schema["type"] = "string".into();
        }
        schema
    }

    fn kind(&mut self, kind: Kind) -> Value {
        let (name, format) = match kind {
            Kind::Message(message) => return self.message(&message),
            Kind::Enum(values) => {
                let file = values.parent_file();
                let mut names = Vec::new();
                let mut text = comment(&file, values.path()) + "\n";
                for value in values.values() {
                    let meaning = comment(&file, value.path());
                    text = format!("{text}\n- `{}` {meaning}", value.name());
                    names.push(value.name().to_owned());
                }
                let name = short(values.full_name(), values.package_name());
                let schema = json!({ "type": "string", "enum": names, "description": text.trim() });
                self.0.insert(name.to_owned(), schema);
                return reference(name);
            }
            Kind::Bool => return json!({ "type": "boolean" }),
            Kind::String => return json!({ "type": "string" }),
            Kind::Bytes => return json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Double => ("number", "double"),
            Kind::Float => ("number", "float"),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => ("integer", "int32"),
            Kind::Uint32 | Kind::Fixed32 => ("integer", "uint32"),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => ("integer", "int64"),
            Kind::Uint64 | Kind::Fixed64 => ("integer", "uint64"),
        };
        json!({ "type": name, "format": format })
    }

    fn message(&mut self, message: &MessageDescriptor) -> Value {
        if message.full_name() == query::FIELD_MASK {
            return json!({ "type": "string", "format": "field-mask" });
        }
        let name = short(message.full_name(), message.package_name());
        if !self.0.contains_key(name) {
            // A message may contain itself.
            self.0.insert(name.to_owned(), Value::Null);
            let properties: Map<_, _> = message
                .fields()
                .map(|field| (field.name().to_owned(), self.field(&field)))
                .collect();
            let text = comment(&message.parent_file(), message.path());
            self.0[name] =
                json!({ "type": "object", "description": text, "properties": properties });
        }
        reference(name)
    }
}

/// The name of a type without its package.
fn short<'a>(full_name: &'a str, package: &str) -> &'a str {
    let name = full_name.strip_prefix(package).unwrap_or(full_name);
    name.trim_start_matches('.')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::methods;

    #[test]
    fn the_description_is_complete_and_omits_the_calls_of_the_console() {
        let description = describe(&methods());
        let text = description.to_string();
        for rest in text.split(r##""$ref":"#"##).skip(1) {
            let (pointer, _) = rest.split_once('"').unwrap();
            assert!(
                description.pointer(pointer).is_some_and(Value::is_object),
                "{pointer}"
            );
        }
        for hidden in ["/SignIn\"", "/SignInRequest", "ConsoleCertificate\""] {
            assert!(!text.contains(hidden), "{hidden}");
        }
        // Other well-known types than a field mask have forms in JSON that are not described.
        for message in methods()[0].parent_pool().all_messages() {
            let name = message.full_name();
            assert!(
                name.starts_with("evergate.") || name == query::FIELD_MASK,
                "{name}"
            );
        }
        let paths = &description["paths"];
        let status = &paths["/api/v1/GetStatus"]["get"];
        assert_eq!(status["description"], "Returns this member's status.");
        assert!(paths["/api/v1/Terminate"]["get"].is_null());
        let listed = &paths["/api/v1/ListSas"]["post"]["responses"]["200"]["content"];
        assert_eq!(listed[NDJSON]["schema"], reference("IkeSa"));
    }
}
