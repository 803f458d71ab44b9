//! Converts page requests and pages of records to protobuf and back.

use super::{Malformed, refused_from_wire, refused_to_wire};
use crate::driver::peer::span::{span_from_wire, span_to_wire};
use mks_logic::cluster::RingDigest;
use mks_logic::model::id::Epoch;
use mks_logic::model::record::Record;
use mks_logic::protocol::message::PageOutcome;
use mks_logic::protocol::page::{Page, PageAsk, Row, fingerprint};
use mks_proto::v1::{self as wire, listed};

pub(super) fn ask_to_wire(epoch: Epoch, ring_digest: RingDigest, ask: PageAsk) -> wire::List {
    let PageAsk { span, records_max, bytes_max, known, scans, may_omit_tombstones, .. } = ask;
    let span = Some(span_to_wire(span));
    let epoch = epoch.0;
    let ring_digest = ring_digest.0;
    wire::List { span, epoch, ring_digest, records_max, bytes_max, known, scans, may_omit_tombstones }
}

pub(super) fn ask_from_wire(ask: wire::List) -> Result<PageAsk, Malformed> {
    let wire::List { span, records_max, bytes_max, known, scans, may_omit_tombstones, .. } = ask;
    let span = span_from_wire(span).map_err(Malformed)?;
    Ok(PageAsk { span, records_max, bytes_max, known, only: None, scans, may_omit_tombstones })
}

pub(super) fn outcome_to_wire(outcome: PageOutcome) -> wire::Listed {
    let row = |row: Row| wire::Row { engine_key: row.engine_key, record: row.record.encode() };
    let outcome = match outcome {
        PageOutcome::Page(Page { rows, missing, stop, omits_tombstones }) => {
            let rows = rows.into_iter().map(row).collect();
            listed::Outcome::Page(wire::Page { rows, missing, stop, omits_tombstones })
        }
        PageOutcome::StaleEpoch { current } => listed::Outcome::StaleEpoch(current.0),
        PageOutcome::Refused(refused) => listed::Outcome::Refused(refused_to_wire(refused)),
    };
    wire::Listed { outcome: Some(outcome) }
}

pub(super) fn outcome_from_wire(listed: wire::Listed) -> Result<PageOutcome, Malformed> {
    let row = |wire::Row { engine_key, record }: wire::Row| {
        let record = Record::decode(&record).map_err(|_| Malformed("a damaged record"))?;
        Ok(Row { print: fingerprint(&engine_key, &record), engine_key, record })
    };
    Ok(match listed.outcome.ok_or(Malformed("an answer without an outcome"))? {
        listed::Outcome::Page(wire::Page { rows, missing, stop, omits_tombstones }) => {
            let rows = rows.into_iter().map(row).collect::<Result<_, _>>()?;
            PageOutcome::Page(Page { rows, missing, stop, omits_tombstones })
        }
        listed::Outcome::StaleEpoch(current) => PageOutcome::StaleEpoch { current: Epoch(current) },
        listed::Outcome::Refused(refused) => PageOutcome::Refused(refused_from_wire(refused)?),
    })
}

#[cfg(test)]
pub(super) fn samples(tag: mks_logic::protocol::message::Tag) -> Vec<mks_logic::protocol::message::Message> {
    use mks_logic::model::id::{Dot, Incarnation, KeyspaceId, NodeId, PartitionId};
    use mks_logic::model::time::Hlc;
    use mks_logic::model::version::{Lineage, Version, value_digest};
    use mks_logic::protocol::message::{Message, Refused};
    use mks_logic::protocol::page::Span;
    let dot = Dot { node: NodeId(1), incarnation: Incarnation(2), counter: 3 };
    let digest = value_digest(Some(b"v"));
    let version = Version {
        dot,
        written: Hlc(4),
        epoch: Epoch(5),
        expires_ms: 6,
        digest,
        value: Some("v".into()),
        lineage: Lineage::NONE,
        trail: None,
    };
    let engine_key = bytes::Bytes::from_static(b"key");
    let record = Record::of(version);
    let row = Row { print: fingerprint(&engine_key, &record), engine_key, record };
    let span = Span {
        keyspace: KeyspaceId(1),
        partition: PartitionId(u16::MAX),
        start: "a".into(),
        end: "b".into(),
        reverse: true,
    };
    let ask = PageAsk {
        span,
        records_max: 7,
        bytes_max: 8,
        known: vec![9, 10],
        only: None,
        scans: true,
        may_omit_tombstones: true,
    };
    let outcomes = [
        PageOutcome::Page(Page { rows: vec![row], missing: vec![0, 3], stop: Some("".into()), omits_tombstones: true }),
        PageOutcome::Page(Page::default()),
        PageOutcome::StaleEpoch { current: Epoch(9) },
        PageOutcome::Refused(Refused::Busy),
    ];
    let listed = outcomes.map(|outcome| Message::Listed { tag, outcome });
    [Message::List { tag, epoch: Epoch(3), ring_digest: RingDigest(8), ask }].into_iter().chain(listed).collect()
}
