//! Builds the records and the exceptions of the package.

use bytes::Bytes;
use mks_client::Error;
use mks_client::v1::transact_item::Action;
use mks_client::v1::{ApplyResponse, GetResponse, Item, Key, TransactItem, Version, WriteResponse};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyList, PyString, PyTuple, PyType};
use pyo3::{IntoPyObjectExt as _, ffi};

pyo3::create_exception!(mks_client._core, Failure, PyException, "What `_failures.py` makes an error of.");

pub(crate) type Object<'py> = PyResult<Bound<'py, PyAny>>;

/// A frozen dataclass of `_records.py` with its fields.
struct Dataclass<const FIELDS: usize> {
    class: Py<PyType>,
    fields: [Py<PyString>; FIELDS],
}

impl<const FIELDS: usize> Dataclass<FIELDS> {
    fn of(records: &Bound<'_, PyModule>, name: &str, fields: [&str; FIELDS]) -> PyResult<Self> {
        let fields = fields.map(|field| PyString::intern(records.py(), field).unbind());
        Ok(Self { class: records.getattr(name)?.cast_into()?.unbind(), fields })
    }

    /// Does what the class's `__init__` does, in a fifth of its time.
    #[expect(unsafe_code, reason = "PyO3 has no call for `object.__setattr__`")]
    fn create<'py>(&self, py: Python<'py>, values: [Bound<'py, PyAny>; FIELDS]) -> Object<'py> {
        // SAFETY: The thread is attached, and the call returns a new reference. The class is written in Python with the
        // base `object`, so an instance without any field is valid.
        let object =
            unsafe { Bound::from_owned_ptr_or_err(py, ffi::PyType_GenericAlloc(self.class.as_ptr().cast(), 0)) }?;
        for (field, value) in self.fields.iter().zip(values) {
            // SAFETY: The thread is attached, and owns all three objects.
            if unsafe { ffi::PyObject_GenericSetAttr(object.as_ptr(), field.as_ptr(), value.as_ptr()) } != 0 {
                return Err(PyErr::fetch(py));
            }
        }
        Ok(object)
    }
}

struct Classes {
    version: Dataclass<4>,
    record: Dataclass<4>,
    written: Dataclass<7>,
    unix_epoch: Py<PyAny>,
    millisecond: Py<PyAny>,
    latest_ms: u64,
}

fn classes(py: Python<'_>) -> PyResult<&Classes> {
    static CLASSES: PyOnceLock<Classes> = PyOnceLock::new();
    CLASSES.get_or_try_init(py, || {
        let records = py.import("mks_client._records")?;
        let of_written = ["written", "acks", "hints", "revision", "context", "reply", "overruled"];
        Ok(Classes {
            version: Dataclass::of(&records, "Version", ["value", "written", "expires", "revision"])?,
            record: Dataclass::of(&records, "Record", ["key", "sort_key", "versions", "context"])?,
            written: Dataclass::of(&records, "Written", of_written)?,
            unix_epoch: records.getattr("UNIX_EPOCH")?.unbind(),
            millisecond: records.getattr("MILLISECOND")?.unbind(),
            latest_ms: records.getattr("LATEST_MS")?.extract()?,
        })
    })
}

pub(crate) fn bytes<'py>(py: Python<'py>, data: &[u8]) -> Bound<'py, PyAny> {
    PyBytes::new(py, data).into_any()
}

/// A `datetime`, or `None` for zero.
pub(crate) fn expiry(py: Python<'_>, expires_ms: u64) -> Object<'_> {
    if expires_ms == 0 {
        return Ok(py.None().into_bound(py));
    }
    let Classes { unix_epoch, millisecond, latest_ms, .. } = classes(py)?;
    unix_epoch.bind(py).add(millisecond.bind(py).mul(expires_ms.min(*latest_ms))?)
}

fn version<'py>(py: Python<'py>, Version { value, written, expires_ms, revision }: &Version) -> Object<'py> {
    let (written, revision) = (written.into_bound_py_any(py)?, revision.into_bound_py_any(py)?);
    classes(py)?.version.create(py, [bytes(py, value), written, expiry(py, *expires_ms)?, revision])
}

fn record_at<'py>(key: Bound<'py, PyAny>, sort_key: &[u8], found: &GetResponse) -> Object<'py> {
    let py = key.py();
    let versions = match (&found.version, &found.siblings[..]) {
        (Some(only), []) => PyTuple::new(py, [version(py, only)?]),
        (first, rest) => {
            PyTuple::new(py, first.iter().chain(rest).map(|one| version(py, one)).collect::<PyResult<Vec<_>>>()?)
        }
    };
    classes(py)?.record.create(py, [key, bytes(py, sort_key), versions?.into_any(), bytes(py, &found.context)])
}

pub(crate) fn record<'py>(py: Python<'py>, key: &Key, found: &GetResponse) -> Object<'py> {
    record_at(bytes(py, &key.partition_key), &key.sort_key, found)
}

/// A list of records. Neighbours with the same partition key share its `bytes`.
pub(crate) fn records<'py, 'a>(py: Python<'py>, items: impl IntoIterator<Item = &'a Item>) -> Object<'py> {
    let (list, absent) = (PyList::empty(py), GetResponse::default());
    let mut shared = (&[][..], bytes(py, b""));
    for Item { partition_key, sort_key, record, .. } in items {
        if shared.0 != partition_key {
            shared = (partition_key, bytes(py, partition_key));
        }
        list.append(record_at(shared.1.clone(), sort_key, record.as_ref().unwrap_or(&absent))?)?;
    }
    Ok(list.into_any())
}

fn written_with<'py>(py: Python<'py>, response: &WriteResponse, reply: Option<&[u8]>) -> Object<'py> {
    let values = [
        response.written.into_bound_py_any(py)?,
        response.acks.into_bound_py_any(py)?,
        response.hints.into_bound_py_any(py)?,
        response.revision.into_bound_py_any(py)?,
        bytes(py, &response.context),
        reply.into_bound_py_any(py)?,
        false.into_bound_py_any(py)?,
    ];
    classes(py)?.written.create(py, values)
}

pub(crate) fn written<'py>(py: Python<'py>, response: &WriteResponse) -> Object<'py> {
    written_with(py, response, None)
}

/// The `Written`, the answer to the question, and the expiry.
pub(crate) fn applied<'py>(py: Python<'py>, response: &ApplyResponse) -> Object<'py> {
    let ApplyResponse { written, acks, hints, revision, .. } = *response;
    let as_write = WriteResponse { written, acks, hints, revision, ..WriteResponse::default() };
    let written = written_with(py, &as_write, response.reply.as_deref())?;
    (written, bytes(py, &response.answer), expiry(py, response.expires_ms)?).into_bound_py_any(py)
}

/// What an exception tells about its request, beside the client's error.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    is_write: bool,
    key: Key,
    /// For a transaction: the key of each item.
    items: Vec<Key>,
    /// The id that the caller has chosen, or empty.
    id: Bytes,
}

impl Request {
    pub(crate) fn read() -> Self {
        Self::default()
    }

    pub(crate) fn change() -> Self {
        Self { is_write: true, ..Self::default() }
    }

    pub(crate) const fn write(key: Key, id: Bytes) -> Self {
        Self { is_write: true, key, items: Vec::new(), id }
    }

    pub(crate) fn transaction(items: &[TransactItem], id: Bytes) -> Self {
        let is_write = items.iter().any(|item| !matches!(item.action, None | Some(Action::Get(_))));
        let items = items.iter().map(|item| item.key.clone().unwrap_or_default()).collect();
        Self { is_write, key: Key::default(), items, id }
    }

    /// The [`Failure`] for `error`.
    pub(crate) fn exception<'py>(&self, py: Python<'py>, error: &Error) -> Object<'py> {
        let (kind, detail) = match error {
            _ if error.is_unsupported() => ("unsupported", None),
            Error::Lost { .. } | Error::Silent { .. } => ("no answer", None),
            _ => (if error.detail().is_some() { "refused" } else { "unreachable" }, error.detail()),
        };
        let detail = detail.cloned().unwrap_or_default();
        let fields = PyDict::new(py);
        fields.set_item("is_write", self.is_write)?;
        fields.set_item("may_have_happened", self.is_write && error.may_have_happened())?;
        fields.set_item("request_id", &error.request_id().unwrap_or(&self.id)[..])?;
        fields.set_item("quorum", (detail.acks, detail.needed, detail.owners))?;
        fields.set_item("clock_ms", detail.clock_ms)?;
        let key = error.item().and_then(|at| self.items.get(at)).unwrap_or(&self.key);
        let current = GetResponse { version: detail.current, ..GetResponse::default() };
        fields.set_item("current", record(py, key, &current)?)?;
        fields.set_item("item", error.item())?;
        fields.set_item("value_omitted", detail.value_omitted)?;
        py.get_type::<Failure>().call1((kind, detail.reason, error.to_string(), fields))
    }

    pub(crate) fn raise(&self, py: Python<'_>, error: &Error) -> PyErr {
        self.exception(py, error).map_or_else(|failure| failure, PyErr::from_value)
    }
}
