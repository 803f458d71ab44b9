//! The token of a session with read-your-writes.

use bytes::Bytes;
use mks_proto::NEW_SESSION;
use parking_lot::Mutex;
use tokio::sync;

/// The requests of a session run one after the other, each with the token of the one before.
#[derive(Debug)]
pub(crate) struct Session {
    turn: sync::Mutex<()>,
    token: Mutex<Bytes>,
}

/// The right to send the next request of a session.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    session: &'a Session,
    _guard: sync::MutexGuard<'a, ()>,
}

impl Session {
    pub(crate) fn new(token: Option<Bytes>) -> Self {
        let token = token.filter(|token| !token.is_empty()).unwrap_or(Bytes::from_static(NEW_SESSION));
        Self { turn: sync::Mutex::default(), token: Mutex::new(token) }
    }

    pub(crate) fn token(&self) -> Bytes {
        self.token.lock().clone()
    }

    pub(crate) async fn turn(&self) -> Turn<'_> {
        Turn { session: self, _guard: self.turn.lock().await }
    }
}

impl Turn<'_> {
    pub(crate) fn token(&self) -> Bytes {
        self.session.token()
    }

    /// Keeps the token of an answer, if it has one. The copy does not keep the whole answer in memory.
    pub(crate) fn keep(&self, token: &[u8]) {
        if !token.is_empty() {
            *self.session.token.lock() = Bytes::copy_from_slice(token);
        }
    }
}
