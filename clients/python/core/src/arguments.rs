//! Converts the arguments that the package passes. Their forms are in `_arguments.py`.

use bytes::Bytes;
use mks_client::v1::{Condition, Durability, Filter, Key, Show, WriteOptions};
use mks_client::{DataShape, if_absent, if_present, if_revision};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyMemoryView, PyString, PyTuple};
use std::time::Duration;

/// Bytes, or text as UTF-8. `name` is for the error.
pub(crate) fn data(given: &Bound<'_, PyAny>, name: &str) -> PyResult<Bytes> {
    if let Ok(text) = given.cast::<PyString>() {
        Ok(Bytes::copy_from_slice(text.to_str()?.as_bytes()))
    } else if let Ok(bytes) = given.cast::<PyBytes>() {
        Ok(Bytes::copy_from_slice(bytes.as_bytes()))
    } else if given.is_instance_of::<PyByteArray>() || given.is_instance_of::<PyMemoryView>() {
        Ok(PyByteArray::from(given)?.to_vec().into())
    } else {
        Err(PyTypeError::new_err(format!("{name} must be str or bytes, not {}", given.get_type().name()?)))
    }
}

pub(crate) fn optional_data(given: Option<&Bound<'_, PyAny>>, name: &str) -> PyResult<Option<Bytes>> {
    given.map(|given| data(given, name)).transpose()
}

/// A partition key, or a tuple of that and a sort key.
pub(crate) fn key(keyspace: &str, given: &Bound<'_, PyAny>) -> PyResult<Key> {
    let (partition_key, sort_key) = match given.cast::<PyTuple>() {
        Ok(pair) if pair.len() == 2 => (data(&pair.get_item(0)?, "a key")?, data(&pair.get_item(1)?, "a sort key")?),
        _ => (data(given, "a key")?, Bytes::new()),
    };
    Ok(Key { keyspace: keyspace.to_owned(), partition_key, sort_key })
}

/// A negative time counts as zero, and infinity as longer than any program runs.
pub(crate) fn seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.min(1e9)).unwrap_or_default()
}

pub(crate) fn durability(name: Option<&str>) -> Durability {
    match name {
        None => Durability::Unspecified,
        Some("os") => Durability::Os,
        Some(_) => Durability::Sync,
    }
}

pub(crate) fn shape(name: Option<&str>) -> PyResult<Option<DataShape>> {
    let shape = |name| match name {
        "counter" => Ok(DataShape::Counter),
        "set" => Ok(DataShape::Set),
        "map" => Ok(DataShape::Map),
        "document" => Ok(DataShape::Document),
        "maximum" => Ok(DataShape::Maximum),
        "hyperloglog" => Ok(DataShape::HyperLogLog),
        "stock" => Ok(DataShape::Stock),
        _ => Err(PyValueError::new_err(format!("{name:?} is no data type"))),
    };
    name.map(shape).transpose()
}

fn condition(given: &Bound<'_, PyAny>) -> PyResult<Option<Condition>> {
    Ok(match given.cast::<PyString>() {
        Ok(word) if word == "absent" => Some(if_absent()),
        Ok(_) => Some(if_present()),
        Err(_) => given.extract::<Option<u64>>()?.map(if_revision),
    })
}

fn bytes_or_empty(given: &Bound<'_, PyAny>) -> PyResult<Bytes> {
    Ok(given.extract::<Option<&[u8]>>()?.map(Bytes::copy_from_slice).unwrap_or_default())
}

/// The options of one write.
#[derive(Debug, FromPyObject)]
pub(crate) struct Write {
    #[pyo3(item(0))]
    pub(crate) ttl_ms: Option<u64>,
    #[pyo3(item(1))]
    pub(crate) expires_ms: Option<u64>,
    #[pyo3(item(2))]
    pub(crate) keeps_ttl: bool,
    #[pyo3(item(3), from_py_with = bytes_or_empty)]
    pub(crate) context: Bytes,
    #[pyo3(item(4), from_py_with = condition)]
    pub(crate) condition: Option<Condition>,
    #[pyo3(item(5), from_py_with = bytes_or_empty)]
    pub(crate) request_id: Bytes,
}

impl Write {
    pub(crate) fn options(&self, of_client: &WriteOptions) -> WriteOptions {
        WriteOptions {
            ttl_ms: self.ttl_ms,
            expires_ms: self.expires_ms,
            context: self.context.clone(),
            request_id: self.request_id.clone(),
            // The client can't know whether the caller has sent this id before.
            may_be_first: !self.request_id.is_empty(),
            ..of_client.clone()
        }
    }
}

/// Which sort keys a range has.
#[derive(Debug, FromPyObject)]
pub(crate) struct Bounds<'py> {
    prefix: Option<Bound<'py, PyAny>>,
    start: Option<Bound<'py, PyAny>>,
    end: Option<Bound<'py, PyAny>>,
}

impl Bounds<'_> {
    /// The prefix, the start and the end.
    pub(crate) fn to_bytes(&self) -> PyResult<[Option<Bytes>; 3]> {
        Ok([
            optional_data(self.prefix.as_ref(), "prefix")?,
            optional_data(self.start.as_ref(), "start")?,
            optional_data(self.end.as_ref(), "end")?,
        ])
    }
}

/// What ranges, scans and watches have in common.
#[derive(Debug, FromPyObject)]
pub(crate) struct Selection {
    values: bool,
    /// The name of a plugin, and its argument.
    filter: Option<(String, Vec<u8>)>,
    #[pyo3(from_py_with = bytes_or_empty)]
    pub(crate) token: Bytes,
    pub(crate) limit: Option<u64>,
    pub(crate) segment: u32,
    pub(crate) segments: u32,
}

impl Selection {
    pub(crate) fn show(&self) -> i32 {
        if self.values { Show::Values } else { Show::Keys }.into()
    }

    pub(crate) fn filter(&self) -> Option<Filter> {
        self.filter.clone().map(|(plugin, argument)| Filter { plugin, argument: argument.into() })
    }
}
