//! A file of the simulated disk: its current contents, and the contents that would survive a power cut.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

pub(super) const PAGE: usize = 4096;
/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// `None` is a hole.
type Page = Option<Arc<[u8; PAGE]>>;

/// The contents of a sparse file.
#[derive(Clone, Default)]
pub(super) struct Content {
    pub(super) pages: HashMap<u64, Arc<[u8; PAGE]>>,
    pub(super) length: u64,
}

#[derive(Clone, Default)]
pub(super) struct File {
    pub(super) live: Content,
    pub(super) durable: Content,
    /// The pages that were written since the file's last fsync, with their contents after each write.
    pub(super) dirty: BTreeMap<u64, Vec<Page>>,
}

impl File {
    pub(super) fn read(&self, offset: u64, size: u32) -> Vec<u8> {
        let end = (offset + u64::from(size)).min(self.live.length);
        let mut bytes = Vec::with_capacity(size as usize);
        let mut at = offset;
        while at < end {
            let within = (at % PAGE as u64) as usize;
            let count = (PAGE - within).min((end - at) as usize);
            match self.live.pages.get(&(at / PAGE as u64)) {
                Some(page) => bytes.extend_from_slice(&page[within..within + count]),
                None => bytes.resize(bytes.len() + count, 0),
            }
            at += count as u64;
        }
        bytes
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) {
        let mut at = offset;
        let mut rest = data;
        while !rest.is_empty() {
            let within = (at % PAGE as u64) as usize;
            let count = (PAGE - within).min(rest.len());
            let number = at / PAGE as u64;
            let page = self.live.pages.entry(number).or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[within..within + count].copy_from_slice(&rest[..count]);
            self.mark_dirty(number);
            at += count as u64;
            rest = &rest[count..];
        }
        self.live.length = self.live.length.max(at);
    }

    pub(super) fn resize(&mut self, length: u64) {
        let (last, within) = (length / PAGE as u64, (length % PAGE as u64) as usize);
        let gone: Vec<_> = self.live.pages.keys().copied().filter(|&page| page >= last).collect();
        for page in gone {
            if page == last && within > 0 {
                Arc::make_mut(self.live.pages.get_mut(&page).expect("it was listed"))[within..].fill(0);
            } else {
                self.live.pages.remove(&page);
            }
            self.mark_dirty(page);
        }
        self.live.length = length;
    }

    fn mark_dirty(&mut self, number: u64) {
        self.dirty.entry(number).or_default().push(self.live.pages.get(&number).cloned());
    }

    /// Gives each sector of a page one of its `versions`, or leaves it as it was at the last fsync.
    fn tear_page(&mut self, number: u64, versions: &[Page], coin: &mut impl FnMut() -> bool) {
        let page = Arc::make_mut(self.durable.pages.entry(number).or_insert_with(|| Arc::new([0; PAGE])));
        for sector in (0..PAGE).step_by(SECTOR).map(|start| start..start + SECTOR) {
            if let Some(version) = versions.iter().rev().find(|_| coin()) {
                page[sector.clone()].copy_from_slice(&version.as_deref().unwrap_or(&[0; PAGE])[sector]);
            }
        }
    }

    fn keep_page(&mut self, number: u64) {
        match self.live.pages.get(&number) {
            Some(page) => self.durable.pages.insert(number, page.clone()),
            None => self.durable.pages.remove(&number),
        };
    }

    pub(super) fn sync(&mut self) {
        for number in std::mem::take(&mut self.dirty).into_keys() {
            self.keep_page(number);
        }
        self.durable.length = self.live.length;
    }

    pub(super) fn tear(&mut self, coin: &mut impl FnMut() -> bool) {
        for (number, versions) in std::mem::take(&mut self.dirty) {
            if coin() {
                self.keep_page(number);
            } else if coin() {
                self.tear_page(number, &versions, coin);
            }
        }
        if coin() {
            self.durable.length = self.live.length;
        }
        let pages = self.durable.length.div_ceil(PAGE as u64);
        self.durable.pages.retain(|&number, _| number < pages);
    }
}
