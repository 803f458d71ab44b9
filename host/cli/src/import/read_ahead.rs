//! Reads the input on its own thread, so that requests make progress while a pipe blocks.

use super::InputEntry;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

/// The maximum size of the entries that are read ahead.
const AHEAD_BYTES: u32 = 4 << 20;
/// The overhead that each entry counts towards [`AHEAD_BYTES`], in addition to its text.
const ENTRY_BYTES: u32 = 256;
/// How long an entry waits for more entries to share its request.
const BATCH_DELAY: Duration = Duration::from_millis(50);

pub(super) enum InputEvent {
    Entry(anyhow::Result<InputEntry>),
    /// No further entry has arrived in time, so the buffered entries should be written now.
    Pause,
}

pub(super) struct ReadAhead {
    entries: mpsc::UnboundedReceiver<(anyhow::Result<InputEntry>, OwnedSemaphorePermit)>,
    reader: Option<JoinHandle<()>>,
    /// When to return `Next::Pause` if no further entry arrives.
    pause_at: Option<Instant>,
}

impl ReadAhead {
    pub(super) fn start(entries: impl Iterator<Item = anyhow::Result<InputEntry>> + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let capacity = Arc::new(Semaphore::new(AHEAD_BYTES as usize));
        let runtime = Handle::current();
        let reader = thread::spawn(move || {
            for entry in entries {
                let bytes = entry.as_ref().map_or(0, |entry| entry.text.len()) + ENTRY_BYTES as usize;
                let bytes = bytes.min(AHEAD_BYTES as usize) as u32;
                let Ok(taken) = runtime.block_on(Arc::clone(&capacity).acquire_many_owned(bytes)) else { return };
                if sender.send((entry, taken)).is_err() {
                    return;
                }
            }
        });
        Self { entries: receiver, reader: Some(reader), pause_at: None }
    }

    /// Returns the next entry or pause, or `None` at the end of the file.
    pub(super) async fn next(&mut self) -> Option<InputEvent> {
        let received = match self.pause_at {
            Some(at) => timeout_at(at, self.entries.recv()).await,
            None => Ok(self.entries.recv().await),
        };
        match received {
            Ok(Some((entry, _taken))) => {
                self.pause_at.get_or_insert_with(|| Instant::now() + BATCH_DELAY);
                Some(InputEvent::Entry(entry))
            }
            // Propagate a panic of the reader thread, which must not be mistaken for the end of the file.
            Ok(None) => self.reader.take()?.join().map_or_else(|panic| std::panic::resume_unwind(panic), |()| None),
            Err(_) => {
                self.pause_at = None;
                Some(InputEvent::Pause)
            }
        }
    }
}
