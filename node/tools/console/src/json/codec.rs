//! Messages whose types are known only by their descriptors, in protobuf and in JSON.

use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// Parses a request. An empty text is a request without fields.
pub(super) fn from_json(input: MessageDescriptor, text: &[u8]) -> Result<DynamicMessage, Status> {
    if text.trim_ascii().is_empty() {
        return Ok(DynamicMessage::new(input));
    }
    let mut reader = serde_json::Deserializer::from_slice(text);
    let parsed = DynamicMessage::deserialize(input.clone(), &mut reader);
    let parsed = parsed.and_then(|message| reader.end().map(|()| message));
    parsed.map_err(|e| Status::invalid_argument(format!("not a valid {}: {e}", input.name())))
}

/// Writes a message as one line, with the fields that have their default values.
pub(super) fn to_json(message: &DynamicMessage) -> Result<Vec<u8>, Status> {
    let value = evergate_json::of_dynamic(message)
        .map_err(|e| Status::internal(format!("cannot write the response as JSON: {e}")))?;
    Ok(format!("{value}\n").into_bytes())
}

/// Encodes any request, and decodes responses of this type.
#[derive(Clone)]
pub(super) struct DynamicCodec(pub(super) MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(to).map_err(|e| Status::internal(e.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), from);
        message
            .map(Some)
            .map_err(|e| Status::internal(e.to_string()))
    }
}
