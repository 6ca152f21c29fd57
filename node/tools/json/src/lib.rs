//! The messages of the admin API in JSON, as the console serves them and `ctl --json` prints them.
//!
//! This is the JSON mapping of Protocol Buffers, with choices that every parser of that mapping
//! accepts: fields have their names of `admin.proto`, default values are written, and integers are
//! numbers unless they [need a string](is_string).

use prost::Name;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, ReflectMessage,
    SerializeOptions, prost_types::field_options::JsType,
};
use serde_json::Value;
use std::sync::LazyLock;

/// The types and calls of the API.
pub static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(evergate_proto::DESCRIPTORS).expect("the built-in descriptors are valid")
});

/// A response of the API, or a part of one.
pub fn of<M: Name>(message: &M) -> Value {
    of_encoded(&M::full_name(), &message.encode_to_vec())
        .expect("the descriptors are those of the generated code")
}

fn of_encoded(name: &str, bytes: &[u8]) -> Option<Value> {
    let message = DynamicMessage::decode(DESCRIPTORS.get_message_by_name(name)?, bytes).ok()?;
    of_dynamic(&message).ok()
}

/// A message whose type is known only by its descriptor.
///
/// # Errors
/// If a field mask has a path that JSON cannot express. No response has a field mask.
pub fn of_dynamic(message: &DynamicMessage) -> serde_json::Result<Value> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false)
        .stringify_64_bit_integers(false);
    let mut value = message.serialize_with_options(serde_json::value::Serializer, &options)?;
    quote_integers(&mut value, &message.descriptor());
    // Maps have no order, and `ctl --watch` compares its outputs.
    value.sort_all_objects();
    Ok(value)
}

/// Whether an integer is written as a string, because JavaScript and jq would round it. Such a
/// field, as an IKE SPI, has the option `jstype = JS_STRING`.
pub fn is_string(field: &FieldDescriptor) -> bool {
    let options = field.field_descriptor_proto().options.as_ref();
    options.is_some_and(|options| options.jstype() == JsType::JsString)
}

fn quote_integers(object: &mut Value, message: &MessageDescriptor) {
    for field in message.fields().filter(|field| !field.is_map()) {
        let values = match object.get_mut(field.name()) {
            Some(Value::Array(items)) => items.as_mut_slice(),
            Some(value) => std::slice::from_mut(value),
            None => continue,
        };
        for value in values {
            if let Some(inner) = field.kind().as_message() {
                quote_integers(value, inner);
            } else if is_string(&field) {
                *value = value.to_string().into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_proto::admin::{ApplyConfigResponse, LostAccess};

    #[test]
    fn an_spi_survives_floating_point_and_a_standard_parser_reads_the_whole() {
        let lost = LostAccess {
            ike_sa: u64::MAX,
            ..LostAccess::default()
        };
        let response = ApplyConfigResponse {
            version: 7,
            losses: vec![lost],
            ..ApplyConfigResponse::default()
        };
        let value = of(&response);
        assert_eq!(value["losses"][0]["ike_sa"], "18446744073709551615");
        assert_eq!(value["version"], 7);
        assert_eq!(value["loss_count"], 0);
        let descriptor = DESCRIPTORS.get_message_by_name(&ApplyConfigResponse::full_name());
        let read = DynamicMessage::deserialize(descriptor.unwrap(), value).unwrap();
        assert_eq!(read.transcode_to(), Ok(response));
    }
}
