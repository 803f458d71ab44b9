//! Reads a share of a repository's objects, so that a schedule finds damage before a restore does.

use crate::error::{Error, Result};
use crate::files::{each, unless_damaged};
use crate::format::layout::ObjectId;
use crate::format::manifest::{Manifest, Object};
use crate::repository::Repository;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use std::collections::{BTreeMap, BTreeSet};

/// The most names of backups that a report shows.
const NAMES_SHOWN_MAX: usize = 4;

/// The result of [`Repository::check_share`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    /// Where the next call goes on.
    pub cursor: u64,
    /// One line about all known damage that affects a backup. `None` if there is none.
    pub damage: Option<String>,
}

impl Repository {
    /// Reads the `share` of all backups' objects that follows `cursor`, and all objects that are noted as damaged.
    ///
    /// `share` is from 0 to 1, and is rounded up to whole objects. Each damaged object gets a note, so that the next
    /// backup does not reuse it. An intact one loses its note.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn check_share(&self, cursor: u64, share: f64) -> Result<Checked> {
        let mut objects = BTreeMap::new();
        let visit = |manifest: Manifest| objects.extend(manifest.objects().map(|object| (object.id, *object)));
        let unreadable = self.visit_manifests(visit).await?;
        let count = ((objects.len() as f64 * share).ceil() as usize).min(objects.len());
        let following = objects.keys().filter(|id| id.position() > cursor);
        let chosen: Vec<ObjectId> = following.chain(objects.keys()).take(count).copied().collect();
        let noted = self.files.known_damaged().await?;
        let suspects = noted.iter().chain(&chosen).collect::<BTreeSet<_>>();
        let suspects = suspects.into_iter().filter_map(|id| objects.get(id).copied()).collect();
        let mut checks = each(suspects, |object: Object| self.check_and_note(object, noted.contains(&object.id)));
        let mut damaged = BTreeMap::new();
        while let Some(found) = checks.try_next().await? {
            damaged.extend(found);
        }
        let damage = match unreadable.first() {
            Some((name, error)) => {
                Some(format!("{}. No space is freed until `mks backup delete {name}` has run", error.problem))
            }
            None => self.describe_damage(&damaged).await?,
        };
        Ok(Checked { cursor: chosen.last().map_or(cursor, ObjectId::position), damage })
    }

    /// Reads an object, and makes its note say what was found. Returns the error of a damaged object.
    async fn check_and_note(&self, object: Object, is_noted: bool) -> Result<Option<(ObjectId, Error)>> {
        let Err(error) = self.files.read_object(object, |_| Ok(())).await else {
            return if is_noted { self.files.remove(&object.id.note_path()).await.map(|()| None) } else { Ok(None) };
        };
        unless_damaged::<()>(Err(error.clone()))?;
        if !is_noted {
            self.files.put(&object.id.note_path(), Bytes::new()).await?;
        }
        Ok(Some((object.id, error)))
    }

    /// Names the backups that need damaged objects. A backup that was deleted meanwhile does not count.
    async fn describe_damage(&self, damaged: &BTreeMap<ObjectId, Error>) -> Result<Option<String>> {
        if damaged.is_empty() {
            return Ok(None);
        }
        let mut names = Vec::new();
        let mut needed = BTreeSet::new();
        let visit = |manifest: Manifest| {
            let own: Vec<_> =
                manifest.objects().map(|object| object.id).filter(|id| damaged.contains_key(id)).collect();
            names.extend((!own.is_empty()).then_some(manifest.name));
            needed.extend(own);
        };
        self.visit_manifests(visit).await?;
        let Some(first) = needed.first() else { return Ok(None) };
        let (shown, more) = names.split_at(names.len().min(NAMES_SHOWN_MAX));
        let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        let count = needed.len();
        let problem = &damaged[first].problem;
        Ok(Some(format!("unreadable files: {count}, in {}{more}. The first: {problem}", shown.join(", "))))
    }
}
