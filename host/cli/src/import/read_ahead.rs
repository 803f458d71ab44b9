//! Reads a file on a thread of its own, so that requests go on while a pipe has nothing to read.

use super::Entry;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

/// Bytes of entries that wait for the import, and what an entry counts beside its text.
const AHEAD_BYTES: u32 = 4 << 20;
const ENTRY_BYTES: u32 = 256;
/// How long an entry waits for others that could share its request.
const GATHER: Duration = Duration::from_millis(50);

pub(super) enum Next {
    Entry(anyhow::Result<Entry>),
    /// No further entry has arrived, so the earlier ones should be written now.
    Pause,
}

pub(super) struct ReadAhead {
    entries: mpsc::UnboundedReceiver<(anyhow::Result<Entry>, OwnedSemaphorePermit)>,
    reader: Option<JoinHandle<()>>,
    /// When the entries since the last pause have waited long enough.
    pause_at: Option<Instant>,
}

impl ReadAhead {
    pub(super) fn start(entries: impl Iterator<Item = anyhow::Result<Entry>> + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (room, runtime) = (Arc::new(Semaphore::new(AHEAD_BYTES as usize)), Handle::current());
        let reader = thread::spawn(move || {
            for entry in entries {
                let bytes = entry.as_ref().map_or(0, |entry| entry.text.len()) + ENTRY_BYTES as usize;
                let bytes = bytes.min(AHEAD_BYTES as usize) as u32;
                let Ok(taken) = runtime.block_on(Arc::clone(&room).acquire_many_owned(bytes)) else { return };
                if sender.send((entry, taken)).is_err() {
                    return;
                }
            }
        });
        Self { entries: receiver, reader: Some(reader), pause_at: None }
    }

    /// `None`: the file has ended.
    pub(super) async fn next(&mut self) -> Option<Next> {
        let received = match self.pause_at {
            Some(at) => timeout_at(at, self.entries.recv()).await,
            None => Ok(self.entries.recv().await),
        };
        match received {
            Ok(Some((entry, _taken))) => {
                self.pause_at.get_or_insert_with(|| Instant::now() + GATHER);
                Some(Next::Entry(entry))
            }
            // A reader that has panicked must not look like the end of the file.
            Ok(None) => self.reader.take()?.join().map_or_else(|panic| std::panic::resume_unwind(panic), |()| None),
            Err(_) => {
                self.pause_at = None;
                Some(Next::Pause)
            }
        }
    }
}
