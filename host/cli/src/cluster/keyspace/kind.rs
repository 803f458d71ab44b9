//! The kind of a keyspace in `keyspace show`, and the option that chooses who handles its deletes.

use crate::ui::output::{Output, table};
use clap::ValueEnum;
use mks_logic::model::kind::{Feature, KeyspaceKind, Support};
use mks_proto::v1::{Deletes, KeyspaceDefinition, KeyspaceResponse};
use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum DeletesArg {
    /// The store: a delete removes the value, a later put starts afresh, and TTLs work. This can't be taken back
    Erase,
    /// The resolver: it sees a delete as a version, and may overrule it. Such a delete fails
    Resolve,
}

impl From<DeletesArg> for Deletes {
    fn from(deletes: DeletesArg) -> Self {
        match deletes {
            DeletesArg::Erase => Self::Erase,
            DeletesArg::Resolve => Self::Resolve,
        }
    }
}

/// `None` if the keyspace has no such choice.
pub(super) fn deletes_name(definition: &KeyspaceDefinition) -> Option<&'static str> {
    match definition.deletes() {
        Deletes::Unspecified => None,
        Deletes::Erase => Some("erase"),
        Deletes::Resolve => Some("resolve"),
    }
}

/// Warns if a resolver gets the deletes although the command has not asked for that.
pub(super) fn remark_on_deletes(wanted: &KeyspaceDefinition, response: &KeyspaceResponse, output: &Output) {
    let resolves =
        response.keyspace.as_ref().is_some_and(|found| found.deletes() == Deletes::Resolve && !found.causal());
    if resolves && wanted.resolver.is_some() && wanted.deletes() == Deletes::Unspecified && !output.is_json() {
        output.remark("note: this resolver may overrule deletes. With `--deletes erase`, they always remove the value");
    }
}

/// What one feature does in a keyspace.
struct Row {
    feature: &'static str,
    works: bool,
    /// Its limit, or the way that works.
    note: Option<String>,
    while_plugin_fails: Option<&'static str>,
}

/// The column of the keyspace's kind. It is empty for a kind that this release does not know.
fn rows(keyspace: &KeyspaceResponse) -> Vec<Row> {
    let Some(kind) = KeyspaceKind::ALL.into_iter().find(|kind| kind.name() == keyspace.kind) else { return Vec::new() };
    let alter = format!("alter {}", keyspace.keyspace.as_ref().map_or("NAME", |definition| &definition.name));
    let row = |feature: Feature| Row {
        feature: feature.name(),
        works: kind.has(feature),
        note: match kind.support(feature) {
            Support::Works => None,
            Support::Limited(note) | Support::Refused { instead: note, .. } => Some(note.replace("alter NAME", &alter)),
        },
        while_plugin_fails: kind.has(feature).then(|| kind.while_plugin_fails(feature).text()),
    };
    Feature::ALL.into_iter().map(row).collect()
}

pub(super) fn features_json(keyspace: &KeyspaceResponse) -> Value {
    let of = |row: Row| {
        let Row { feature, works, note, while_plugin_fails } = row;
        json!({ "feature": feature, "works": works, "note": note, "while_plugin_fails": while_plugin_fails })
    };
    rows(keyspace).into_iter().map(of).collect()
}

pub(super) fn features_text(keyspace: &KeyspaceResponse) -> String {
    let rows = rows(keyspace);
    if rows.is_empty() {
        return String::new();
    }
    let mut cells = table(&["feature", "works", "while the plugin fails", "note"]);
    for Row { feature, works, note, while_plugin_fails } in &rows {
        let works = if *works { "yes" } else { "no" };
        cells.add_row([*feature, works, while_plugin_fails.unwrap_or_default(), note.as_deref().unwrap_or_default()]);
    }
    format!("\n\nA keyspace of the kind \"{}\":\n{cells}", keyspace.kind)
}
