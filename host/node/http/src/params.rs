//! Parses paths, query strings and forms. Each value is percent-decoded once, and stays bytes unless it must be text.

use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_format::filter::FilterOptions;
use mks_logic::coordinator::retry::made_ms;
use mks_proto::context_text;
use mks_proto::v1::{
    DeleteRangeRequest, Durability, Filter, Key, RangeRequest, ReadOptions, ScanRequest, Scope, Show, WatchRequest,
    WriteOptions,
};
use percent_encoding::percent_decode;
use std::str::FromStr;

/// The parameter with which libraries such as jQuery make each URL unique, to bypass caches.
const CACHE_BUSTER: &str = "_";
/// The parameters that describe the filter of a range, a scan or a watch.
const FILTER: [&str; 4] = ["where", "fields", "filter", "argument"];
/// The parameters that a request may have several times.
const REPEATABLE: [&str; 2] = ["where", "fields"];

/// The parameters of a query string or form. A name without `=` has no value.
#[derive(Debug, Default)]
pub struct Params(Vec<(String, Option<Bytes>)>);

impl Params {
    /// Parses `name=value&...`.
    ///
    /// # Errors
    /// If a name is repeated or is not in `known`. A mistyped `w` must not silently select the default.
    pub fn parse(text: &[u8], known: &[&str]) -> Result<Self, Fault> {
        let mut params: Vec<(String, Option<Bytes>)> = Vec::new();
        for pair in text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
            let end = pair.iter().position(|byte| *byte == b'=').unwrap_or(pair.len());
            let name = String::from_utf8_lossy(&decode_form(&pair[..end])).into_owned();
            if name == CACHE_BUSTER {
                continue;
            }
            if known.is_empty() {
                return Err(Fault::invalid(format!("this path takes no parameters; leave {name:?} out")));
            }
            if !known.contains(&name.as_str()) {
                let known = known.join(", ");
                return Err(Fault::invalid(format!("unknown parameter {name:?}; use {known}")));
            }
            if !REPEATABLE.contains(&name.as_str()) && params.iter().any(|(other, _)| *other == name) {
                return Err(Fault::invalid(format!("the parameter {name:?} is set twice")));
            }
            params.push((name, pair.get(end + 1..).map(decode_form)));
        }
        Ok(Self(params))
    }

    /// Takes the parameter `name` out of the parsed query string or form, and returns its value.
    #[must_use]
    pub fn take(&mut self, name: &str) -> Option<Bytes> {
        let position = self.0.iter().position(|(other, _)| other == name)?;
        Some(self.0.remove(position).1.unwrap_or_default())
    }

    /// Whether the parameter is there, and has `=`.
    pub(super) fn has_value(&self, name: &str) -> bool {
        self.0.iter().any(|(other, value)| other == name && value.is_some())
    }

    pub(super) fn number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, Fault> {
        let Some(bytes) = self.take(name) else { return Ok(None) };
        let number = std::str::from_utf8(&bytes).ok().and_then(|text| text.parse().ok());
        let number = number.ok_or_else(|| {
            let text = String::from_utf8_lossy(&bytes);
            Fault::invalid(format!("{name} is {text:?}, which is not a whole number or is out of range"))
        })?;
        Ok(Some(number))
    }

    /// A bare name means true. An empty value, as from `sloppy=$UNSET`, is an error.
    pub(super) fn flag(&mut self, name: &str) -> Result<bool, Fault> {
        let is_bare = !self.has_value(name);
        match self.take(name).as_deref() {
            None | Some(b"false") => Ok(false),
            Some(b"true") => Ok(true),
            Some(_) if is_bare => Ok(true),
            Some(other) => {
                let other = String::from_utf8_lossy(other);
                Err(Fault::invalid(format!("{name} is {other:?}; it must be true or false")))
            }
        }
    }

    fn durability(&mut self) -> Result<Durability, Fault> {
        match self.take("durability").as_deref() {
            None => Ok(Durability::Unspecified),
            Some(b"os") => Ok(Durability::Os),
            Some(b"sync") => Ok(Durability::Sync),
            Some(other) => {
                let other = String::from_utf8_lossy(other);
                Err(Fault::invalid(format!("durability is {other:?}; it must be os or sync")))
            }
        }
    }

    fn region(&mut self) -> Result<String, Fault> {
        match self.take("region") {
            Some(name) if name.is_empty() => Err(Fault::invalid("region is empty; name one, or leave it out")),
            name => Ok(String::from_utf8_lossy(&name.unwrap_or_default()).into_owned()),
        }
    }

    fn request_id(&mut self) -> Result<Bytes, Fault> {
        let Some(hex) = self.take("request_id") else { return Ok(Bytes::new()) };
        // Accept the usual text of a UUID, which has four hyphens.
        let is_uuid = hex.len() == 36 && [8, 13, 18, 23].iter().all(|at| hex[*at] == b'-');
        let hex: Vec<u8> = hex.iter().copied().filter(|byte| !is_uuid || *byte != b'-').collect();
        let is_id = hex.len() == 32 && hex.iter().all(u8::is_ascii_hexdigit);
        let id = match std::str::from_utf8(&hex) {
            Ok(hex) if is_id => u128::from_str_radix(hex, 16).ok(),
            _ => None,
        };
        let id = id.ok_or_else(|| Fault::invalid("request_id must be a UUID, or 32 hexadecimal digits"))?;
        Ok(Bytes::copy_from_slice(&id.to_be_bytes()))
    }

    /// Parses the options of a write. `context` is the token from the request's header.
    ///
    /// # Errors
    /// If a parameter is malformed.
    pub fn write_options(&mut self, context: Bytes) -> Result<WriteOptions, Fault> {
        let request_id = self.request_id()?;
        // A proxy or a job queue repeats a request unchanged. So a UUIDv7 counts as a retry, unless the caller knows.
        let is_timed = request_id[..].try_into().is_ok_and(|id| made_ms(u128::from_be_bytes(id)).is_some());
        let may_be_first = !request_id.is_empty() && !self.has_value("retried");
        Ok(WriteOptions {
            w: self.number("w")?,
            durability: self.durability()?.into(),
            deadline_ms: self.number("deadline_ms")?,
            ttl_ms: self.number("ttl_ms")?,
            expires_ms: self.number("expires_ms")?,
            request_id,
            context,
            sloppy: self.flag("sloppy")?,
            retried: self.flag("retried")? || may_be_first && is_timed,
            session: Bytes::new(),
            region: self.region()?,
            node_confirms: self.number("node_confirms")?.unwrap_or_default(),
            required_level: 0,
            may_be_first,
            last_seen: None,
        })
    }

    /// Parses a request for a page of the sort keys of `partition_key`.
    ///
    /// # Errors
    /// If a parameter is unknown or malformed.
    pub fn range(query: &[u8], keyspace: String, partition_key: Bytes) -> Result<RangeRequest, Fault> {
        const KNOWN: [&str; 11] = [
            "prefix",
            "start",
            "end",
            "reverse",
            "limit",
            "show",
            "next",
            "r",
            "node_confirms",
            "region",
            "deadline_ms",
        ];
        let mut params = Self::parse(query, &[&KNOWN[..], &FILTER].concat())?;
        Ok(RangeRequest {
            key: Some(Key { keyspace, partition_key, sort_key: Bytes::new() }),
            prefix: params.take("prefix").unwrap_or_default(),
            start: params.take("start"),
            end: params.take("end"),
            reverse: params.flag("reverse")?,
            limit: params.number("limit")?,
            show: params.show()?.into(),
            next: params.token("next")?,
            filter: params.filter()?,
            options: Some(params.read_options()?),
        })
    }

    /// Builds a range delete from the parameters that select its keys. The caller must add the write options.
    pub(super) fn delete_range(&mut self, keyspace: String, partition_key: Bytes) -> Result<DeleteRangeRequest, Fault> {
        // Other flags may be bare, but this one deletes all keys.
        if self.0.iter().any(|(name, value)| name == "all" && value.as_ref().is_none_or(Bytes::is_empty)) {
            return Err(Fault::invalid("all has no value. Nothing was deleted; write all=true"));
        }
        Ok(DeleteRangeRequest {
            key: Some(Key { keyspace, partition_key, sort_key: Bytes::new() }),
            all: self.flag("all")?,
            prefix: self.take("prefix"),
            start: self.take("start"),
            end: self.take("end"),
            limit: self.number("limit")?,
            next: self.token("next")?,
            r: self.number("r")?,
            options: None,
        })
    }

    /// Parses a request to scan a keyspace.
    ///
    /// # Errors
    /// If a parameter is unknown or malformed.
    pub fn scan(query: &[u8], keyspace: String) -> Result<ScanRequest, Fault> {
        const KNOWN: [&str; 11] = [
            "prefix",
            "show",
            "segment",
            "segments",
            "next",
            "limit",
            "bytes_per_second",
            "r",
            "node_confirms",
            "region",
            "deadline_ms",
        ];
        let mut params = Self::parse(query, &[&KNOWN[..], &FILTER].concat())?;
        Ok(ScanRequest {
            keyspace,
            prefix: params.take("prefix").unwrap_or_default(),
            show: params.show()?.into(),
            segment: params.number("segment")?.unwrap_or_default(),
            segments: params.number("segments")?.unwrap_or_default(),
            next: params.token("next")?,
            limit: params.number("limit")?,
            bytes_per_second: params.number("bytes_per_second")?,
            filter: params.filter()?,
            options: Some(params.read_options()?),
        })
    }

    /// Parses a request to watch a keyspace. `key` narrows the watch to one partition key, and `sort` or `prefix` to
    /// some of its sort keys.
    ///
    /// # Errors
    /// If a parameter is unknown or malformed.
    pub fn watch(query: &[u8], keyspace: String) -> Result<WatchRequest, Fault> {
        const KNOWN: [&str; 8] = ["key", "sort", "prefix", "existing", "show", "segment", "segments", "token"];
        let mut params = Self::parse(query, &[&KNOWN[..], &FILTER].concat())?;
        let partition_key = params.take("key");
        let (scope, sort_key) = match (&partition_key, params.take("sort"), params.take("prefix")) {
            (None, None, None) => (Scope::Keyspace, Bytes::new()),
            (None, ..) => return Err(Fault::invalid("sort and prefix choose sort keys of one partition key; add key")),
            (Some(_), None, None) => (Scope::PartitionKey, Bytes::new()),
            (Some(_), Some(sort), None) => (Scope::Key, sort),
            (Some(_), None, Some(prefix)) => (Scope::Prefix, prefix),
            (Some(_), Some(_), Some(_)) => return Err(Fault::invalid("sort and prefix are both set; leave one out")),
        };
        Ok(WatchRequest {
            key: Some(Key { keyspace, partition_key: partition_key.unwrap_or_default(), sort_key }),
            scope: scope.into(),
            token: params.token("token")?,
            show: params.show()?.into(),
            segment: params.number("segment")?.unwrap_or_default(),
            segments: params.number("segments")?.unwrap_or_default(),
            existing: params.flag("existing")?,
            required_level: 0,
            filter: params.filter()?,
        })
    }

    fn filter(&mut self) -> Result<Option<Filter>, Fault> {
        let mut texts = |name: &str| -> Result<Vec<String>, Fault> {
            let text = |bytes: Bytes| {
                String::from_utf8(bytes.into()).map_err(|_| Fault::invalid(format!("{name} is not UTF-8")))
            };
            std::iter::from_fn(|| self.take(name)).map(text).collect()
        };
        let (conditions, fields) = (texts("where")?, texts("fields")?);
        // No plugin has a space in its name. It was the `+` of a version, which a query string decodes as a space.
        let plugin = texts("filter")?.pop().map(|name| name.replace(' ', "+"));
        FilterOptions { conditions, fields, plugin, argument: self.take("argument") }.filter().map_err(Fault::invalid)
    }

    fn show(&mut self) -> Result<Show, Fault> {
        match self.take("show").as_deref() {
            None | Some(b"values") => Ok(Show::Values),
            Some(b"keys") => Ok(Show::Keys),
            Some(b"count") => Ok(Show::Count),
            Some(b"states") => Ok(Show::States),
            Some(b"partition-keys") => Ok(Show::PartitionKeys),
            Some(other) => {
                let other = String::from_utf8_lossy(other);
                Err(Fault::invalid(format!(
                    "show is {other:?}; it must be values, keys, count, states or partition-keys"
                )))
            }
        }
    }

    pub(super) fn token(&mut self, name: &str) -> Result<Bytes, Fault> {
        self.take(name).map_or(Ok(Bytes::new()), |text| token_of(name, &text))
    }

    /// Parses the options of a read.
    ///
    /// # Errors
    /// If a parameter is malformed.
    pub fn read_options(&mut self) -> Result<ReadOptions, Fault> {
        Ok(ReadOptions {
            r: self.number("r")?,
            session: Bytes::new(),
            region: self.region()?,
            deadline_ms: self.number("deadline_ms")?,
            node_confirms: self.number("node_confirms")?.unwrap_or_default(),
            required_level: 0,
        })
    }
}

/// Decodes a token from its base64url text. `name` is the query parameter or header that carried the token, for the
/// error message.
pub(super) fn token_of(name: &str, text: &[u8]) -> Result<Bytes, Fault> {
    let bad = |_| {
        Fault::new(
            Reason::BadToken,
            format!("{name} is not a valid token; send it exactly as the response returned it"),
        )
    };
    context_text::from_text(text).map_err(bad)
}

/// Extracts the keyspace name from a path `/v1/keyspaces/{keyspace}/{what}`, where `what` is a word like `scan`.
///
/// # Errors
/// If the path has another form, or the keyspace name is empty or not UTF-8.
pub fn keyspace_of(path: &str, what: &str) -> Result<String, Fault> {
    keyspace_and_key(&format!("{path}/"), what).map(|(keyspace, _)| keyspace)
}

/// The keyspace and partition key of a path `/v1/keyspaces/{keyspace}/{what}/{key}`. The key may be any bytes,
/// percent-encoded.
///
/// # Errors
/// If the path has another form, or the keyspace name is empty or not UTF-8.
pub fn keyspace_and_key(path: &str, what: &str) -> Result<(String, Bytes), Fault> {
    let parts = path.strip_prefix("/v1/keyspaces/").and_then(|rest| rest.split_once(&format!("/{what}/")));
    let wrong = || Fault::invalid(format!("the path is not /v1/keyspaces/KEYSPACE/{what}/KEY"));
    let (keyspace, key) = parts.ok_or_else(wrong)?;
    if keyspace.is_empty() {
        return Err(Fault::invalid("the keyspace in the path is empty. Nothing was done; name one, such as default"));
    }
    let keyspace = percent_decode(keyspace.as_bytes())
        .decode_utf8()
        .map_err(|_| Fault::invalid("the name of the keyspace is not UTF-8"))?;
    Ok((keyspace.into_owned(), percent_decode(key.as_bytes()).collect::<Vec<u8>>().into()))
}

/// Decodes percent-encoding with `+` for a space, as used in forms and query strings.
fn decode_form(bytes: &[u8]) -> Bytes {
    let spaced: Vec<u8> = bytes.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    percent_decode(&spaced).collect::<Vec<u8>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_decoded_once() {
        let mut params = Params::parse(b"key=a%2525+b%00%ff&value=", &["key", "value"]).unwrap();
        assert_eq!(params.take("key").unwrap(), &b"a%25 b\0\xff"[..]);
        assert_eq!(params.take("value").unwrap(), &b""[..]);
        assert_eq!(params.take("value"), None);
    }

    #[test]
    fn a_key_in_a_path_may_be_any_bytes() {
        let (keyspace, key) = keyspace_and_key("/v1/keyspaces/a%20b/keys/%2Fetc%2f..%00+%FF", "keys").unwrap();
        assert_eq!(keyspace, "a b");
        assert_eq!(key, &b"/etc/..\0+\xff"[..]);
        assert!(keyspace_and_key("/v1/keyspaces/%FF/keys/k", "keys").is_err());
    }

    #[test]
    fn an_unknown_or_repeated_parameter_is_rejected() {
        for text in [&b"key=1&key=2"[..], b"kye=1", b"key=1&%ff=2", b"=1"] {
            assert!(Params::parse(text, &["key"]).is_err(), "{}", String::from_utf8_lossy(text));
        }
    }

    #[test]
    fn a_malformed_write_option_is_rejected() {
        let known = ["w", "durability", "deadline_ms", "ttl_ms", "request_id", "sloppy"];
        for text in
            ["sloppy=yes", "w=-1", "w=two", "w=", "w=4294967296", "durability=disk", "deadline_ms=1.5", "request_id=00"]
        {
            let mut params = Params::parse(text.as_bytes(), &known).unwrap();
            assert!(params.write_options(Bytes::new()).is_err(), "{text}");
        }
        let text = b"w=2&durability=os&request_id=000000000000000000000000000000ff&sloppy=true";
        let options = Params::parse(text, &known).unwrap().write_options(Bytes::new()).unwrap();
        assert_eq!((options.w, options.durability(), options.sloppy), (Some(2), Durability::Os, true));
        assert_eq!(options.request_id, &255u128.to_be_bytes()[..]);
    }
}
