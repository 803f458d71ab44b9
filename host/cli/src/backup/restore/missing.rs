//! The list of what a restore could not bring back.

use crate::ui::output::Output;
use crate::ui::terminal::{excerpt, readable};
use crate::ui::units::counted;
use mks_backup::Piece;
use mks_proto::v1::KeyOutcome;
use serde::Serialize;

/// The most entries that are kept. Further ones are only counted.
const LISTED_MAX: usize = 1_000;
/// The most entries that are printed as text.
const PRINTED_MAX: usize = 20;

/// A keyspace, the records of one object, or one key.
#[derive(Debug, Default, Serialize)]
struct MissingItem {
    keyspace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort: Option<String>,
    reason: String,
    /// How the text names what is missing.
    #[serde(skip)]
    what: String,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct MissingData {
    keyspaces: u64,
    /// The records of unreadable objects, and the keys that the cluster has refused.
    keys: u64,
    list: Vec<MissingItem>,
    /// The number of entries beyond [`LISTED_MAX`].
    unlisted: u64,
}

impl MissingData {
    pub(super) fn entries(&self) -> u64 {
        self.list.len() as u64 + self.unlisted
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    fn add(&mut self, keyspace: &str, entry: MissingItem) {
        if self.list.len() < LISTED_MAX {
            self.list.push(MissingItem { keyspace: keyspace.to_owned(), ..entry });
        } else {
            self.unlisted += 1;
        }
    }

    pub(super) fn add_keyspace(&mut self, keyspace: &str, reason: &str) {
        self.keyspaces += 1;
        self.add(
            keyspace,
            MissingItem { what: "all keys".into(), reason: reason.to_owned(), ..MissingItem::default() },
        );
    }

    pub(super) fn add_piece(&mut self, keyspace: &str, piece: &Piece, error: &mks_backup::Error) {
        self.keys += u64::from(piece.records);
        let partition = Some(piece.partition.0);
        let records = Some(piece.records);
        let what = format!("up to {}", counted(piece.records.into(), "key"));
        self.add(
            keyspace,
            MissingItem { partition, records, what, reason: error.to_string(), ..MissingItem::default() },
        );
    }

    pub(super) fn add_key(&mut self, keyspace: &str, KeyOutcome { partition_key, sort_key, reason, .. }: KeyOutcome) {
        self.keys += 1;
        let of_sort = if sort_key.is_empty() { String::new() } else { format!(", sort key {}", excerpt(&sort_key)) };
        let what = format!("key {}{of_sort}", excerpt(&partition_key));
        let sort = Some(readable(&sort_key));
        self.add(
            keyspace,
            MissingItem { key: Some(readable(&partition_key)), sort, what, reason, ..MissingItem::default() },
        );
    }

    /// Prints the first entries as remarks. With `--json`, the result has them instead.
    pub(super) fn print(&self, output: &Output) {
        if output.is_json() {
            return;
        }
        for MissingItem { keyspace, what, reason, .. } in self.list.iter().take(PRINTED_MAX) {
            output.remark(&format!("MISSING in {keyspace}: {what}: {}", readable(reason.as_bytes())));
        }
        if let Some(more @ 1..) = self.entries().checked_sub(PRINTED_MAX as u64) {
            output.remark(&format!("MISSING: {more} more. --json lists the first {LISTED_MAX}"));
        }
    }

    /// How much is missing, such as `1 keyspace and up to 54 keys`.
    pub(super) fn amount_text(&self) -> String {
        let is_bound = self.list.iter().any(|entry| entry.records.is_some());
        let keys = format!("{}{}", if is_bound { "up to " } else { "" }, counted(self.keys, "key"));
        match (self.keyspaces, self.keys) {
            (0, _) => keys,
            (keyspaces, 0) => counted(keyspaces, "keyspace"),
            (keyspaces, _) => format!("{} and {keys}", counted(keyspaces, "keyspace")),
        }
    }
}
