//! A protobuf codec for tonic that limits the number of items in a message.
//!
//! An empty batch item takes two bytes on the wire, but a hundred times that in memory. The decoder therefore counts
//! the items before it allocates any.

use crate::status_of;
use crate::v1::{BatchIfRequest, BatchRequest, ErrorDetail, GetManyRequest, SessionRequest, TransactRequest};
use bytes::Buf;
use prost::{Message, decode_length_delimiter};
use std::any::TypeId;
use std::marker::PhantomData;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Status};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The limit on the operations in one gRPC message. Operations of a `Kv.Session` stream and items of batches both
/// count.
pub const ITEMS_MAX: usize = 65_536;

/// The size of a call's buffers before its first message. tonic's default of 8 KiB is mostly wasted, and a decoded key
/// or value keeps its whole buffer allocated.
const BUFFER_BYTES: usize = 256;
/// A stream passes its encoded messages on when they have this many bytes. This is tonic's default.
const YIELD_BYTES: usize = 32 << 10;

/// The protobuf field numbers that lead to the batch items in a stream message, outermost first:
/// `SessionRequest.operations`, then `SessionOperation.batch`, `batch_if` or `transact`, then its `items`.
const SESSION_ITEMS: [&[usize]; 3] = [&[1], &[5, 11, 17], &[1]];
/// The field number of the items of a batch, and of the keys of a `GetManyRequest`.
const BATCH_ITEMS: [&[usize]; 1] = [&[1]];

/// The protobuf codec of the generated gRPC services and clients. It rejects messages with too many batch items.
#[derive(Debug)]
pub struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for BoundedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for BoundedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = SizedEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        SizedEncoder(ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)))
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedDecoder(ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)))
    }
}

/// Encodes with prost, into a buffer that grows once for each message.
#[derive(Debug)]
pub struct SizedEncoder<T>(ProstEncoder<T>);

impl<T: Message> Encoder for SizedEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        self.0.encode(message, buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// Rejects messages with more than [`ITEMS_MAX`] items, and decodes all others with prost.
#[derive(Debug)]
pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + 'static> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let path = item_path::<U>();
        if !path.is_empty() && count(buffer.chunk(), path) > ITEMS_MAX {
            let message =
                format!("the message has more than {ITEMS_MAX} items, so nothing was done; send several messages");
            let (code, reason) = (Code::OutOfRange as u32, "TOO_LARGE".into());
            return Err(status_of(&ErrorDetail { code, reason, message, ..ErrorDetail::default() }));
        }
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

fn item_path<U: 'static>() -> &'static [&'static [usize]] {
    match TypeId::of::<U>() {
        id if id == TypeId::of::<SessionRequest>() => &SESSION_ITEMS,
        id if id == TypeId::of::<BatchRequest>() || id == TypeId::of::<BatchIfRequest>() => &BATCH_ITEMS,
        id if id == TypeId::of::<GetManyRequest>() || id == TypeId::of::<TransactRequest>() => &BATCH_ITEMS,
        _ => &[],
    }
}

/// Counts nested fields without decoding `message`. For example, the path `[[1], [2]]` counts each field 1, plus each
/// field 2 inside those. Stops at malformed input, which prost rejects later.
fn count(mut message: &[u8], path: &[&[usize]]) -> usize {
    let Some((wanted, inner)) = path.split_first() else { return 0 };
    let mut items = 0_usize;
    // An error of prost allocates, so the end of the message must not cause one.
    while !message.is_empty()
        && let Ok(key) = decode_length_delimiter(&mut message)
    {
        // The protobuf wire types: varint, 64-bit, length-delimited and 32-bit.
        let length = match key & 7 {
            0 => decode_length_delimiter(&mut message).map(|_| 0),
            1 => Ok(8),
            2 => decode_length_delimiter(&mut message),
            5 => Ok(4),
            // Reject protobuf groups and invalid wire types. No `.proto` file uses groups, and a group could hide batch
            // items from this count.
            _ => return usize::MAX,
        };
        let Some(field) = length.ok().and_then(|length| message.get(..length)) else { break };
        message.advance(field.len());
        if wanted.contains(&(key >> 3)) {
            items = items.saturating_add(1).saturating_add(count(field, inner));
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::session_operation::Operation;
    use crate::v1::{BatchItem, GetRequest, SessionOperation};

    fn batch(items: usize) -> BatchRequest {
        BatchRequest { items: vec![BatchItem::default(); items], options: None }
    }

    #[test]
    fn items_are_counted_at_every_nesting_level() {
        assert_eq!(count(&batch(3).encode_to_vec(), item_path::<BatchRequest>()), 3);
        let operation = |operation| SessionOperation { id: 7, operation: Some(operation) };
        let gets = (0..4).map(|_| operation(Operation::Get(GetRequest::default())));
        let operations = gets.chain([operation(Operation::Batch(batch(5)))]).collect();
        let session = SessionRequest { operations }.encode_to_vec();
        assert_eq!(count(&session, item_path::<SessionRequest>()), 5 + 1 + 5, "a batch is an item as well");
        assert!(item_path::<GetRequest>().is_empty());
    }

    #[test]
    fn conditional_items_and_the_keys_of_a_get_are_counted() {
        let batch = BatchIfRequest { items: vec![Default::default(); 3], options: None };
        assert_eq!(count(&batch.encode_to_vec(), item_path::<BatchIfRequest>()), 3);
        let operations = vec![SessionOperation { id: 7, operation: Some(Operation::BatchIf(batch)) }];
        assert_eq!(count(&SessionRequest { operations }.encode_to_vec(), item_path::<SessionRequest>()), 5);
        let get = GetManyRequest { keys: vec![Default::default(); 4], options: None };
        assert_eq!(count(&get.encode_to_vec(), item_path::<GetManyRequest>()), 4);
    }

    #[test]
    fn malformed_input_ends_the_count() {
        for message in [&[0x0a, 0xff][..], &[0x0a], &[0x08], &[0x09, 1], &[0xff; 11]] {
            assert_eq!(count(message, &BATCH_ITEMS), 0, "{message:?}");
        }
        assert_eq!(count(&[0x0b, 0x0c], &BATCH_ITEMS), usize::MAX, "a group");
    }
}
