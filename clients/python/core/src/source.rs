//! Makes the Rust client of a Python client: on its first use, and again in each forked child.

use crate::arguments::seconds;
use crate::driver::Driver;
use crate::process::PerProcess;
use bytes::Bytes;
use mks_client::{Client, ClientTls, Credentials, Identity};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The arguments of a client's constructor.
#[derive(FromPyObject)]
pub(crate) struct Settings {
    addresses: Vec<String>,
    /// The files of the CAs, the certificate and the key.
    tls: Option<(Option<PathBuf>, Option<PathBuf>, Option<PathBuf>)>,
    token: Option<String>,
    timeout: f64,
    attempt_timeout: f64,
    route: bool,
    region: String,
    fallback_region: String,
}

/// A client as its constructor has made it, with what all clients share that are derived from it.
pub(crate) struct Root {
    pub(crate) addresses: Vec<String>,
    credentials: Credentials,
    settings: Settings,
    is_closed: AtomicBool,
    client: PerProcess<Client>,
}

/// How a client differs from the one that it is derived from.
pub(crate) enum Step {
    Timeout(f64),
    /// Continues the session of this token, or begins one.
    Session(Option<Bytes>),
}

#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) root: Arc<Root>,
    derived: Option<Arc<Derived>>,
}

struct Derived {
    parent: Source,
    step: Step,
    client: PerProcess<Client>,
}

fn invalid(error: impl Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

impl Root {
    fn unconnected(&self) -> PyResult<Client> {
        let Settings { region, fallback_region, timeout, .. } = &self.settings;
        let client = Client::new(&self.addresses).map_err(invalid)?.with_credentials(self.credentials.clone());
        Ok(self
            .with_timeout(client.with_region(region).map_err(invalid)?.with_fallback_region(fallback_region), *timeout))
    }

    fn with_timeout(&self, client: Client, timeout: f64) -> Client {
        client.with_timeout(seconds(timeout)).with_attempt_timeout(seconds(self.settings.attempt_timeout.min(timeout)))
    }

    fn client(&self, py: Python<'_>) -> PyResult<Arc<Client>> {
        self.client.get_or_create(py, |_| {
            let (client, driver) = (self.unconnected()?, Driver::of_process(py)?);
            if self.is_closed.load(Ordering::Relaxed) {
                client.close();
            }
            let _context = driver.runtime.enter();
            Ok(Arc::new(if self.settings.route { client.discover_on_use() } else { client.pipelined() }))
        })
    }

    pub(crate) fn close(&self, py: Python<'_>) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.client.get(py).iter().for_each(|client| client.close());
    }
}

impl Source {
    /// Checks the settings. It opens no connection, and starts no thread.
    pub(crate) fn new(settings: Settings) -> PyResult<Self> {
        let mut credentials = Credentials::default();
        if let Some((ca, cert, key)) = settings.tls.clone() {
            let identity = cert.zip(key).map(|(cert, key)| Identity { cert, key });
            credentials = credentials.with_tls(ClientTls::embedded(ca, identity).map_err(invalid)?);
        }
        let mut addresses = Vec::new();
        for address in Client::new(&settings.addresses).map_err(invalid)?.addresses() {
            if settings.token.is_some() && !credentials.may_send_secrets_to(address) {
                return Err(invalid("a token must not travel to another machine in plain text; pass tls=Tls(CA_FILE)"));
            }
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        if let Some(token) = &settings.token {
            credentials = credentials.with_token(token).map_err(invalid)?;
        }
        let root = Root { addresses, credentials, settings, is_closed: false.into(), client: PerProcess::new() };
        Ok(Self { root: Arc::new(root), derived: None })
    }

    pub(crate) fn derive(&self, step: Step) -> Self {
        let derived = Derived { parent: self.clone(), step, client: PerProcess::new() };
        Self { root: Arc::clone(&self.root), derived: Some(Arc::new(derived)) }
    }

    pub(crate) fn client(&self, py: Python<'_>) -> PyResult<Arc<Client>> {
        let Some(derived) = &self.derived else { return self.root.client(py) };
        derived.client.get_or_create(py, |inherited| {
            let parent = derived.parent.client(py)?;
            Ok(Arc::new(match &derived.step {
                Step::Timeout(timeout) => self.root.with_timeout(Client::clone(&parent), *timeout),
                Step::Session(token) => {
                    parent.session(inherited.and_then(Client::latest_session_token).or(token.clone()))
                }
            }))
        })
    }
}
