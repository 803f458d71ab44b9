//! The file `mks-backup.json`, which says whose repository this is, and which key encrypts it.

use super::layout::{HEADER, parse_id};
use crate::error::{Error, ErrorKind, Result};
use bytes::Bytes;
use serde::Deserialize;

/// The version of the header. Manifests and parts have their own.
const FORMAT: u8 = 1;
pub(crate) const HEADER_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) cluster: u128,
    /// `None` in a repository without encryption.
    pub(crate) key_id: Option<String>,
}

#[derive(Deserialize)]
struct Fields {
    format: u64,
    #[serde(default)]
    cluster: serde_json::Value,
    #[serde(default)]
    key_id: serde_json::Value,
}

impl Header {
    pub(crate) fn encode(&self) -> Bytes {
        self.text(FORMAT.into()).into()
    }

    /// The text of a header that claims `format`. Its checksum is always that of the current format.
    fn text(&self, format: u64) -> String {
        let key_id = self.key_id.as_ref().map_or_else(|| "null".to_owned(), |id| format!("\"{id}\""));
        let fields = |format| format!("\"format\":{format},\"cluster\":\"{:032x}\",\"key_id\":{key_id}", self.cluster);
        let checksum = blake3::hash(fields(u64::from(FORMAT)).as_bytes()).to_hex();
        format!("{{{},\"checksum\":\"{}\"}}\n", fields(format), &checksum[..16])
    }

    /// Accepts only the exact text that [`Self::encode`] writes, so that every changed byte is detected.
    pub(crate) fn decode(file: &[u8]) -> Result<Self> {
        let damaged = || Error::damaged(HEADER, "its content is not what was written");
        let fields: Fields = serde_json::from_slice(file).map_err(|_| damaged())?;
        let key_id = fields.key_id.as_str().filter(|id| id.len() == 16 && id.bytes().all(|b| b.is_ascii_hexdigit()));
        let cluster = fields.cluster.as_str().and_then(parse_id);
        let header = cluster.map(|cluster| Self { cluster, key_id: key_id.map(str::to_owned) });
        match header.filter(|header| header.text(fields.format).as_bytes() == file) {
            Some(header) if fields.format == u64::from(FORMAT) => Ok(header),
            // With a header, the checksum is that of the current format, so only the number is damaged.
            None if fields.format > u64::from(FORMAT) => Err(Error::future_format(HEADER, fields.format)),
            _ => Err(damaged()),
        }
    }

    /// Checks that the repository is encrypted with the key `given`, or that both have none.
    pub(crate) fn check_key(&self, given: Option<&str>) -> Result<()> {
        let (kind, problem, remedy) = match (self.key_id.as_deref(), given) {
            (Some(own), Some(given)) if own != given => (
                ErrorKind::WrongKey,
                format!("wrong backup key: this repository is encrypted with key {own}, not with {given}"),
                "Use the key file with which it was created",
            ),
            (Some(own), None) => (
                ErrorKind::MissingKey,
                format!("no backup key: this repository is encrypted with key {own}"),
                "Name the key file with which it was created",
            ),
            (None, Some(_)) => (
                ErrorKind::WrongKey,
                "a backup key was given, but this repository is not encrypted".to_owned(),
                "If you created it as `plain`, leave the key out. Otherwise do not trust it",
            ),
            _ => return Ok(()),
        };
        Err(Error::new(kind, problem, format!("Nothing was changed. {remedy}")))
    }

    pub(crate) fn check_cluster(&self, cluster: u128) -> Result<()> {
        if self.cluster == cluster {
            return Ok(());
        }
        let problem = format!("this repository belongs to cluster {:032x}, not to {cluster:032x}", self.cluster);
        Err(Error::new(ErrorKind::Foreign, problem, "Nothing was changed. Choose another folder or prefix"))
    }
}
