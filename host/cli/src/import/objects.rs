//! Reads the entries of a JSON file, in any of the JSON formats.

use super::options::{Format, Options};
use super::text::{Raw, Text};
use super::{EntryContent, InputEntry, consul, dynamodb, etcd, fields, json};
use crate::format::json_lines::Splitter;

pub(super) const INCOMPLETE: &str =
    "the file says that its source has more keys. Export and import the further pages too";

/// The objects of a file.
pub(super) struct Objects {
    pub(super) splitter: Splitter<Raw>,
    format: Format,
    options: Options,
    /// The line of the latest envelope, if that announces a further page.
    open_page: Option<u64>,
}

impl Objects {
    pub(super) fn new(input: Text, format: Format, options: &Options) -> anyhow::Result<Self> {
        let (lists, options): (&[&str], _) = match format {
            Format::Etcd => (&[etcd::LIST], options.clone()),
            Format::Dynamodb => (&[dynamodb::LIST], dynamodb::plain_options(options)?),
            _ => (&[], options.clone()),
        };
        Ok(Self { splitter: Splitter::new(input, lists), format, options, open_page: None })
    }

    /// Describes the detected format and the fields that are stored.
    pub(super) fn describe(&self, is_array: bool) -> String {
        let options = &self.options;
        let kind = match self.format {
            Format::Json if is_array => "a JSON array",
            Format::Json => "JSON lines",
            other => other.name(),
        };
        let value = match (self.format, &options.key, &options.value) {
            (Format::Consul, ..) => return format!("{kind}; values are decoded from base64"),
            (Format::Etcd, ..) => return format!("{kind}; keys and values are decoded from base64"),
            (Format::Dynamodb, None, _) => return kind.to_owned(),
            (Format::Dynamodb, _, None) => "the item as plain JSON".to_owned(),
            _ if options.whole => "the whole object".to_owned(),
            (_, Some(_), None) => "\"value\", or else the whole object".to_owned(),
            _ => format!("{:?}", options.value_name()),
        };
        let sort = options.sort_name().map(|name| format!(", sort key: {name:?}")).unwrap_or_default();
        format!("{kind}; key: {:?}{sort}, value: {value}", options.key_name())
    }

    fn entry(&mut self) -> anyhow::Result<Option<InputEntry>> {
        if let Some((line, text)) = self.splitter.next_object()? {
            return Ok(Some(InputEntry { line, content: self.content(line, &text), text }));
        }
        let content = Ok(EntryContent { warnings: vec![INCOMPLETE], ..EntryContent::default() });
        Ok(self.open_page.take().map(|line| InputEntry { line, text: Vec::new(), content }))
    }

    fn content(&mut self, line: u64, text: &[u8]) -> Result<EntryContent, String> {
        if self.format == Format::Json {
            return json::read(text, &self.options);
        }
        let members = fields::members(text)?;
        let has_next_page = match self.format {
            Format::Etcd if etcd::is_envelope(&members) => etcd::has_next_page(&members),
            Format::Etcd => return etcd::read(&members),
            Format::Dynamodb if dynamodb::is_envelope(&members) => dynamodb::has_next_page(&members),
            Format::Dynamodb => return dynamodb::read(&members, &self.options),
            _ => return consul::read(&members),
        };
        self.open_page = has_next_page.then_some(line);
        Ok(EntryContent::default())
    }
}

impl Iterator for Objects {
    type Item = anyhow::Result<InputEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.entry().transpose()
    }
}
