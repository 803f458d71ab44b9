//! Detects the format of a file from its start.

use super::fields::{self, RawFields};
use super::options::{Format, Options};
use super::text::{self, BUFFER_BYTES, Text};
use super::{EntryContent, consul, dynamodb, etcd};
use crate::format::json_lines::Splitter;
use anyhow::{Context as _, bail};
use std::io::{self, BufReader, Cursor, Read};

/// The most bytes that the detection reads. An entry of Consul, etcd or DynamoDB is far smaller.
const SAMPLE_BYTES_MAX: u64 = 16 << 20;
const SAMPLE_OBJECTS_MAX: usize = 100;

pub(super) struct DetectedFormat {
    pub(super) format: Format,
    /// Whether the file starts with a JSON array.
    pub(super) is_array: bool,
    /// The whole file, from its start.
    pub(super) input: Text,
}

pub(super) fn detect(mut input: Text, options: &Options) -> anyhow::Result<DetectedFormat> {
    if let Some(format) = options.format.filter(|format| format.is_table()) {
        return Ok(DetectedFormat { format, is_array: false, input });
    }
    let mut recorder = ReplayReader { input: input.by_ref().take(SAMPLE_BYTES_MAX), bytes: Vec::new() };
    let mut sample = FileStart::default();
    // Only a failed read ends the import here. The format's reader reports wrong syntax when it reaches that line.
    if let Err(error) = sample.read(&mut recorder, options)
        && error.is::<io::Error>()
    {
        return Err(error).context("can't read the file");
    }
    let format = options.format.map_or_else(|| sample.format(options), Ok)?;
    let start = Cursor::new(recorder.bytes);
    Ok(DetectedFormat { format, is_array: sample.is_array(), input: text::buffered(Box::new(start.chain(input))) })
}

/// Keeps what is read, because a pipe can't be read twice.
struct ReplayReader<R> {
    input: R,
    bytes: Vec<u8>,
}

impl<R: Read> Read for ReplayReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

/// The start of a file.
#[derive(Default)]
struct FileStart {
    /// The first byte that is neither white space nor in a comment.
    first: Option<u8>,
    objects: Vec<Vec<u8>>,
    is_in_envelope: bool,
}

impl FileStart {
    /// Reads no more objects than the detection needs, because the next one of a pipe may come much later.
    fn read(&mut self, input: impl Read, options: &Options) -> anyhow::Result<()> {
        let mut splitter = Splitter::new(BufReader::with_capacity(BUFFER_BYTES, input), &[etcd::LIST, dynamodb::LIST]);
        self.first = splitter.skip_to_content()?;
        let mut needs_more = self.starts_like_json() && options.format.is_none();
        while needs_more && self.objects.len() < SAMPLE_OBJECTS_MAX {
            let Some((_, text)) = splitter.next_object()? else { break };
            needs_more = match fields::members(&text) {
                Ok(members) => self.is_array() && consul::is_entry(&members),
                Err(_) => options.table_option().is_none(),
            };
            self.is_in_envelope = splitter.is_in_envelope();
            self.objects.push(text);
        }
        Ok(())
    }

    const fn starts_like_json(&self) -> bool {
        matches!(self.first, Some(b'[' | b'{'))
    }

    fn is_array(&self) -> bool {
        self.first == Some(b'[')
    }

    fn format(&self, options: &Options) -> anyhow::Result<Format> {
        let objects: Vec<_> = self.objects.iter().filter_map(|text| fields::members(text).ok()).collect();
        let Some(first) = objects.first() else {
            let is_json = self.starts_like_json() && options.table_option().is_none();
            return Ok(if is_json { Format::Json } else { Format::Csv });
        };
        // Options that fit the objects as they are written show that the user wants no conversion.
        let decodes = !self.is_in_envelope && !options.base64.is_empty();
        let key = fields::find(first, options.key_name());
        let names_plain_key = !self.is_in_envelope && key.is_some_and(|key| !key.starts_with('{'));
        // Any object may have a list `Items`, so one in an envelope must be valid throughout.
        let is_of_dynamodb =
            if self.is_in_envelope { dynamodb::is_valid_item(first) } else { dynamodb::is_entry(first) };
        if etcd::is_envelope(first) || etcd::is_entry(first) && self.is_in_envelope {
            Ok(Format::Etcd)
        } else if etcd::is_entry(first) && !decodes && !options.whole {
            etcd_or_json(first)
        } else if dynamodb::is_envelope(first) || is_of_dynamodb && !names_plain_key {
            Ok(Format::Dynamodb)
        } else if consul::is_entry(first) && !self.is_in_envelope && !decodes && !options.whole {
            self.consul_or_json(&objects)
        } else {
            Ok(Format::Json)
        }
    }

    /// Other programs write `key`, `flags` and `value` too, and a word such as `test` is valid base64.
    fn consul_or_json(&self, objects: &[RawFields<'_>]) -> anyhow::Result<Format> {
        let entries = objects.iter().filter(|members| consul::is_entry(members));
        let decoded: Vec<EntryContent> = entries.filter_map(|members| consul::read(members).ok()).collect();
        match decoded.len() {
            0 => Ok(Format::Json),
            fitting if fitting == objects.len() && self.is_array() && decoded.iter().all(is_text) => Ok(Format::Consul),
            _ => bail!(
                "the file may be an export of Consul. Use --format consul to decode its values from base64, or \
                 --format json to store them as they are"
            ),
        }
    }
}

/// A program that has taken the entries out of etcd's response may have decoded them too.
fn etcd_or_json(entry: &RawFields<'_>) -> anyhow::Result<Format> {
    match etcd::read(entry) {
        Err(_) => Ok(Format::Json),
        Ok(content) if is_text(&content) => Ok(Format::Etcd),
        Ok(_) => bail!(
            "the file may have entries of etcd. Use --format etcd to decode keys and values from base64, or --format \
             json to store them as they are"
        ),
    }
}

/// Whether the keys and values are text. A word that is base64 by chance rarely decodes to that.
fn is_text(content: &EntryContent) -> bool {
    let is_binary = |character: char| character.is_control() && !character.is_whitespace();
    let keys = content.items.iter().flat_map(|item| &item.key).map(|key| &key.partition_key);
    let values = content.items.iter().flat_map(|item| &item.value);
    keys.chain(values).all(|bytes| str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_binary)))
}
