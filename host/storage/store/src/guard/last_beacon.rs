//! Adds a beacon after the last synced write. Otherwise damage at the end of an idle store's journal would look like a
//! write that a crash has torn.

use super::writer::Writer;
use crate::space::SpaceClass;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The handle of the thread. Dropping it joins the thread.
pub(super) struct BeaconThread(Option<(Sender<()>, JoinHandle<()>)>);

impl BeaconThread {
    pub(super) fn start(writer: Arc<Writer>) -> io::Result<Self> {
        if writer.disk.is_none() {
            return Ok(Self(None));
        }
        let (running, stop) = mpsc::channel();
        let thread = thread::Builder::new().name("store-beacons".into()).spawn(move || {
            let Some(disk) = &writer.disk else { return };
            let mut covered = 0;
            while stop.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
                // Writes that have asked for no fsync cause none here.
                if writer.synced_batches() > covered && disk.space.admit(0, SpaceClass::Upkeep).is_ok() {
                    // A failure that stops the store reaches its next caller.
                    covered = writer.sync_beacon(disk).unwrap_or(covered);
                }
            }
        })?;
        Ok(Self(Some((running, thread))))
    }
}

impl Drop for BeaconThread {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            drop(thread.join());
        }
    }
}
