//! Converts a key range ([`Span`]) to protobuf and back.

use mks_logic::model::id::{KeyspaceId, PartitionId};
use mks_logic::protocol::page::Span;
use mks_proto::v1 as wire;

pub(super) fn span_to_wire(span: Span) -> wire::Span {
    let Span { keyspace, partition, start, end, reverse } = span;
    wire::Span { keyspace: keyspace.0, partition: partition.0.into(), start, end, reverse }
}

/// Decodes a key range from protobuf. The error describes the malformed field.
pub(super) fn span_from_wire(span: Option<wire::Span>) -> Result<Span, &'static str> {
    let wire::Span { keyspace, partition, start, end, reverse } = span.ok_or("a page without its span")?;
    let partition = PartitionId(u16::try_from(partition).map_err(|_| "an impossible partition")?);
    Ok(Span { keyspace: KeyspaceId(keyspace), partition, start, end, reverse })
}
