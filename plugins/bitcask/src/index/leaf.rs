//! A leaf of the index: a few dozen sorted keys with front coding, and their pointers.
//!
//! A key is stored as the length of the prefix that it shares with the key before it, the length of the remaining
//! suffix, and that suffix. A length below 255 takes one byte. A longer one is the byte 255 and two more bytes.

use super::block::{capacity_for, splice, touch};
use crate::entry::{Pointer, take};
use std::cmp::Ordering;

/// A search reads half of a leaf's keys. Smaller leaves would spend more memory on tree nodes.
const KEYS_MAX: usize = 64;
/// A leaf with long keys splits at this size, so that an insert moves few bytes.
const KEY_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Leaf {
    keys: Vec<u8>,
    pointers: Vec<Pointer>,
}

/// One stored key.
struct Coded<'a> {
    shared: usize,
    suffix: &'a [u8],
    /// The offset of the next stored key.
    end: usize,
}

/// The place of the first key that is not less than a searched key.
#[derive(Default)]
struct Slot {
    index: usize,
    at: usize,
    /// The length of the prefix that the searched key shares with the key before the slot.
    shared_before: usize,
    /// The length of the prefix that the searched key shares with the key in the slot.
    shared_after: usize,
    is_equal: bool,
}

fn shared_bytes(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn push_lengths(out: &mut Vec<u8>, shared: usize, key_bytes: usize) {
    for length in [shared, key_bytes - shared] {
        out.push(length.min(255) as u8);
        if length >= 255 {
            out.extend_from_slice(&(length as u16).to_le_bytes());
        }
    }
}

fn code(key: &[u8], shared: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() - shared + 12);
    push_lengths(&mut out, shared, key.len());
    out.extend_from_slice(&key[shared..]);
    out
}

impl Leaf {
    pub(super) fn len(&self) -> usize {
        self.pointers.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        capacity_for::<u8>(self.keys.len()) + capacity_for::<Pointer>(self.len()) * size_of::<Pointer>()
    }

    /// Starts to load the leaf's blocks into the CPU's cache.
    #[inline(always)]
    pub(super) fn touch(&self) {
        touch(&self.keys, |byte| (*byte).into());
        touch(&self.pointers, |pointer| pointer.length);
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.len() > KEYS_MAX || (self.keys.len() > KEY_BYTES_MAX && self.len() >= KEYS_MAX / 4)
    }

    pub(super) fn is_underfull(&self) -> bool {
        self.len() < if self.keys.len() < KEY_BYTES_MAX / 4 { KEYS_MAX / 4 } else { KEYS_MAX / 16 }
    }

    // A call in the sandbox costs more than this function's body.
    #[inline(always)]
    fn coded(&self, mut at: usize) -> Coded<'_> {
        let mut length = || {
            at += 1;
            if self.keys[at - 1] < 255 {
                return usize::from(self.keys[at - 1]);
            }
            at += 2;
            usize::from(u16::from_le_bytes([self.keys[at - 2], self.keys[at - 1]]))
        };
        let (shared, suffix) = (length(), length());
        Coded { shared, suffix: &self.keys[at..at + suffix], end: at + suffix }
    }

    /// Turns `key` into the key that follows it, which is stored at offset `at`.
    fn advance(&self, key: &mut Vec<u8>, at: usize) -> Coded<'_> {
        let coded = self.coded(at);
        key.truncate(coded.shared);
        key.extend_from_slice(coded.suffix);
        coded
    }

    /// Returns the first key. The leaf must not be empty.
    pub(crate) fn first_key(&self) -> &[u8] {
        self.coded(0).suffix
    }

    fn seek(&self, key: &[u8]) -> Slot {
        let mut slot = Slot::default();
        while slot.at < self.keys.len() {
            let Coded { shared, suffix, end } = self.coded(slot.at);
            // A key that shares more with its predecessor than `key` does is less than `key`, as the predecessor is.
            // Of the others, most differ from `key` in the first byte of their suffix.
            if shared <= slot.shared_before && suffix.first() >= key.get(shared) {
                let more = shared_bytes(suffix, &key[shared..]);
                match suffix.get(more).cmp(&key.get(shared + more)) {
                    Ordering::Less => slot.shared_before = shared + more,
                    order => return Slot { shared_after: shared + more, is_equal: order.is_eq(), ..slot },
                }
            }
            slot.index += 1;
            slot.at = end;
        }
        slot
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Pointer> {
        let slot = self.seek(key);
        slot.is_equal.then(|| self.pointers[slot.index])
    }

    /// Inserts or updates a key, and returns its previous pointer.
    pub(super) fn insert(&mut self, key: &[u8], pointer: Pointer) -> Option<Pointer> {
        let slot = self.seek(key);
        if slot.is_equal {
            return Some(std::mem::replace(&mut self.pointers[slot.index], pointer));
        }
        let (mut new, mut replaced_end) = (code(key, slot.shared_before), slot.at);
        if slot.index < self.len() {
            // The next key may share more with the new key than with its old predecessor.
            let next = self.coded(slot.at);
            let next_bytes = next.shared + next.suffix.len();
            push_lengths(&mut new, slot.shared_after, next_bytes);
            replaced_end = next.end - (next_bytes - slot.shared_after);
        }
        splice(&mut self.keys, slot.at..replaced_end, &new);
        splice(&mut self.pointers, slot.index..slot.index, &[pointer]);
        None
    }

    /// Removes keys from `start` on, for as long as `is_removed` returns true.
    pub(super) fn remove_while(&mut self, start: &[u8], mut is_removed: impl FnMut(&[u8], Pointer) -> bool) {
        let slot = self.seek(start);
        let mut key = start[..slot.shared_before].to_vec();
        let (mut index, mut at, mut shared) = (slot.index, slot.at, slot.shared_before);
        while index < self.len() {
            let coded = self.advance(&mut key, at);
            shared = shared.min(coded.shared);
            at = coded.end;
            if !is_removed(&key, self.pointers[index]) {
                break;
            }
            index += 1;
        }
        let kept = if index < self.len() { code(&key, shared) } else { Vec::new() };
        splice(&mut self.keys, slot.at..at, &kept);
        splice(&mut self.pointers, slot.index..index, &[]);
    }

    /// Returns a copy without the keys below `start`.
    pub(crate) fn starting_at(&self, start: &[u8]) -> Self {
        let mut copy = self.clone();
        copy.remove_while(&[], |key, _| key < start);
        copy
    }

    /// Moves the upper half of the keys into a new leaf. Returns the shortest key that separates the two, and that
    /// leaf.
    pub(super) fn split(&mut self) -> (Vec<u8>, Self) {
        let (half, keys_end, pointers_end) = (self.len() / 2, self.keys.len(), self.len());
        let mut key = Vec::new();
        let at = (0..half).fold(0, |at, _| self.advance(&mut key, at).end);
        let Coded { shared, end, .. } = self.advance(&mut key, at);
        let mut upper = Self::default();
        splice(&mut upper.keys, 0..0, &[&code(&key, 0), &self.keys[end..]].concat());
        splice(&mut upper.pointers, 0..0, &self.pointers[half..]);
        splice(&mut self.keys, at..keys_end, &[]);
        splice(&mut self.pointers, half..pointers_end, &[]);
        key.truncate(shared + 1);
        (key, upper)
    }

    /// Adds the keys of `upper`, which must all be greater than this leaf's keys.
    pub(super) fn append(&mut self, upper: &Self) {
        if upper.len() > 0 {
            let first = upper.coded(0);
            let slot = self.seek(first.suffix);
            let keys = [&code(first.suffix, slot.shared_before), &upper.keys[first.end..]].concat();
            splice(&mut self.keys, slot.at..slot.at, &keys);
            splice(&mut self.pointers, slot.index..slot.index, &upper.pointers);
        }
    }

    /// Visits the keys from `start` on. Stops and returns false when `visit` returns false.
    pub(super) fn visit(&self, start: &[u8], mut visit: impl FnMut(&[u8], Pointer) -> bool) -> bool {
        let slot = self.seek(start);
        let (mut key, mut at) = (start[..slot.shared_before].to_vec(), slot.at);
        self.pointers[slot.index..].iter().all(|pointer| {
            at = self.advance(&mut key, at).end;
            visit(&key, *pointer)
        })
    }

    /// Returns the length of each key with its pointer. That is faster than a visit, which assembles the keys.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (usize, Pointer)> {
        let mut at = 0;
        self.pointers.iter().map(move |pointer| {
            let coded = self.coded(at);
            at = coded.end;
            (coded.shared + coded.suffix.len(), *pointer)
        })
    }

    /// Appends the leaf's form in a checkpoint: the number of keys (1 byte), their size (4), the keys, the pointers.
    pub(crate) fn push(&self, out: &mut Vec<u8>) {
        out.push(self.len() as u8);
        out.extend_from_slice(&(self.keys.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.keys);
        self.pointers.iter().for_each(|pointer| pointer.push(out));
    }

    /// Takes a leaf from the start of `bytes`, which must have passed a checksum.
    pub(crate) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let [count] = take(bytes)?;
        let key_bytes = u32::from_le_bytes(take(bytes)?);
        let (keys, rest) = bytes.split_at_checked(key_bytes as usize)?;
        let (mut coded, rest) = rest.split_at_checked(usize::from(count) * Pointer::BYTES)?;
        *bytes = rest;
        let mut pointers = Vec::with_capacity(count.into());
        pointers.extend(std::iter::from_fn(|| Pointer::read(&mut coded)));
        Some(Self { keys: keys.to_vec(), pointers })
    }
}
