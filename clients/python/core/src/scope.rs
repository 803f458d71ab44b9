//! The operations of a client, with its keyspace and its options.

use crate::arguments::{self, Bounds, Selection, Write, data, durability, optional_data};
use crate::call::Call;
use crate::keyspaces::Definition;
use crate::lease::Lease;
use crate::listing::{self, Listing};
use crate::results::{Request, applied, bytes, expiry, record, written};
use crate::source::{Settings, Source, Step};
use crate::transaction::{self, TransactionSteps};
use crate::update::Update;
use bytes::Bytes;
use mks_client::v1::{
    self, ApplyAndViewRequest, ApplyIfRequest, ApplyKeepingTtlRequest, ApplyRequest, BatchIfItem, BatchItem,
    DeleteIfRequest, DeleteRangeRequest, DeleteRequest, GetManyRequest, GetRequest, Key, PutIfRequest, PutRequest,
    RangeRequest, ReadOptions, ScanRequest, TouchRequest, ViewRequest, WatchRequest, WriteOptions, get_result,
};
use mks_client::{Client, DataShape, Error};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::PyList;
use std::sync::Arc;

type Any<'py> = Bound<'py, PyAny>;

/// The arguments of `options`. Those that are `None` stay as they are.
#[derive(Debug, FromPyObject)]
#[pyo3(from_item_all)]
struct Options {
    r: Option<u32>,
    w: Option<u32>,
    durability: Option<String>,
    sloppy: Option<bool>,
    node_confirms: Option<u32>,
    timeout: Option<f64>,
    idempotent: Option<bool>,
    region: Option<String>,
}

#[pyclass(frozen, module = "mks_client._core")]
#[derive(Clone)]
pub(crate) struct Scope {
    source: Source,
    #[pyo3(get)]
    keyspace: String,
    read: ReadOptions,
    write: WriteOptions,
    is_idempotent: bool,
}

impl Scope {
    fn client(&self, py: Python<'_>) -> PyResult<Arc<Client>> {
        let client = self.source.client(py)?;
        Ok(if self.is_idempotent { Arc::new(client.idempotent()) } else { client })
    }

    fn key(&self, given: &Any<'_>) -> PyResult<Key> {
        arguments::key(&self.keyspace, given)
    }

    fn partition_key(&self, given: &Any<'_>) -> PyResult<Key> {
        Ok(mks_client::key(&self.keyspace, data(given, "a key")?))
    }

    fn get_request(&self, key: &Key) -> GetRequest {
        GetRequest { key: Some(key.clone()), options: Some(self.read.clone()) }
    }

    /// What each write of one key begins with.
    fn begin_write(&self, key: &Any<'_>, write: &Write) -> PyResult<(Option<Key>, Option<WriteOptions>, Request)> {
        let key = self.key(key)?;
        let request = Request::write(key.clone(), write.request_id.clone());
        Ok((Some(key), Some(write.options(&self.write)), request))
    }
}

async fn check(client: &Client, keyspace: &str, shape: Option<DataShape>) -> Result<(), Error> {
    match shape {
        Some(shape) => client.check_data_type(keyspace, shape).await,
        None => Ok(()),
    }
}

#[pymethods]
impl Scope {
    #[new]
    fn new(settings: Settings, keyspace: String, is_idempotent: bool) -> PyResult<Self> {
        let (read, write) = Default::default();
        Ok(Self { source: Source::new(settings)?, keyspace, read, write, is_idempotent })
    }

    fn with_keyspace(&self, keyspace: String) -> Self {
        Self { keyspace, ..self.clone() }
    }

    fn with_options(&self, options: Options) -> Self {
        let mut scope = self.clone();
        let Self { read, write, .. } = &mut scope;
        (read.r, write.w) = (options.r.or(read.r), options.w.or(write.w));
        write.sloppy = options.sloppy.unwrap_or(write.sloppy);
        if options.durability.is_some() {
            write.set_durability(durability(options.durability.as_deref()));
        }
        if let Some(count) = options.node_confirms {
            (read.node_confirms, write.node_confirms) = (count, count);
        }
        if let Some(region) = options.region {
            (read.region, write.region) = (region.clone(), region);
        }
        if let Some(timeout) = options.timeout {
            scope.source = self.source.derive(Step::Timeout(timeout));
        }
        Self { is_idempotent: options.idempotent.unwrap_or(self.is_idempotent), ..scope }
    }

    fn with_session(&self, token: Option<&[u8]>) -> Self {
        Self { source: self.source.derive(Step::Session(token.map(Bytes::copy_from_slice))), ..self.clone() }
    }

    fn close(&self, py: Python<'_>) {
        self.source.root.close(py);
    }

    fn shares_connections(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.source.root, &other.source.root)
    }

    #[getter]
    fn addresses(&self) -> Vec<String> {
        self.source.root.addresses.clone()
    }

    #[getter]
    fn last_address(&self, py: Python<'_>) -> PyResult<Option<String>> {
        Ok(self.client(py)?.last_address())
    }

    #[getter]
    fn region(&self, py: Python<'_>) -> PyResult<Option<String>> {
        Ok(self.client(py)?.region())
    }

    #[getter]
    fn session_token<'py>(&self, py: Python<'py>) -> PyResult<Option<Any<'py>>> {
        Ok(self.client(py)?.latest_session_token().map(|token| bytes(py, &token)))
    }

    fn create_keyspace(
        &self,
        py: Python<'_>,
        definition: Definition,
        schema: Option<Vec<u8>>,
        if_not_exists: bool,
    ) -> PyResult<Call> {
        let client = self.client(py)?;
        let create = async move {
            let definition = definition.prepare(&client, schema.map(Bytes::from)).await?;
            if if_not_exists {
                client.create_keyspace_if_not_exists(definition).await
            } else {
                client.create_keyspace(definition).await
            }
        };
        Ok(Call::new(Request::change(), create, |py, created| (!created.existed).into_bound_py_any(py)))
    }

    fn alter_keyspace(&self, py: Python<'_>, changes: Definition, schema: Option<Vec<u8>>) -> PyResult<Call> {
        let client = self.client(py)?;
        let alter =
            async move { client.alter_keyspace(changes.prepare(&client, schema.map(Bytes::from)).await?).await };
        Ok(Call::new(Request::change(), alter, |py, altered| {
            altered.keyspace.map(Definition::from).into_bound_py_any(py)
        }))
    }

    fn list_keyspaces(&self, py: Python<'_>) -> PyResult<Call> {
        let client = self.client(py)?;
        Ok(Call::new(Request::read(), async move { client.list_keyspaces().await }, |py, list| {
            Vec::from_iter(list.into_iter().filter_map(|one| one.keyspace).map(Definition::from)).into_bound_py_any(py)
        }))
    }

    fn drop_keyspace(&self, py: Python<'_>, name: String) -> PyResult<Call> {
        let client = self.client(py)?;
        let drop = async move { client.drop_keyspace(&name).await };
        Ok(Call::new(Request::change(), drop, |py, _| py.None().into_bound_py_any(py)))
    }

    fn get(&self, key: &Any<'_>) -> PyResult<Call> {
        let (client, key) = (self.client(key.py())?, self.key(key)?);
        let request = self.get_request(&key);
        Ok(Call::new(Request::read(), async move { client.get(request).await }, move |py, found| {
            record(py, &key, &found)
        }))
    }

    fn put(&self, key: &Any<'_>, value: &Any<'_>, write: Write) -> PyResult<Call> {
        let (client, (key, options, request)) = (self.client(key.py())?, self.begin_write(key, &write)?);
        let put = PutRequest { key, value: data(value, "a value")?, options };
        let put = async move {
            match write.condition {
                condition if write.keeps_ttl => client.put_keeping_ttl(put, condition).await,
                None => client.put(put).await,
                condition => client.put_if(PutIfRequest { put: Some(put), condition }).await,
            }
        };
        Ok(Call::new(request, put, |py, response| written(py, &response)))
    }

    fn delete(&self, key: &Any<'_>, write: Write) -> PyResult<Call> {
        let (client, (key, options, request)) = (self.client(key.py())?, self.begin_write(key, &write)?);
        let delete = DeleteRequest { key, options };
        let delete = async move {
            match write.condition {
                None => client.delete(delete).await,
                condition => client.delete_if(DeleteIfRequest { delete: Some(delete), condition }).await,
            }
        };
        Ok(Call::new(request, delete, |py, response| written(py, &response)))
    }

    fn touch(&self, key: &Any<'_>, write: Write) -> PyResult<Call> {
        let (client, (key, options, request)) = (self.client(key.py())?, self.begin_write(key, &write)?);
        let touch = async move { client.touch(TouchRequest { key, options, condition: None }).await };
        Ok(Call::new(request, touch, |py, touched| touched.is_some().into_bound_py_any(py)))
    }

    fn begin_update(&self, key: &Any<'_>) -> PyResult<Call> {
        let (client, key) = (self.client(key.py())?, self.key(key)?);
        let (read, options) = (self.get_request(&key), self.write.clone());
        let begin = async move { client.begin_update(read).await };
        Ok(Call::new(Request::read(), begin, move |py, update| Update::create(py, key, options, update)))
    }

    /// Applies an operation with the oldest call that has all its options.
    fn apply(
        &self,
        key: &Any<'_>,
        operation: &Any<'_>,
        write: Write,
        question: Option<&Any<'_>>,
        shape: Option<&str>,
    ) -> PyResult<Call> {
        let (client, (key, options, request)) = (self.client(key.py())?, self.begin_write(key, &write)?);
        let apply = ApplyRequest { key, operation: data(operation, "an operation")?, options };
        let (question, shape) = (optional_data(question, "a question")?, arguments::shape(shape)?);
        let keyspace = self.keyspace.clone();
        let apply = async move {
            check(&client, &keyspace, shape).await?;
            match (write.condition, question) {
                (condition, question) if write.keeps_ttl => {
                    client.apply_keeping_ttl(ApplyKeepingTtlRequest { apply: Some(apply), condition, question }).await
                }
                (None, None) => client.apply(apply).await,
                (None, Some(question)) => {
                    client.apply_and_view(ApplyAndViewRequest { apply: Some(apply), question }).await
                }
                (condition, question) => {
                    client.apply_if(ApplyIfRequest { apply: Some(apply), condition, question }).await
                }
            }
        };
        Ok(Call::new(request, apply, |py, response| applied(py, &response)))
    }

    fn view(&self, key: &Any<'_>, question: &Any<'_>, shape: Option<&str>) -> PyResult<Call> {
        let (client, shape, keyspace) = (self.client(key.py())?, arguments::shape(shape)?, self.keyspace.clone());
        let (key, options) = (Some(self.key(key)?), Some(self.read.clone()));
        let request = ViewRequest { key, question: data(question, "a question")?, options };
        let view = async move {
            check(&client, &keyspace, shape).await?;
            client.view(request).await
        };
        Ok(Call::new(Request::read(), view, |py, viewed| match viewed {
            Some(found) => {
                (bytes(py, &found.answer), found.revision, expiry(py, found.expires_ms)?).into_bound_py_any(py)
            }
            None => (py.None(), 0, py.None()).into_bound_py_any(py),
        }))
    }

    fn get_many(&self, keys: &Bound<'_, PyList>) -> PyResult<Call> {
        let client = self.client(keys.py())?;
        let keys: Vec<Key> = keys.iter().map(|key| self.key(&key)).collect::<PyResult<_>>()?;
        let request = GetManyRequest { keys: keys.clone(), options: Some(self.read.clone()) };
        let get = async move {
            let found = |result| match result {
                Some(get_result::Result::Error(detail)) => Err(Error::from(detail)),
                Some(get_result::Result::Found(found)) => Ok(found),
                None => Ok(v1::GetResponse::default()),
            };
            client.get_many(request).await?.into_iter().map(|one| found(one.result)).collect::<Result<Vec<_>, _>>()
        };
        Ok(Call::new(Request::read(), get, move |py, found| {
            let records = keys.iter().zip(&found).map(|(key, found)| record(py, key, found));
            records.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
        }))
    }

    fn get_many_consistent(&self, keys: &Bound<'_, PyList>) -> PyResult<Call> {
        let client = self.client(keys.py())?;
        let keys: Vec<Key> = keys.iter().map(|key| self.key(&key)).collect::<PyResult<_>>()?;
        let get = async move { Ok((client.get_many_consistent(&keys).await?, keys)) };
        Ok(Call::new(Request::read(), get, |py, (versions, keys)| {
            let found = versions.into_iter().map(|version| v1::GetResponse { version, ..Default::default() });
            let records = keys.iter().zip(found).map(|(key, found)| record(py, key, &found));
            records.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
        }))
    }

    /// Ends with the result of each item, or with none if they are no longer known.
    fn transact(&self, items: &Bound<'_, PyList>, write: Write) -> PyResult<Call> {
        let client = self.client(items.py())?;
        let items: Vec<_> = items.iter().map(|item| transaction::item(&item)).collect::<PyResult<_>>()?;
        let (request, options) = (Request::transaction(&items, write.request_id.clone()), write.options(&self.write));
        Ok(Call::new(request, async move { client.transact_with(items, options).await }, |py, response| {
            let results = response.results.iter().map(|result| transaction::item_result(py, result));
            results.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
        }))
    }

    fn begin_transaction(&self, py: Python<'_>) -> PyResult<TransactionSteps> {
        Ok(TransactionSteps::new(self.client(py)?.begin_transaction(), self.write.clone()))
    }

    /// Each item is a key, a value, and the options of its write. A delete has the value `None`.
    fn batch(&self, items: &Bound<'_, PyList>, ttl_ms: Option<u64>) -> PyResult<Call> {
        let client = self.client(items.py())?;
        let convert = |item: Any<'_>| {
            let (key, value, Write { context, expires_ms, condition, .. }): (Any<'_>, Any<'_>, Write) =
                item.extract()?;
            let value = optional_data(Some(&value).filter(|value| !value.is_none()), "a value")?;
            Ok(BatchIfItem {
                item: Some(BatchItem { key: Some(self.key(&key)?), value, context, expires_ms }),
                condition,
            })
        };
        let items: Vec<_> = items.iter().map(convert).collect::<PyResult<_>>()?;
        let options = WriteOptions { ttl_ms, ..self.write.clone() };
        let write = async move { Ok((client.write_many(&items, options).await?, items)) };
        Ok(Call::new(Request::change(), write, |py, (results, items)| {
            let results = results.into_iter().zip(items).map(|(result, item)| match result {
                Ok(response) => written(py, &response),
                Err(error) => {
                    let key = item.item.and_then(|item| item.key).unwrap_or_default();
                    Request::write(key, Bytes::new()).exception(py, &error)
                }
            });
            results.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
        }))
    }

    /// Deletes one page. Ends with its number of keys, the token of the next page, and the error that has cut it short.
    fn delete_range(&self, key: &Any<'_>, bounds: Bounds<'_>, all: bool, token: Vec<u8>) -> PyResult<Call> {
        let (client, [prefix, start, end]) = (self.client(key.py())?, bounds.to_bytes()?);
        let (key, r, options) = (Some(self.partition_key(key)?), self.read.r, Some(self.write.clone()));
        let request = DeleteRangeRequest { key, all, prefix, start, end, limit: None, next: token.into(), r, options };
        Ok(Call::new(Request::change(), async move { client.delete_range(request).await }, |py, page| {
            let error = page.error.map(|detail| Request::change().exception(py, &detail.into())).transpose()?;
            (page.count, bytes(py, &page.next), error).into_bound_py_any(py)
        }))
    }

    fn range(&self, key: &Any<'_>, bounds: Bounds<'_>, reverse: bool, selection: Selection) -> PyResult<Listing> {
        let [prefix, start, end] = bounds.to_bytes()?;
        let request = RangeRequest {
            key: Some(self.partition_key(key)?),
            prefix: prefix.unwrap_or_default(),
            start,
            end,
            reverse,
            limit: None,
            show: selection.show(),
            filter: selection.filter(),
            next: selection.token,
            options: Some(self.read.clone()),
        };
        Ok(Listing::new(self.source.clone(), listing::Request::Range(request, selection.limit)))
    }

    fn scan(&self, prefix: &Any<'_>, selection: Selection) -> PyResult<Listing> {
        let request = ScanRequest {
            keyspace: self.keyspace.clone(),
            prefix: data(prefix, "prefix")?,
            show: selection.show(),
            filter: selection.filter(),
            segment: selection.segment,
            segments: selection.segments,
            limit: selection.limit,
            next: selection.token,
            options: Some(self.read.clone()),
            bytes_per_second: None,
        };
        Ok(Listing::new(self.source.clone(), listing::Request::Scan(request)))
    }

    fn watch(&self, key: &Any<'_>, scope: &str, existing: bool, selection: Selection) -> PyResult<Listing> {
        let request = WatchRequest {
            key: Some(self.key(key)?),
            scope: v1::Scope::from_str_name(scope).unwrap_or_default().into(),
            existing,
            show: selection.show(),
            filter: selection.filter(),
            segment: selection.segment,
            segments: selection.segments,
            token: selection.token,
            required_level: 0,
        };
        Ok(Listing::new(self.source.clone(), listing::Request::Watch(request)))
    }

    fn lease(&self, key: &Any<'_>) -> PyResult<Lease> {
        Ok(Lease::new(&*self.client(key.py())?, self.key(key)?))
    }
}
