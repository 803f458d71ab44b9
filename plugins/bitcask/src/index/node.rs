//! The nodes of a copy-on-write B+tree. A change copies the nodes on its path that a view shares.

use super::block::{capacity_for, splice, touch};
use super::leaf::Leaf;
use super::meter::{Charge, Meter};
use crate::entry::Pointer;
use std::hint::black_box;
use std::ops::Range;
use std::rc::Rc;

const CHILDREN_MAX: usize = 64;
/// A node's own block with its reference counts, and the allocator's headers of its blocks, in a 32-bit memory.
const NODE_BYTES: usize = 72;

#[derive(Clone, Debug)]
pub(super) struct Node {
    content: Content,
    charge: Charge,
}

#[derive(Clone, Debug)]
enum Content {
    Leaf(Leaf),
    Branch(Branch),
}

#[derive(Clone, Debug, Default)]
struct Branch {
    children: Vec<Child>,
    /// The separator of each child, one after another. A child has the keys from its separator up to the next.
    separators: Vec<u8>,
}

#[derive(Clone, Debug)]
struct Child {
    /// The first 8 bytes of the separator. Records start with a hash, so these decide most comparisons.
    head: u64,
    separator_end: u32,
    node: Rc<Node>,
}

fn head(key: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|i| key.get(i).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

impl Branch {
    fn separator_start(&self, i: usize) -> usize {
        i.checked_sub(1).map_or(0, |before| self.children[before].separator_end as usize)
    }

    fn separator(&self, i: usize) -> &[u8] {
        &self.separators[self.separator_start(i)..self.separator_start(i + 1)]
    }

    /// Returns the position of the child whose range holds `key`, or of the nearest one.
    fn child_of(&self, key: &[u8]) -> usize {
        let head = head(key);
        let (mut low, mut high) = (0, self.children.len());
        while high - low > 1 {
            let middle = (low + high) / 2;
            let other = self.children[middle].head;
            let is_upper = if other == head { self.separator(middle) <= key } else { other < head };
            (low, high) = if is_upper { (middle, high) } else { (low, middle) };
        }
        low
    }

    fn insert(&mut self, i: usize, separator: &[u8], node: Rc<Node>) {
        let start = self.separator_start(i);
        splice(&mut self.separators, start..start, separator);
        self.children.reserve_exact(1);
        self.children.insert(i, Child { head: head(separator), separator_end: start as u32, node });
        self.children[i..].iter_mut().for_each(|child| child.separator_end += separator.len() as u32);
    }

    fn remove(&mut self, i: usize) -> Rc<Node> {
        let range = self.separator_start(i)..self.separator_start(i + 1);
        self.children[i..].iter_mut().for_each(|child| child.separator_end -= range.len() as u32);
        splice(&mut self.separators, range, &[]);
        let removed = self.children.remove(i);
        self.children.shrink_to_fit();
        removed.node
    }

    /// Appends some children of `other`.
    fn extend(&mut self, other: &Self, children: Range<usize>) {
        self.children.reserve_exact(children.len());
        children.for_each(|i| self.insert(self.children.len(), other.separator(i), Rc::clone(&other.children[i].node)));
    }

    /// Merges or splits child `i` if its size calls for it. Returns true if it did.
    fn rebalance(&mut self, mut i: usize) -> bool {
        let is_merged = self.children[i].node.is_underfull() && self.children.len() > 1;
        if is_merged {
            i = i.saturating_sub(1);
            let upper = Rc::unwrap_or_clone(self.remove(i + 1));
            Rc::make_mut(&mut self.children[i].node).merge(upper);
        }
        let is_split = self.children[i].node.is_overfull();
        if is_split {
            let (separator, upper) = Rc::make_mut(&mut self.children[i].node).split();
            self.insert(i + 1, &separator, upper);
        }
        is_merged || is_split
    }

    fn split(&mut self) -> (Vec<u8>, Self) {
        let (whole, mut upper) = (std::mem::take(self), Self::default());
        let half = whole.children.len() / 2;
        self.extend(&whole, 0..half);
        upper.extend(&whole, half..whole.children.len());
        (whole.separator(half).to_vec(), upper)
    }
}

impl Node {
    pub(super) fn empty(meter: &Rc<Meter>) -> Rc<Self> {
        Self::new(Content::Leaf(Leaf::default()), meter)
    }

    fn new(content: Content, meter: &Rc<Meter>) -> Rc<Self> {
        let mut node = Self { content, charge: Charge::new(meter) };
        node.measure();
        Rc::new(node)
    }

    fn measure(&mut self) {
        let heap_bytes = match &self.content {
            Content::Leaf(leaf) => leaf.heap_bytes(),
            Content::Branch(branch) => capacity_for::<u8>(branch.separators.len()) + size_of_val(&branch.children[..]),
        };
        // The eighth stands for the gaps between the allocator's blocks.
        self.charge.set(NODE_BYTES + heap_bytes + heap_bytes / 8);
    }

    fn is_overfull(&self) -> bool {
        match &self.content {
            Content::Leaf(leaf) => leaf.is_overfull(),
            Content::Branch(branch) => branch.children.len() > CHILDREN_MAX,
        }
    }

    fn is_underfull(&self) -> bool {
        match &self.content {
            Content::Leaf(leaf) => leaf.is_underfull(),
            Content::Branch(branch) => branch.children.len() < CHILDREN_MAX / 4,
        }
    }

    fn split(&mut self) -> (Vec<u8>, Rc<Self>) {
        let (separator, upper) = match &mut self.content {
            Content::Leaf(leaf) => {
                let (separator, upper) = leaf.split();
                (separator, Content::Leaf(upper))
            }
            Content::Branch(branch) => {
                let (separator, upper) = branch.split();
                (separator, Content::Branch(upper))
            }
        };
        self.measure();
        (separator, Self::new(upper, &self.charge.meter))
    }

    fn merge(&mut self, mut upper: Self) {
        upper.charge.set(0);
        match (&mut self.content, upper.content) {
            (Content::Leaf(leaf), Content::Leaf(upper)) => leaf.append(&upper),
            (Content::Branch(branch), Content::Branch(upper)) => branch.extend(&upper, 0..upper.children.len()),
            _ => unreachable!("all leaves have the same depth"),
        }
        self.measure();
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Pointer> {
        self.touch();
        match &self.content {
            Content::Leaf(leaf) => leaf.get(key),
            Content::Branch(branch) => branch.children[branch.child_of(key)].node.get(key),
        }
    }

    /// Starts to load the node's blocks into the CPU's cache.
    #[inline(always)]
    fn touch(&self) {
        match &self.content {
            Content::Leaf(leaf) => leaf.touch(),
            Content::Branch(branch) => {
                touch(&branch.children, |child| child.separator_end);
                touch(&branch.separators, |byte| (*byte).into());
            }
        }
    }

    /// Loads the paths from some nodes to their keys into the CPU's cache, one level of all paths at a time.
    pub(super) fn prefetch(mut paths: Vec<(&Rc<Self>, &[u8])>) {
        while !paths.is_empty() {
            paths.retain_mut(|(node, key)| {
                let Content::Branch(branch) = &node.content else { return false };
                *node = &branch.children[branch.child_of(key)].node;
                true
            });
            black_box(paths.iter().map(|(node, _)| Rc::strong_count(node) ^ node.charge.bytes()).sum::<usize>());
            paths.iter().for_each(|(node, _)| node.touch());
        }
    }

    /// Changes the leaf whose range holds `key`, and rebalances the tree of `root`.
    pub(super) fn edit<T>(root: &mut Rc<Self>, key: &[u8], edit: impl FnOnce(&mut Leaf) -> T) -> T {
        let node = Rc::make_mut(root);
        let result = node.edit_below(key, edit);
        if node.is_overfull() {
            let (separator, upper) = node.split();
            let mut branch = Branch::default();
            branch.insert(0, &[], Rc::clone(root));
            branch.insert(1, &separator, upper);
            *root = Self::new(Content::Branch(branch), &root.charge.meter);
        } else if let Content::Branch(Branch { children, .. }) = &node.content
            && let [only] = &children[..]
        {
            node.charge.set(0);
            *root = Rc::clone(&only.node);
        }
        result
    }

    fn edit_below<T>(&mut self, key: &[u8], edit: impl FnOnce(&mut Leaf) -> T) -> T {
        let (result, is_resized) = match &mut self.content {
            Content::Leaf(leaf) => (edit(leaf), true),
            Content::Branch(branch) => {
                let i = branch.child_of(key);
                let result = Rc::make_mut(&mut branch.children[i].node).edit_below(key, edit);
                (result, branch.rebalance(i))
            }
        };
        if is_resized {
            self.measure();
        }
        result
    }

    /// Visits the leaves from the one whose range holds `start`. Stops and returns false when `visit` returns false.
    pub(super) fn leaves_from(&self, start: &[u8], visit: &mut dyn FnMut(&Leaf) -> bool) -> bool {
        match &self.content {
            Content::Leaf(leaf) => visit(leaf),
            Content::Branch(branch) => {
                branch.children[branch.child_of(start)..].iter().all(|child| child.node.leaves_from(start, visit))
            }
        }
    }

    /// Visits the leaves backwards, from the one whose range holds `end`, or from the last.
    pub(super) fn leaves_back(&self, end: Option<&[u8]>, visit: &mut dyn FnMut(&Leaf) -> bool) -> bool {
        match &self.content {
            Content::Leaf(leaf) => visit(leaf),
            Content::Branch(branch) => {
                let count = end.map_or(branch.children.len(), |end| branch.child_of(end) + 1);
                branch.children[..count].iter().rev().all(|child| child.node.leaves_back(end, visit))
            }
        }
    }
}
