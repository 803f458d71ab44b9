//! The transport between nodes. Each node keeps one long-lived gRPC stream to each peer, and sends batches of messages
//! (frames) on that stream. Large messages get a second stream. See `docs/design/peer-streams.md`.
//!
//! A frame holds the messages that are queued when the stream is ready to send. The sender never waits to fill a frame.
//! The event loop receives whole frames. The module `convert` translates the messages to protobuf and back.

pub mod clocks;
pub mod timing;
mod span;
pub mod forward;
pub mod convert;
mod trust;
mod dial;
mod outbox;
mod link;
mod own_port;
mod server;
mod wire;

pub use link::{Link, LinkParts};
pub use server::{ControlPlane, serve};
pub use trust::Trust;
pub use wire::PeerWire;

use std::time::Duration;

/// The largest frame that a node accepts. A larger frame breaks the stream.
const FRAME_BYTES_LIMIT: usize = 64 << 20;
/// The space in a frame (a batch of up to 256 messages) that the last message's values can't use. It is reserved for:
/// - Up to 256 KiB of values in the earlier messages.
/// - The keys, causal contexts and dots of all messages. A message can have two keys of 16 KiB.
const FRAME_OVERHEAD_BYTES: usize = 16 << 20;
/// The limit on the total size of the values in one message to a peer. It ensures that a frame (a batch of messages)
/// stays within [`FRAME_BYTES_LIMIT`].
const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_LIMIT - FRAME_OVERHEAD_BYTES;
/// The largest value that nodes can send to each other. It leaves 1 MiB for the rest of the message.
pub const VALUE_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (1 << 20);

/// In the response to a stream, this header says that the node accepts a bulk stream. In a request, it marks one.
const BULK_HEADER: &str = "mks-bulk";

/// The timeout of the TCP and TLS handshakes, which take a round trip each.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
