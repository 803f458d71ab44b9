//! Streams between nodes: one long-lived gRPC stream for each ordered pair, carrying batches of messages.
//!
//! A frame is whatever lies in the outbox when the wire is free, never a wait. The pump gets whole frames; the codec
//! between protobuf and `logic::message` is in `convert`.

pub mod clocks;
mod span;
pub mod forward;
pub mod convert;
mod trust;
mod dial;
mod link;
mod own_port;
mod server;
mod wire;

pub use link::{Link, LinkParts};
pub use server::{ControlPlane, serve};
pub use trust::Trust;
pub use wire::PeerWire;

use std::time::Duration;

/// Longest frame that a node takes; a longer one breaks the stream.
const FRAME_BYTES_LIMIT: usize = 64 << 20;
/// What a frame may hold beside the values of its last message: those of the messages before it (1 MiB), and the keys,
/// the pasts and the names of all of them (256 messages with two keys of 16 KiB each).
const FRAME_REST_BYTES: usize = 16 << 20;
/// Bytes of values in one message at most: with them the largest frame is still one that is taken.
const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_LIMIT - FRAME_REST_BYTES;
/// Longest value that can travel between nodes, bytes. A message has little more: see `link`.
pub const VALUE_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (1 << 20);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
