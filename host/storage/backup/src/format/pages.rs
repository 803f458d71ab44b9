//! The pages of a manifest: objects that hold its runs, so that no file grows with the size of the backup.
//!
//! A page is the id of its backup, and then runs. Each is the postcard of its keyspace's id, the run and its details.
//! The id keeps backups from sharing a page, so a damaged one costs only one backup.

use super::codec::to_postcard;
use super::manifest::{Manifest, RunDetails, StoredRun};

impl Manifest {
    /// Whether the manifest can't be one file of format 2, or would name more than `objects_max` objects there.
    pub(crate) fn needs_pages(&self, objects_max: usize) -> bool {
        let mut runs = self.keyspaces.iter().flat_map(|keyspace| &keyspace.runs);
        runs.any(|run| run.section_end.is_some()) || self.objects().count() > objects_max
    }

    /// The content of the pages, each of about `page_bytes`.
    pub(crate) fn page_contents(&self, page_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
        let runs =
            self.keyspaces.iter().flat_map(|keyspace| keyspace.runs.iter().map(|run| (keyspace.definition.id, run)));
        let mut runs = runs.map(|(keyspace, run)| to_postcard(&(keyspace, run, run.details())));
        std::iter::from_fn(move || {
            let mut page = [&self.id.to_le_bytes()[..], &runs.next()?].concat();
            while page.len() < page_bytes
                && let Some(run) = runs.next()
            {
                page.extend(run);
            }
            Some(page)
        })
    }

    /// Appends the runs of the next page. Returns `None` if it is malformed.
    pub(crate) fn add_page(&mut self, content: &[u8]) -> Option<()> {
        let mut rest = content.strip_prefix(&self.id.to_le_bytes())?;
        while !rest.is_empty() {
            let (id, mut run, details): (u32, StoredRun, RunDetails);
            ((id, run, details), rest) = postcard::take_from_bytes(rest).ok()?;
            run.set_details(details);
            self.keyspaces.iter_mut().find(|keyspace| keyspace.definition.id == id)?.runs.push(run);
        }
        Some(())
    }

    /// What the manifest's own file holds.
    pub(crate) fn stored_form(mut self) -> Self {
        if self.pages.is_some() {
            self.keyspaces.iter_mut().for_each(|keyspace| keyspace.runs = Vec::new());
        }
        self
    }
}
