//! Checks the structure of a client's bytes before yrs decodes them.
//!
//! yrs trusts counts, lengths and nesting, so ten bytes of garbage can exhaust the plugin's memory. That would be a
//! failure of the plugin, and repeated failures lead to quarantine. A refusal affects only the sender.

use std::collections::BTreeSet;
use yrs::block::{self, HAS_ORIGIN, HAS_PARENT_SUB, HAS_RIGHT_ORIGIN};
use yrs::encoding::write::Write;
use yrs::{ClientID, ID, StateVector, types};

/// How deep plain objects and arrays may be nested in one value.
const DEPTH_MAX: usize = 64;
/// yrs subtracts clocks as `i32`.
const CLOCK_MAX: u32 = i32::MAX as u32;
/// The bits of a block's first byte that name its kind.
const KIND: u8 = 0b1_1111;

type Result<T> = std::result::Result<T, &'static str>;

/// A well-formed update, cut into its blocks.
pub struct Blocks<'a> {
    /// The consecutive blocks of each client.
    clients: Vec<Vec<Block<'a>>>,
    deletions: &'a [u8],
}

struct Block<'a> {
    id: ID,
    len: u32,
    parent: Option<ID>,
    body: Body<'a>,
}

#[derive(PartialEq)]
enum Body<'a> {
    Item(&'a [u8]),
    /// Items that were deleted and garbage-collected.
    Collected,
    /// Items that the update does not have.
    Gap,
}

impl<'a> Blocks<'a> {
    pub fn read(update: &'a [u8]) -> Result<Self> {
        let mut reader = Reader(update);
        let mut seen = BTreeSet::new();
        let clients = (0..reader.count()?).map(|_| reader.blocks(&mut seen)).collect::<Result<_>>()?;
        let deletions = reader.0;
        reader.deletions()?;
        reader.end()?;
        Ok(Self { clients, deletions })
    }

    /// Removes and returns the blocks that follow an edit which neither this update nor `known` has.
    pub fn split_off_early(&mut self, known: &StateVector) -> Self {
        let split = |blocks: &mut Vec<Block<'a>>| {
            let mut next = blocks.first().map_or(0, |block| known.get(&block.id.client));
            let mut ready = 0;
            for (index, block) in blocks.iter().enumerate() {
                if block.body != Body::Gap && block.id.clock <= next {
                    next = next.max(block.id.clock + block.len);
                    ready = index + 1;
                }
            }
            blocks.split_off(ready)
        };
        Self { clients: self.clients.iter_mut().map(split).collect(), deletions: &[0] }
    }

    /// Marks the items that name `parent` as garbage-collected.
    pub fn discard_children(&mut self, parent: ID) {
        for block in self.clients.iter_mut().flatten().filter(|block| block.parent == Some(parent)) {
            block.body = Body::Collected;
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let clients = self.clients.iter().filter(|blocks| !blocks.is_empty());
        let mut out = Vec::new();
        out.write_var(clients.clone().count());
        for blocks in clients {
            out.write_var(blocks.len());
            out.write_var(blocks[0].id.client.get());
            out.write_var(blocks[0].id.clock);
            blocks.iter().for_each(|block| block.encode(&mut out));
        }
        out.extend(self.deletions);
        out
    }
}

impl Block<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self.body {
            Body::Item(bytes) => return out.extend(bytes),
            Body::Collected => out.push(block::BLOCK_GC_REF_NUMBER),
            Body::Gap => out.push(block::BLOCK_SKIP_REF_NUMBER),
        }
        out.write_var(self.len);
    }
}

pub fn check_state_vector(vector: &[u8]) -> Result<()> {
    let mut reader = Reader(vector);
    (0..reader.count()?).try_for_each(|_| reader.id().map(drop))?;
    reader.end()
}

fn ensure(condition: bool, otherwise: &'static str) -> Result<()> {
    if condition { Ok(()) } else { Err(otherwise) }
}

fn end_of_range(clock: u32, len: u32) -> Result<u32> {
    ensure(len > 0 && len <= CLOCK_MAX - clock, "a range of clocks is empty or too long")?;
    Ok(clock + len)
}

/// The bytes that are not yet read.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn blocks(&mut self, seen: &mut BTreeSet<ClientID>) -> Result<Vec<Block<'a>>> {
        let count = self.count()?;
        let mut id = self.id()?;
        ensure(count > 0 && seen.insert(id.client), "a client has no edits, or two lists of them")?;
        let mut blocks: Vec<Block> = Vec::new();
        for _ in 0..count {
            let block = self.block(id)?;
            let follows_gap = blocks.last().is_some_and(|last| last.body == Body::Gap);
            ensure(!follows_gap || block.body != Body::Gap, "a gap follows a gap")?;
            id.clock = end_of_range(id.clock, block.len)?;
            blocks.push(block);
        }
        Ok(blocks)
    }

    fn block(&mut self, id: ID) -> Result<Block<'a>> {
        let start = self.0;
        let (len, parent, body) = match self.byte()? {
            block::BLOCK_GC_REF_NUMBER => (self.count()?, None, Body::Collected),
            block::BLOCK_SKIP_REF_NUMBER => (self.count()?, None, Body::Gap),
            info => {
                let parent = self.position(id, info)?;
                let len = self.content(info & KIND)?;
                (len, parent, Body::Item(&start[..start.len() - self.0.len()]))
            }
        };
        Ok(Block { id, len, parent, body })
    }

    /// Reads the neighbors of the item `id`, or else its parent. Returns the parent if that is an item.
    fn position(&mut self, id: ID, info: u8) -> Result<Option<ID>> {
        let neighbors = (info & (HAS_ORIGIN | HAS_RIGHT_ORIGIN)).count_ones();
        if neighbors > 0 {
            (0..neighbors).try_for_each(|_| self.reference(id).map(drop))?;
            return Ok(None);
        }
        let is_in_root = self.count()? == 1;
        let parent = if is_in_root { self.text().map(|_| None)? } else { Some(self.reference(id)?) };
        if info & HAS_PARENT_SUB != 0 {
            self.text()?;
        }
        Ok(parent)
    }

    fn reference(&mut self, from: ID) -> Result<ID> {
        let to = self.id()?;
        ensure(to.client != from.client || to.clock < from.clock, "an item refers to a later one")?;
        Ok(to)
    }

    /// Reads the content of an item, and returns how many clock ticks it takes.
    fn content(&mut self, kind: u8) -> Result<u32> {
        match kind {
            block::BLOCK_ITEM_DELETED_REF_NUMBER => self.count(),
            block::BLOCK_ITEM_STRING_REF_NUMBER => Ok(self.text()?.encode_utf16().count() as u32),
            block::BLOCK_ITEM_BINARY_REF_NUMBER | block::BLOCK_ITEM_EMBED_REF_NUMBER => self.bytes().map(|_| 1),
            block::BLOCK_ITEM_FORMAT_REF_NUMBER => self.text().and_then(|_| self.text()).map(|_| 1),
            block::BLOCK_ITEM_DOC_REF_NUMBER => self.text().and_then(|_| self.value(0)).map(|()| 1),
            block::BLOCK_ITEM_ANY_REF_NUMBER => {
                let count = self.count()?;
                (0..count).try_for_each(|_| self.value(0)).map(|()| count)
            }
            block::BLOCK_ITEM_TYPE_REF_NUMBER => match self.byte()? {
                types::TYPE_REFS_XML_ELEMENT => self.text().map(|_| 1),
                types::TYPE_REFS_ARRAY | types::TYPE_REFS_MAP | types::TYPE_REFS_TEXT => Ok(1),
                types::TYPE_REFS_XML_FRAGMENT | types::TYPE_REFS_XML_TEXT => Ok(1),
                _ => Err("a shared type is not supported"),
            },
            _ => Err("a kind of content is not supported"),
        }
    }

    /// Reads a plain JavaScript value.
    fn value(&mut self, depth: usize) -> Result<()> {
        ensure(depth <= DEPTH_MAX, "a value is nested too deeply")?;
        match self.byte()? {
            // Uint8Array, string
            116 | 119 => self.bytes().map(drop),
            // array
            117 => (0..self.count()?).try_for_each(|_| self.value(depth + 1)),
            // object
            118 => (0..self.count()?).try_for_each(|_| self.text().and_then(|_| self.value(depth + 1))),
            // true, false, null, undefined
            120 | 121 | 126 | 127 => Ok(()),
            // BigInt, float of 64 bits
            122 | 123 => self.take(8).map(drop),
            // float of 32 bits
            124 => self.take(4).map(drop),
            // integer
            125 => self.number().map(drop),
            _ => Err("a value has an unknown type"),
        }
    }

    fn deletions(&mut self) -> Result<()> {
        for _ in 0..self.count()? {
            self.client()?;
            let mut end = 0;
            for _ in 0..self.count()? {
                let clock = self.count()?;
                ensure(clock >= end, "its deletions are not sorted")?;
                end = end_of_range(clock, self.count()?)?;
            }
        }
        Ok(())
    }

    fn id(&mut self) -> Result<ID> {
        Ok(ID::new(self.client()?, self.count()?))
    }

    fn client(&mut self) -> Result<ClientID> {
        let client = self.number()?;
        ensure(client < 1 << f64::MANTISSA_DIGITS, "a client id is too large for JavaScript")?;
        Ok(ClientID::new(client))
    }

    fn text(&mut self) -> Result<&'a str> {
        std::str::from_utf8(self.bytes()?).map_err(|_| "a text is not UTF-8")
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let len = self.count()?;
        self.take(len as usize)
    }

    /// Reads a count, a length or a clock.
    fn count(&mut self) -> Result<u32> {
        u32::try_from(self.number()?).ok().filter(|count| *count <= CLOCK_MAX).ok_or("a count is too large")
    }

    fn number(&mut self) -> Result<u64> {
        let mut number = 0;
        for shift in (0..56).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err("a number is too large")
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or("it ends too early")?;
        self.0 = rest;
        Ok(taken)
    }

    fn end(&self) -> Result<()> {
        ensure(self.0.is_empty(), "bytes follow its end")
    }
}
