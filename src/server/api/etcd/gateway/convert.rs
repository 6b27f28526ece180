//! Converts messages to JSON and back, by the descriptors of the services.
//!
//! Promises: accepts what etcd's gateway accepts, which is both spellings of a field's name, numbers as
//! numbers or strings, and base64 of both alphabets; skips unknown fields; refuses a field that is given
//! twice. A client's stream of messages may arrive in any pieces, and its buffer is bounded. An error in the
//! JSON has etcd's code, and the text of our parser.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use prost::DecodeError;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions,
};
use serde_json::Value;
use tokio::sync::oneshot;
use tonic::Status;

use crate::api::bodies::PartialMessage;
use crate::api::etcd::status;
use crate::json::Document;

/// Maximum size of a streamed message. Those of etcd's clients have a few hundred bytes.
const STREAMED_BYTES_MAX: usize = 1 << 20;

/// A larger message is converted field by field. A decoded message takes up to 30 times its encoded size.
const DECODED_BYTES_MAX: usize = 16 << 10;

const READ: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
const WRITE: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(true)
    .skip_default_fields(true);

/// Converts an answer to JSON.
pub fn to_json(message: &DynamicMessage) -> Result<Vec<u8>, Status> {
    let mut json = serde_json::Serializer::new(Vec::new());
    match message.serialize_with_options(&mut json, &WRITE) {
        Ok(()) => Ok(json.into_inner()),
        Err(why) => Err(Status::internal(format!("statehouse: the answer cannot be told as JSON: {why}"))),
    }
}

/// Converts an encoded answer to JSON.
pub fn encoded_to_json(descriptor: &MessageDescriptor, encoded: Bytes) -> Result<Vec<u8>, Status> {
    let mut json = Vec::new();
    write_json(descriptor, encoded, &mut json)?;
    Ok(json)
}

fn write_json(descriptor: &MessageDescriptor, encoded: Bytes, json: &mut Vec<u8>) -> Result<(), Status> {
    let convert =
        |encoded: Bytes| to_json(&DynamicMessage::decode(descriptor.clone(), encoded).map_err(odd)?);
    if encoded.len() <= DECODED_BYTES_MAX {
        json.extend(convert(encoded)?);
        return Ok(());
    }

    json.push(b'{');
    for (number, occurrences) in fields_of(encoded).map_err(odd)? {
        let Some(field) = descriptor.get_field(number) else { continue };
        let prost_reflect::Kind::Message(inner) = field.kind() else {
            let object = convert(occurrences.concat().into())?;
            append(json, &object[1..object.len() - 1]);
            continue;
        };

        append(json, format!("\"{}\":", field.name()).as_bytes());
        json.extend(field.is_list().then_some(b'['));
        for (position, mut occurrence) in occurrences.into_iter().enumerate() {
            json.extend((position > 0).then_some(b','));
            decode_key(&mut occurrence).and_then(|_| decode_varint(&mut occurrence)).map_err(odd)?;
            write_json(&inner, occurrence, json)?;
        }
        json.extend(field.is_list().then_some(b']'));
    }
    json.push(b'}');
    Ok(())
}

/// Appends a field to an open object. One with its default value has no text.
fn append(json: &mut Vec<u8>, field: &[u8]) {
    if !field.is_empty() && json.last() != Some(&b'{') {
        json.push(b',');
    }
    json.extend_from_slice(field);
}

/// The encoded fields of a message, with their keys, by their numbers.
fn fields_of(mut encoded: Bytes) -> Result<BTreeMap<u32, Vec<Bytes>>, DecodeError> {
    let mut fields = BTreeMap::<u32, Vec<Bytes>>::new();
    while !encoded.is_empty() {
        let mut rest = &encoded[..];
        let (number, wire) = decode_key(&mut rest)?;
        skip_field(wire, number, &mut rest, DecodeContext::default())?;
        let bytes = encoded.len() - rest.len();
        fields.entry(number).or_default().push(encoded.split_to(bytes));
    }
    Ok(fields)
}

fn odd(why: DecodeError) -> Status {
    Status::internal(format!("statehouse: an odd answer: {why}"))
}

/// Waits for the next piece of a body, of whose current message `arrived_bytes` are here.
///
/// # Errors
/// The message has to make room for others.
pub async fn next_chunk(
    body: &mut BodyDataStream,
    partial: &mut PartialMessage,
    arrived_bytes: usize,
) -> Result<Option<Result<Bytes, axum::Error>>, Status> {
    poll_fn(|context| match body.poll_next_unpin(context) {
        Poll::Ready(chunk) => Poll::Ready(Ok(chunk)),
        Poll::Pending => partial.poll_evicted(arrived_bytes, context).map(|why| Err(status::of(&why))),
    })
    .await
}

/// Finds a key that an object in `value` has in both spellings, such as `range_end` and `rangeEnd`.
fn spelled_twice(value: &Value) -> Option<&str> {
    match value {
        Value::Array(elements) => elements.iter().find_map(spelled_twice),
        Value::Object(entries) => entries.iter().find_map(|(key, value)| {
            let has_both = key.contains('_') && entries.contains_key(&camel(key));
            if has_both { Some(key.as_str()) } else { spelled_twice(value) }
        }),
        _ => None,
    }
}

/// Finds a name that a compare in `value` has for its result or its target, and that `pool` lacks.
fn unknown_in_compare<'a>(value: &'a Value, pool: &DescriptorPool) -> Option<&'a str> {
    let unknown = |compare: &'a Value, field: &str, ty: &str| {
        let name = compare[field].as_str()?;
        let values = pool.get_enum_by_name(&format!("etcdserverpb.Compare.{ty}"))?;
        values.get_value_by_name(name).is_none().then_some(name)
    };
    match value {
        Value::Array(elements) => elements.iter().find_map(|element| unknown_in_compare(element, pool)),
        Value::Object(entries) => {
            let mut compares = value["compare"].as_array().into_iter().flatten();
            compares
                .find_map(|it| {
                    unknown(it, "result", "CompareResult").or_else(|| unknown(it, "target", "CompareTarget"))
                })
                .or_else(|| entries.values().find_map(|member| unknown_in_compare(member, pool)))
        }
        _ => None,
    }
}

/// The JSON spelling of a field's name.
fn camel(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        let mut letters = word.chars();
        let capital = letters.next().map(|letter| letter.to_ascii_uppercase());
        name.chars().chain(capital).chain(letters).collect()
    })
}

/// Reads a sequence of messages from JSON text.
pub struct Messages {
    descriptor: MessageDescriptor,
    /// Text that was not read yet.
    text: Vec<u8>,
    body: BodyDataStream,
    /// Whether the body has ended.
    ended: bool,
    /// Receives the error, if there is one in the text.
    complaint: Option<oneshot::Sender<Status>>,
}

impl Messages {
    /// Reads a body that is still arriving. `complaint` receives an error in it, which ends the messages.
    pub fn new(descriptor: MessageDescriptor, body: Body, complaint: oneshot::Sender<Status>) -> Messages {
        let (text, body) = (Vec::new(), body.into_data_stream());
        Messages { descriptor, text, body, ended: false, complaint: Some(complaint) }
    }

    /// Reads a body that has arrived.
    pub fn of_whole(descriptor: MessageDescriptor, text: &[u8]) -> Messages {
        let body = Body::empty().into_data_stream();
        Messages { descriptor, text: text.to_vec(), body, ended: true, complaint: None }
    }

    /// Returns the next message, or `None` if it has not arrived completely.
    ///
    /// # Errors
    /// The text is not JSON, ends within a message, or does not fit the type of the message.
    pub fn next_whole(&mut self) -> Result<Option<DynamicMessage>, Status> {
        let mut values = serde_json::Deserializer::from_slice(&self.text).into_iter::<Document>();
        let document = match values.next() {
            None => None,
            Some(Err(why)) if why.is_eof() && !self.ended => return Ok(None),
            Some(Err(why)) if why.is_eof() => return Err(Status::invalid_argument("unexpected EOF")),
            Some(Err(why)) => return Err(Status::invalid_argument(format!("no JSON: {why}"))),
            Some(Ok(document)) => Some(document),
        };

        let read = values.byte_offset();
        let message = document.map(|document| self.message_of(document, &self.text[..read]));
        self.text.drain(..read);
        message.transpose()
    }

    /// Converts `document`, which was parsed from `text`.
    fn message_of(&self, document: Document, text: &[u8]) -> Result<DynamicMessage, Status> {
        // prost-reflect would keep the last value in silence, and so could drop a transaction's conditions.
        if let Some(field) = document.repeated.as_deref().or_else(|| spelled_twice(&document.value)) {
            return Err(Status::invalid_argument(format!("proto: duplicate field {field:?}")));
        }
        // An unknown name would count as the first one, and so could let a transaction write.
        if let Some(name) = unknown_in_compare(&document.value, self.descriptor.parent_pool()) {
            return Err(Status::invalid_argument(format!("unknown target or result in a compare: {name:?}")));
        }
        drop(document);

        // From the text, so that an error has its line and column.
        let mut json = serde_json::Deserializer::from_slice(text);
        DynamicMessage::deserialize_with_options(self.descriptor.clone(), &mut json, &READ)
            .map_err(|why| Status::invalid_argument(format!("proto: {why}")))
    }

    /// Returns the messages as they arrive.
    pub fn into_stream(self) -> impl Stream<Item = DynamicMessage> + Send + 'static {
        stream::unfold(self, async |mut messages| match messages.receive().await {
            Ok(message) => Some((message?, messages)),
            Err(why) => {
                let text = format!("Failed to decode request: {}", why.message());
                if let Some(complaint) = messages.complaint.take() {
                    // Fails only if the client has gone.
                    let _ = complaint.send(Status::new(why.code(), text));
                }
                None
            }
        })
    }

    async fn receive(&mut self) -> Result<Option<DynamicMessage>, Status> {
        // The caller is not known yet.
        let mut partial = PartialMessage::new(true);
        loop {
            let message = self.next_whole()?;
            if message.is_some() || self.ended {
                return Ok(message);
            }
            if self.text.len() > STREAMED_BYTES_MAX {
                let text = format!("a message of a stream is over {STREAMED_BYTES_MAX} bytes of JSON");
                return Err(Status::invalid_argument(text));
            }
            match next_chunk(&mut self.body, &mut partial, self.text.len()).await? {
                Some(Ok(more)) => self.text.extend_from_slice(&more),
                // A broken connection ends the requests, too: there is no client left to receive an error.
                Some(Err(_)) | None => self.ended = true,
            }
        }
    }
}
