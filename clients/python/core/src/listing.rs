//! A range, a scan or a watch, page by page.
//!
//! A fetched page waits here until Python takes it, so a cancelled or interrupted wait loses nothing. A forked child
//! continues after the last page that its parent had taken.

use crate::call::Call;
use crate::process::PerProcess;
use crate::results::{self, Object, bytes, records};
use crate::source::Source;
use bytes::Bytes;
use mks_client::v1::{Item, RangeRequest, ScanRequest, WatchRequest, WatchResponse};
use mks_client::{Client, Error, Scan, Watch};
use parking_lot::Mutex;
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use std::sync::Arc;
use tokio::sync::watch;

const PAGE_ITEMS_MAX: u64 = 1_000;

/// The request for what Python has not taken yet.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// With the number of items that are left, if it has a limit.
    Range(RangeRequest, Option<u64>),
    Scan(ScanRequest),
    Watch(WatchRequest),
}

#[derive(Debug)]
enum Page {
    /// With the token for the next page.
    Items(Vec<Item>, Bytes),
    Changes(WatchResponse),
}

#[derive(Debug, Default)]
struct Streams {
    scan: Option<Scan>,
    watch: Option<Watch>,
}

#[derive(Debug, Default)]
struct Open {
    streams: tokio::sync::Mutex<Streams>,
    page: Mutex<Option<Page>>,
    is_closed: watch::Sender<bool>,
}

impl Open {
    async fn fetch(&self, client: &Client, request: Request) -> Result<(), Error> {
        let (mut streams, mut is_closed) = (self.streams.lock().await, self.is_closed.subscribe());
        if self.page.lock().is_some() {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = async { drop(is_closed.wait_for(|is_closed| *is_closed).await) } => *streams = Streams::default(),
            page = streams.next(client, request) => *self.page.lock() = Some(page?),
        }
        Ok(())
    }
}

impl Streams {
    async fn next(&mut self, client: &Client, request: Request) -> Result<Page, Error> {
        Ok(match request {
            Request::Range(request, left) => {
                let limit = left.map(|left| left.min(PAGE_ITEMS_MAX) as u32);
                let page = client.range(RangeRequest { limit, ..request }).await?;
                Page::Items(page.items, page.next)
            }
            Request::Scan(request) => {
                let part = self.scan.get_or_insert_with(|| client.scan(request)).next().await?.unwrap_or_default();
                Page::Items(part.items, part.next)
            }
            Request::Watch(request) => {
                Page::Changes(self.watch.get_or_insert_with(|| client.watch(request)).next().await?)
            }
        })
    }
}

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Listing {
    source: Source,
    request: Mutex<Request>,
    open: PerProcess<Open>,
}

impl Listing {
    pub(crate) const fn new(source: Source, request: Request) -> Self {
        Self { source, request: Mutex::new(request), open: PerProcess::new() }
    }

    /// Moves the request behind `count` items. Returns whether it is complete.
    fn advance(&self, count: usize, token: &Bytes) -> bool {
        let mut request = self.request.lock();
        let (next, left) = match &mut *request {
            Request::Range(request, left) => (&mut request.next, left),
            Request::Scan(request) => (&mut request.next, &mut request.limit),
            Request::Watch(request) => (&mut request.token, &mut None),
        };
        *next = Bytes::copy_from_slice(token);
        *left = left.map(|left| left.saturating_sub(count as u64));
        token.is_empty() || *left == Some(0)
    }
}

#[pymethods]
impl Listing {
    fn fetch(&self, py: Python<'_>) -> PyResult<Call> {
        let (client, request) = (self.source.client(py)?, self.request.lock().clone());
        let open = self.open.get_or_create(py, |_| PyResult::Ok(Arc::default()))?;
        let fetch = async move { open.fetch(&client, request).await };
        Ok(Call::new(results::Request::read(), fetch, |py, ()| py.None().into_bound_py_any(py)))
    }

    fn take<'py>(&self, py: Python<'py>) -> Object<'py> {
        match self.open.get(py).and_then(|open| open.page.lock().take()) {
            None => py.None().into_bound_py_any(py),
            Some(Page::Items(items, token)) => {
                (records(py, &items)?, bytes(py, &token), self.advance(items.len(), &token)).into_bound_py_any(py)
            }
            Some(Page::Changes(WatchResponse { partition, reset, changes, token, live, .. })) => {
                let absent = Item::default();
                let records = records(py, changes.iter().map(|change| change.item.as_ref().unwrap_or(&absent)))?;
                let details: Vec<_> = changes.iter().map(|change| (change.written, change.excluded)).collect();
                if !token.is_empty() {
                    self.advance(0, &token);
                }
                (partition, reset, records, details, bytes(py, &token), live).into_bound_py_any(py)
            }
        }
    }

    fn close(&self, py: Python<'_>) {
        let Some(open) = self.open.get(py) else { return };
        open.is_closed.send_replace(true);
        // A running fetch has the streams, and drops them itself.
        if let Ok(mut streams) = open.streams.try_lock() {
            *streams = Streams::default();
        }
    }
}
