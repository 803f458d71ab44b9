//! Checks that a backup can be read, and notes damaged objects so that the next backup replaces them.

pub(crate) mod share;

use crate::error::{Error, ErrorKind, Result};
use crate::files::{Inventory, each};
use crate::format::layout::ObjectId;
use crate::format::manifest::{Manifest, Object, Piece, StoredPlugin, Summary};
use crate::object::{describe, digest_of, wrong_digest};
use crate::repository::{HeaderState, Repository};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use mks_logic::model::id::PartitionId;
use std::collections::BTreeSet;
use std::fmt;

/// The most names of other backups that one line shows.
const NAMES_SHOWN_MAX: usize = 8;

/// What a damaged object held.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Affected {
    Records {
        keyspace: String,
        partition: PartitionId,
        records: u32,
    },
    /// The index of a run. Only later backups read it, so a restore lacks nothing.
    Index,
    /// A plugin, as `name@version`.
    Plugin(String),
}

/// A missing or damaged object. It displays as one line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    pub object: ObjectId,
    /// Names the file, and what is wrong with it.
    pub problem: String,
    pub affected: Affected,
    /// The other backups that need the object.
    pub other_backups: Vec<String>,
    /// Whether the repository now has a note that keeps later backups from reusing the object.
    pub is_noted: bool,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let affected = match &self.affected {
            Affected::Records { keyspace, partition, records } => describe(keyspace, *partition, *records),
            Affected::Index => "an index, which restores do not need".to_owned(),
            Affected::Plugin(name) => format!("the plugin {name}"),
        };
        write!(f, "{}. Affected: {affected}. ", self.problem)?;
        if !self.other_backups.is_empty() {
            let (named, more) = self.other_backups.split_at(self.other_backups.len().min(NAMES_SHOWN_MAX));
            let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            write!(f, "Other backups that need it: {}{more}. ", named.join(", "))?;
        }
        let first = if self.is_noted { "Create" } else { "Remove the file, and create" };
        write!(f, "{first} a new backup: it writes the file again if the cluster still has the same data")
    }
}

/// The result of [`Repository::verify`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verified {
    pub backup: Summary,
    pub damage: Vec<Damage>,
    /// Set if the header of the repository is missing or damaged. Backups can still be read.
    pub header: Option<Error>,
}

impl Verified {
    #[must_use]
    pub const fn is_intact(&self) -> bool {
        self.damage.is_empty() && self.header.is_none()
    }
}

/// What is checked as a whole.
enum CheckUnit {
    Run(Vec<Piece>),
    Index(Object),
    Plugin(StoredPlugin),
}

impl Repository {
    /// Checks that all objects of a backup exist and have their sizes. With `deep`, it also reads each one, and checks
    /// its hash, its records and the digest of its run. Damage does not stop the check.
    ///
    /// `progress` gets the number of checked objects, and the number of all.
    ///
    /// # Errors
    /// Those of [`Self::manifest`], or if the store fails.
    pub async fn verify(&self, name: &str, deep: bool, mut progress: impl FnMut(u64, u64) + Send) -> Result<Verified> {
        let manifest = self.manifest(name).await?;
        let backup = manifest.summary();
        let noted = self.files.known_damaged().await?;
        // Objects outside this inventory are read.
        let mut trusted = if deep { Inventory::default() } else { self.files.inventory().await? };
        trusted.0.retain(|id, _| !noted.contains(id));
        let mut damage = Vec::new();
        let mut checked = 0;
        let mut results = each(units(&manifest), |unit| self.check(unit, &trusted));
        while let Some((objects, found)) = results.try_next().await? {
            checked += objects;
            damage.extend(found);
            progress(checked, backup.totals.objects);
        }
        if !damage.is_empty() {
            self.explain_damage(&backup, &mut damage).await?;
        }
        let header = (!matches!(self.find().await?, HeaderState::Intact(_))).then(|| {
            let problem = "damaged file mks-backup.json: it is missing, or not what was written. No backup is affected";
            Error::new(ErrorKind::Damaged, problem, "Create a new backup: it writes the file again")
        });
        Ok(Verified { backup, damage, header })
    }

    /// Returns the number of objects of `unit`, and the damaged ones.
    async fn check(&self, unit: CheckUnit, trusted: &Inventory) -> Result<(u64, Vec<Damage>)> {
        let (error, object, affected) = match unit {
            CheckUnit::Run(pieces) => return self.check_run(&pieces, trusted).await,
            CheckUnit::Index(object) | CheckUnit::Plugin(StoredPlugin { object, .. }) if trusted.has(&object) => {
                return Ok((1, Vec::new()));
            }
            CheckUnit::Index(object) => {
                (self.files.read_object(object, |_| Ok(())).await.err(), object, Affected::Index)
            }
            CheckUnit::Plugin(plugin) => {
                (self.read_component(&plugin).await.err(), plugin.object, Affected::Plugin(plugin.info.full_name()))
            }
        };
        Ok((1, error.map(|error| damage(&object, affected, error)).into_iter().collect::<Result<_>>()?))
    }

    async fn check_run(&self, pieces: &[Piece], trusted: &Inventory) -> Result<(u64, Vec<Damage>)> {
        let mut found = Vec::new();
        let mut digests = Vec::new();
        for piece in pieces.iter().filter(|piece| !objects_of(piece).all(|object| trusted.has(object))) {
            match self.read_piece(piece).await {
                Ok(records) => digests.push(digest_of(&records)),
                Err(error) => found.extend(self.damage_of(piece, error).await?),
            }
        }
        if digests.len() == pieces.len() && digests.into_iter().fold(0, u128::wrapping_add) != pieces[0].run_digest {
            for piece in pieces {
                found.push(damage(&piece.object, records_of(piece), wrong_digest(&piece.object))?);
            }
        }
        Ok((pieces.iter().flat_map(objects_of).count() as u64, found))
    }

    /// Finds all damaged objects of a piece whose read has failed with `error`.
    async fn damage_of(&self, piece: &Piece, error: Error) -> Result<Vec<Damage>> {
        let blamed = damage(piece.patches.last().unwrap_or(&piece.object), records_of(piece), error)?;
        if piece.patches.is_empty() {
            return Ok(vec![blamed]);
        }
        let mut found = Vec::new();
        for object in objects_of(piece) {
            if let Err(error) = self.files.read_object(*object, |_| Ok(())).await {
                found.push(damage(object, records_of(piece), error)?);
            }
        }
        Ok(if found.is_empty() { vec![blamed] } else { found })
    }

    /// Finds the other backups that need the damaged objects, and notes the objects in the repository.
    async fn explain_damage(&self, backup: &Summary, damage: &mut [Damage]) -> Result<()> {
        let mut still_exists = false;
        let visit = |other: Manifest| {
            if other.name == backup.name {
                still_exists = other.id == backup.id;
                return;
            }
            let needed: BTreeSet<ObjectId> = other.objects().map(|object| object.id).collect();
            for damage in damage.iter_mut().filter(|damage| needed.contains(&damage.object)) {
                damage.other_backups.push(other.name.clone());
            }
        };
        self.visit_manifests(visit).await?;
        if !still_exists {
            return Err(self.no_backup(&backup.name));
        }
        for damage in damage {
            // A caller that may only read still gets its report.
            damage.is_noted = self.files.put(&damage.object.note_path(), Bytes::new()).await.is_ok();
            if !damage.is_noted {
                break;
            }
        }
        Ok(())
    }
}

fn units(manifest: &Manifest) -> Vec<CheckUnit> {
    let mut units = Vec::new();
    for keyspace in &manifest.keyspaces {
        for run in &keyspace.runs {
            units.push(CheckUnit::Run(keyspace.pieces_of(run)));
            units.extend(run.indexes().copied().map(CheckUnit::Index));
        }
    }
    units.extend(manifest.plugins.iter().cloned().map(CheckUnit::Plugin));
    units
}

fn objects_of(piece: &Piece) -> impl Iterator<Item = &Object> {
    std::iter::once(&piece.object).chain(&piece.patches)
}

fn records_of(piece: &Piece) -> Affected {
    Affected::Records { keyspace: piece.keyspace.clone(), partition: piece.partition, records: piece.records }
}

/// Turns the error of a damaged object into a finding. Any other error ends the verification.
fn damage(object: &Object, affected: Affected, error: Error) -> Result<Damage> {
    if !matches!(error.kind(), ErrorKind::Damaged | ErrorKind::Archived) {
        return Err(error);
    }
    Ok(Damage { object: object.id, problem: error.problem, affected, other_backups: Vec::new(), is_noted: false })
}
