//! A range, a scan or a watch, page by page.
//!
//! A fetched page waits here until Python says that it has queued it, so a cancelled or interrupted wait loses nothing.
//! A forked child continues after the last page that its parent had queued.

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

/// The request for what Python has not queued yet.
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
    page: Mutex<Option<Arc<Page>>>,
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
            page = streams.next(client, request) => *self.page.lock() = Some(Arc::new(page?)),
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

impl Request {
    /// The request for what follows `count` items, and whether nothing does.
    fn after(&self, count: usize, token: &Bytes) -> (Self, bool) {
        let mut request = self.clone();
        let (next, left) = match &mut request {
            Self::Range(request, left) => (&mut request.next, left),
            Self::Scan(request) => (&mut request.next, &mut request.limit),
            Self::Watch(_) if token.is_empty() => return (request, false),
            Self::Watch(request) => (&mut request.token, &mut None),
        };
        *next = Bytes::copy_from_slice(token);
        *left = left.map(|left| left.saturating_sub(count as u64));
        let is_complete = token.is_empty() || *left == Some(0);
        (request, is_complete)
    }
}

struct Position {
    /// The number of pages that Python has queued.
    queued: u64,
    request: Request,
    /// The request after the page that Python has seen, but may not have queued.
    following: Option<Request>,
}

#[pyclass(frozen, module = "mks_client._core")]
pub(crate) struct Listing {
    source: Source,
    position: Mutex<Position>,
    open: PerProcess<Open>,
}

impl Listing {
    pub(crate) const fn new(source: Source, request: Request) -> Self {
        Self { source, position: Mutex::new(Position { queued: 0, request, following: None }), open: PerProcess::new() }
    }

    /// Notes that Python sees a page. Returns whether it is the last one.
    fn show(&self, count: usize, token: &Bytes) -> bool {
        let mut position = self.position.lock();
        let (following, is_complete) = position.request.after(count, token);
        position.following = Some(following);
        is_complete
    }
}

#[pymethods]
impl Listing {
    /// Fetches the page that follows the first `queued` pages, unless it is here.
    fn fetch(&self, py: Python<'_>, queued: u64) -> PyResult<Call> {
        let client = self.source.client(py)?;
        let open = self.open.get_or_create(py, |_| PyResult::Ok(Arc::default()))?;
        let mut position = self.position.lock();
        if queued > position.queued
            && let Some(request) = position.following.take()
        {
            *position = Position { queued, request, following: None };
            *open.page.lock() = None;
        }
        let request = position.request.clone();
        let fetch = async move { open.fetch(&client, request).await };
        Ok(Call::new(results::Request::read(), fetch, |py, ()| py.None().into_bound_py_any(py)))
    }

    fn page<'py>(&self, py: Python<'py>) -> Object<'py> {
        match self.open.get(py).and_then(|open| open.page.lock().clone()).as_deref() {
            None => py.None().into_bound_py_any(py),
            Some(Page::Items(items, token)) => {
                (records(py, items)?, bytes(py, token), self.show(items.len(), token)).into_bound_py_any(py)
            }
            Some(Page::Changes(WatchResponse { partition, reset, changes, token, live, .. })) => {
                let absent = Item::default();
                let records = records(py, changes.iter().map(|change| change.item.as_ref().unwrap_or(&absent)))?;
                let details: Vec<_> = changes.iter().map(|change| (change.written, change.excluded)).collect();
                self.show(0, token);
                (partition, reset, records, details, bytes(py, token), live).into_bound_py_any(py)
            }
        }
    }

    fn close(&self, py: Python<'_>) {
        let Some(open) = self.open.get(py) else { return };
        open.is_closed.send_replace(true);
        *open.page.lock() = None;
        // A running fetch has the streams, and drops them itself.
        if let Ok(mut streams) = open.streams.try_lock() {
            *streams = Streams::default();
        }
    }
}
