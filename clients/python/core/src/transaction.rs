//! The items of transactions, and a transaction between two of its requests, while Python calls the user's function.

use crate::arguments::{self, Write, data, optional_data};
use crate::call::Call;
use crate::process::Local;
use crate::results::{Object, Request, bytes, expiry, record};
use mks_client::v1::transact_item::Action;
use mks_client::v1::{GetResponse, TransactItem, TransactResult, WriteOptions};
use parking_lot::Mutex;
use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::sync::Arc;

/// Converts a `TransactItem` of `_arguments.py`.
pub(crate) fn item(given: &Bound<'_, PyAny>) -> PyResult<TransactItem> {
    type Any<'py> = Bound<'py, PyAny>;
    let (keyspace, key, action, operand, write, question): (String, Any<'_>, String, Any<'_>, Write, Option<Any<'_>>) =
        given.extract()?;
    let action = match action.as_str() {
        "put" => Some(Action::Put(data(&operand, "a value")?)),
        "delete" => Some(Action::Delete(true)),
        "apply" => Some(Action::Apply(data(&operand, "an operation")?)),
        "get" => Some(Action::Get(true)),
        _ => None,
    };
    Ok(TransactItem {
        key: Some(arguments::key(&keyspace, &key)?),
        condition: write.condition,
        action,
        question: optional_data(question.as_ref(), "a question")?,
        ttl_ms: write.ttl_ms,
        expires_ms: write.expires_ms,
        keep_ttl: write.keeps_ttl,
    })
}

/// The fields of an `ItemResult`.
pub(crate) fn item_result<'py>(py: Python<'py>, result: &TransactResult) -> Object<'py> {
    let [value, reply, answer] =
        [&result.value, &result.reply, &result.answer].map(|data| data.as_ref().map(|data| bytes(py, data)));
    (result.revision, value, reply, answer, expiry(py, result.expires_ms)?, result.written).into_bound_py_any(py)
}

/// One run of the user's function.
#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Transaction(Local<mks_client::Transaction>);

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct TransactionSteps {
    options: WriteOptions,
    steps: Local<Mutex<Option<Arc<mks_client::TransactionSteps>>>>,
}

fn inherited() -> PyErr {
    PyRuntimeError::new_err("the transaction belongs to the parent process")
}

impl Transaction {
    fn open(&self) -> PyResult<mks_client::Transaction> {
        self.0.get().cloned().ok_or_else(inherited)
    }
}

#[pymethods]
impl Transaction {
    fn get(&self, keyspace: &str, key: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (transaction, key) = (self.open()?, arguments::key(keyspace, key)?);
        let wanted = key.clone();
        Ok(Call::new(Request::read(), async move { transaction.get(wanted).await }, move |py, version| {
            record(py, &key, &GetResponse { version, ..GetResponse::default() })
        }))
    }

    fn write(&self, given: &Bound<'_, PyAny>) -> PyResult<()> {
        self.open()?.write(item(given)?).map_err(|error| Request::read().raise(given.py(), &error))
    }
}

impl TransactionSteps {
    pub(crate) fn new(steps: mks_client::TransactionSteps, options: WriteOptions) -> Self {
        Self { options, steps: Local::new(Mutex::new(Some(Arc::new(steps)))) }
    }

    fn open(&self) -> PyResult<Arc<mks_client::TransactionSteps>> {
        self.steps.get().and_then(|steps| steps.lock().clone()).ok_or_else(inherited)
    }
}

#[pymethods]
impl TransactionSteps {
    fn begin_run(&self) -> PyResult<Transaction> {
        Ok(Transaction(Local::new(self.open()?.begin_run())))
    }

    /// Ends with false if the function must run again.
    fn commit(&self, transaction: &Transaction) -> PyResult<Call> {
        let (steps, transaction, options) = (self.open()?, transaction.open()?, self.options.clone());
        let commit = async move { steps.commit(transaction, options).await };
        Ok(Call::new(Request::change(), commit, |py, is_final| is_final.into_bound_py_any(py)))
    }

    /// Ends with false if the function must run again.
    fn validate(&self, transaction: &Transaction) -> PyResult<Call> {
        let (steps, transaction) = (self.open()?, transaction.open()?);
        let validate = async move { steps.validate(transaction).await };
        Ok(Call::new(Request::read(), validate, |py, is_final| is_final.into_bound_py_any(py)))
    }

    /// Lets the next transaction of the contested key have its turn.
    fn close(&self) {
        if let Some(steps) = self.steps.get() {
            steps.lock().take();
        }
    }
}
