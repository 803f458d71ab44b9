//! Rejects oversized gRPC messages, discarding their bytes as they arrive.
//!
//! An ordinary call fails. A `Kv.Session` stream continues, and only the operations in that message fail.

use super::call_limits::HEAD_BYTES;
use bytes::Bytes;
use hyper::body::{Body, Frame};
use mks_format::fault::{Fault, Reason};
use mks_proto::ITEMS_MAX;
use mks_proto::v1::ErrorDetail;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::{Code, Status};

/// The oversized messages that a `Kv.Session` stream has rejected. Each entry holds the ids of the operations in one
/// message, and the error to return for them.
#[derive(Debug, Default)]
pub(crate) struct OversizedMessages(Mutex<Vec<(Vec<u64>, Fault)>>);

impl OversizedMessages {
    fn add(&self, ids: Vec<u64>, fault: Fault) {
        self.0.lock().push((ids, fault));
    }

    /// Takes the operation ids and the error of each oversized message, for the `Kv.Session` handler to report. The
    /// handler is woken by an empty message, which replaces the oversized one.
    pub(crate) fn take(&self) -> Vec<(Vec<u64>, Fault)> {
        std::mem::take(&mut self.0.lock())
    }
}

/// A gRPC request body that filters out the messages above the size limit.
#[derive(Debug)]
pub(super) struct SizeLimitedBody<B> {
    body: B,
    bytes_max: usize,
    /// The ids of oversized operations on a `Kv.Session` stream, which fails only those operations. `None` for other
    /// methods, which fail the whole call.
    refused: Option<Arc<OversizedMessages>>,
    /// The five-byte prefix of the current gRPC message. `seen` counts how many of its bytes have arrived.
    head: [u8; HEAD_BYTES],
    seen: usize,
    /// The bytes of the current gRPC message that have not arrived yet.
    left: usize,
    /// Set while an oversized message is being discarded.
    dropped: Option<DroppedMessage>,
    /// Parts of the request body that passed the size check, and that the gRPC service has not read yet.
    passed: VecDeque<Bytes>,
}

#[derive(Debug)]
struct DroppedMessage {
    fault: Fault,
    operations: OperationIdParser,
}

impl<B> SizeLimitedBody<B> {
    pub(super) fn new(body: B, bytes_max: usize, refused: Option<Arc<OversizedMessages>>) -> Self {
        Self {
            body,
            bytes_max,
            refused,
            head: [0; HEAD_BYTES],
            seen: 0,
            left: 0,
            dropped: None,
            passed: VecDeque::new(),
        }
    }

    /// Processes the next bytes of the request body. An incomplete message prefix is buffered until it is complete.
    fn take(&mut self, data: &Bytes) -> Result<(), Status> {
        // `passed` and `at` are offsets into `data`. Bytes before `passed` have been forwarded to the gRPC service or
        // discarded. Bytes before `at` have been parsed.
        let (mut passed, mut at) = (0, 0);
        while at < data.len() {
            if self.left > 0 {
                let step = self.left.min(data.len() - at);
                if let Some(DroppedMessage { fault, operations }) = &mut self.dropped {
                    operations.read(&data[at..at + step]).map_err(|MalformedRequest| status(fault.clone()))?;
                    passed = at + step;
                }
                at += step;
                self.left -= step;
            } else {
                self.head[self.seen] = data[at];
                self.seen += 1;
                at += 1;
                if self.seen < HEAD_BYTES {
                    continue;
                }
                self.seen = 0;
                let [_, length @ ..] = self.head;
                self.left = u32::from_be_bytes(length) as usize;
                let began = at.checked_sub(HEAD_BYTES);
                if self.left > self.bytes_max {
                    let text = format!(
                        "the message is {} bytes, the limit is {}. Nothing was done; send less at once",
                        self.left, self.bytes_max
                    );
                    let fault = Fault::new(Reason::TooLarge, text);
                    if self.refused.is_none() {
                        return Err(status(fault));
                    }
                    self.pass(data, passed, began);
                    passed = at;
                    self.dropped = Some(DroppedMessage { fault, operations: OperationIdParser::default() });
                } else if began.is_none() {
                    self.passed.push_back(Bytes::copy_from_slice(&self.head));
                    passed = at;
                }
            }
            if self.left == 0
                && let Some((DroppedMessage { fault, operations }, refused)) =
                    self.dropped.take().zip(self.refused.as_ref())
            {
                refused.add(operations.ids, fault);
                self.passed.push_back(Bytes::from_static(&[0; HEAD_BYTES]));
            }
        }
        self.pass(data, passed, at.checked_sub(self.seen));
        Ok(())
    }

    /// Queues `data[from..to]` for the gRPC service to read. Does nothing if `to` is `None`.
    fn pass(&mut self, data: &Bytes, from: usize, to: Option<usize>) {
        if let Some(to) = to.filter(|to| *to > from) {
            self.passed.push_back(data.slice(from..to));
        }
    }
}

/// The status for an oversized message. It uses the code of gRPC's own size check, which clients may already handle.
fn status(fault: Fault) -> Status {
    mks_proto::status_of(&ErrorDetail { code: Code::OutOfRange as u32, ..fault.into() })
}

impl<B> Body for SizeLimitedBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        loop {
            if let Some(data) = self.passed.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                None if self.seen > 0 => {
                    // The request body ends within the five-byte prefix of a gRPC message. Pass the incomplete prefix
                    // on to the gRPC service, so that the service reports the error to the client.
                    let seen = std::mem::take(&mut self.seen);
                    let head = Bytes::copy_from_slice(&self.head[..seen]);
                    return Poll::Ready(Some(Ok(Frame::data(head))));
                }
                None => return Poll::Ready(None),
            };
            match frame.into_data() {
                Ok(data) => self.take(&data)?,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.passed.is_empty() && self.seen == 0 && self.body.is_end_stream()
    }
}

/// The bytes are not a valid `SessionRequest`, or it has more than [`ITEMS_MAX`] operations.
#[derive(Debug, PartialEq, Eq)]
struct MalformedRequest;

/// A streaming parser that extracts only the operation ids from a `SessionRequest`.
#[derive(Debug, Default)]
struct OperationIdParser {
    ids: Vec<u64>,
    next: ExpectedVarint,
    /// The partial value of the protobuf varint that is being decoded. The field `bits` counts the bits decoded so far.
    number: u64,
    bits: u32,
    /// The number of bytes to skip before the next protobuf varint.
    skip: u64,
    /// The `SessionOperation` that is being parsed, as (operation id, bytes left to parse).
    open: Option<(u64, u64)>,
}

/// The meaning of the next varint in the protobuf encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ExpectedVarint {
    /// The next varint is a protobuf tag: a field number and a wire type.
    #[default]
    Field,
    /// The next varint is the length of an encoded operation.
    Operation,
    /// The next varint is the length of a field that the parser skips.
    Length,
    /// The next protobuf varint is the `id` field of a `SessionOperation`.
    Id,
    /// The next varint is the value of a field that the parser skips.
    Number,
}

impl OperationIdParser {
    fn read(&mut self, mut data: &[u8]) -> Result<(), MalformedRequest> {
        while let Some(first) = data.first() {
            let step = if self.skip > 0 {
                let step = usize::try_from(self.skip).unwrap_or(usize::MAX).min(data.len());
                self.skip -= step as u64;
                step
            } else {
                if self.bits >= u64::BITS {
                    return Err(MalformedRequest);
                }
                self.number |= u64::from(first & 0x7f) << self.bits;
                self.bits += 7;
                1
            };
            data = &data[step..];
            if let Some((_, left)) = &mut self.open {
                *left = left.checked_sub(step as u64).ok_or(MalformedRequest)?;
            }
            if self.bits > 0 && first & 0x80 == 0 {
                self.bits = 0;
                let number = std::mem::take(&mut self.number);
                self.take(number)?;
            }
            if let (Some((id, 0)), ExpectedVarint::Field, 0, 0) = (self.open, self.next, self.bits, self.skip) {
                self.open = None;
                self.ids.push(id);
                if self.ids.len() > ITEMS_MAX {
                    return Err(MalformedRequest);
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, number: u64) -> Result<(), MalformedRequest> {
        /// The field number of both `SessionRequest.operations` and `SessionOperation.id`.
        const FIELD: u64 = 1;
        let next = std::mem::take(&mut self.next);
        match (next, &mut self.open) {
            (ExpectedVarint::Field, open) => match (number & 7, number >> 3) {
                (0, FIELD) if open.is_some() => self.next = ExpectedVarint::Id,
                (0, _) => self.next = ExpectedVarint::Number,
                (1, _) => self.skip = 8,
                (2, FIELD) if open.is_none() => self.next = ExpectedVarint::Operation,
                (2, _) => self.next = ExpectedVarint::Length,
                (5, _) => self.skip = 4,
                _ => return Err(MalformedRequest),
            },
            (ExpectedVarint::Operation, open) => *open = Some((0, number)),
            (ExpectedVarint::Length, _) => self.skip = number,
            (ExpectedVarint::Id, Some((id, _))) => *id = number,
            (ExpectedVarint::Id | ExpectedVarint::Number, _) => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::pieces::Pieces;
    use mks_proto::v1::session_operation::Operation;
    use mks_proto::v1::{GetRequest, Key, PutRequest, SessionOperation, SessionRequest};
    use prost::Message;

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    fn read(bytes: &[u8], piece_bytes: usize, refused: Option<&Arc<OversizedMessages>>) -> Result<Vec<u8>, Status> {
        let mut body = SizeLimitedBody::new(Pieces::of(bytes, piece_bytes), 100, refused.cloned());
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut all = Vec::new();
        while let Poll::Ready(Some(frame)) = Pin::new(&mut body).poll_frame(&mut context) {
            all.extend_from_slice(&frame.map_err(Status::from_error)?.into_data().unwrap());
        }
        Ok(all)
    }

    fn put(id: u64, bytes: usize) -> SessionOperation {
        let key = Some(Key { partition_key: "k".into(), ..Key::default() });
        let put = PutRequest { key, value: vec![0xff; bytes].into(), options: None };
        SessionOperation { id, operation: Some(Operation::Put(put)) }
    }

    #[test]
    fn a_session_continues_after_an_oversized_message() {
        let get = SessionOperation { id: u64::MAX, operation: Some(Operation::Get(GetRequest::default())) };
        let large = SessionRequest { operations: vec![put(7, 90), put(0, 0), get, put(300, 300)] }.encode_to_vec();
        let (before, after) = (framed(&[1; 100]), [framed(&[]), framed(&[2; 3])].concat());
        let bytes = [&before[..], &framed(&large), &after, &framed(&large)].concat();
        let expected = [&before[..], &framed(&[]), &after, &framed(&[])].concat();
        for piece_bytes in [1, 2, 3, 4, 5, 6, 99, 106, 10_000] {
            let refused = Arc::new(OversizedMessages::default());
            assert_eq!(read(&bytes, piece_bytes, Some(&refused)).unwrap(), expected, "pieces of {piece_bytes}");
            let refused = refused.take();
            assert_eq!(refused.len(), 2);
            for (ids, fault) in refused {
                assert_eq!((ids, fault.reason), (vec![7, 0, u64::MAX, 300], Reason::TooLarge));
            }
        }
    }

    #[test]
    fn an_oversized_message_fails_an_ordinary_call_with_a_reason() {
        let bytes = framed(&[1; 101]);
        for piece_bytes in [1, 4, 1_000] {
            let status = read(&bytes, piece_bytes, None).unwrap_err();
            assert_eq!(status.code(), Code::OutOfRange);
            assert_eq!(mks_proto::detail_of(&status).unwrap().reason, "TOO_LARGE");
        }
        assert_eq!(read(&bytes[..3], 2, None).unwrap(), bytes[..3], "a partial prefix is passed on");
    }

    #[test]
    fn a_session_fails_if_an_oversized_message_has_no_readable_ids() {
        // Three malformed protobuf messages: one has a group field, one has an eleven-byte varint, and one has a
        // truncated operation.
        for start in [&[0x0b][..], &[0xff; 11], &[0x0a, 1, 0x12, 9]] {
            let message = [start, &[0; 200]].concat();
            let refused = Arc::new(OversizedMessages::default());
            let status = read(&framed(&message), 1_000, Some(&refused)).unwrap_err();
            assert_eq!(mks_proto::detail_of(&status).unwrap().reason, "TOO_LARGE");
            assert!(refused.take().is_empty());
        }
    }
}
