//! Tells systemd how the node is (`Type=notify`). Without `NOTIFY_SOCKET` it does nothing.

use crate::handle::Handle;
use crate::status;
use sd_notify::NotifyState;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

const LOOK_PERIOD: Duration = Duration::from_millis(250);
const WAITING_MAX: usize = 16;

/// A change of the node's state.
#[derive(Debug)]
pub(super) enum News {
    /// The store is open. systemd must not wait for other nodes, which it may start only after this one.
    Started,
    Reloading,
    Reloaded,
    Stopping,
    Status(String),
}

/// Sends from a thread of its own, because a socket that is not read blocks.
#[derive(Clone, Debug)]
pub(super) struct Supervisor(Option<SyncSender<News>>);

impl Supervisor {
    pub(super) fn connect() -> std::io::Result<Self> {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Ok(Self(None));
        }
        let (sender, queue) = sync_channel(WAITING_MAX);
        let thread = std::thread::Builder::new().name("mks-notify".into());
        thread.spawn(move || queue.iter().for_each(|news| send(&news)))?;
        Ok(Self(Some(sender)))
    }

    pub(super) fn tell(&self, news: News) {
        drop(self.0.as_ref().map(|queue| queue.try_send(news)));
    }

    /// Keeps the line that `systemctl status` shows up to date.
    pub(super) async fn follow(self, handle: Handle) {
        let mut shown = String::new();
        while self.0.is_some() {
            let status = status::not_ready(&handle).map_or_else(|| "serving".to_owned(), |warning| warning.text);
            if status != shown {
                self.tell(News::Status(status.replace('\n', " ")));
                shown = status;
            }
            tokio::time::sleep(LOOK_PERIOD).await;
        }
    }
}

fn send(news: &News) {
    let state = match news {
        News::Started | News::Reloaded => NotifyState::Ready,
        News::Reloading => NotifyState::Reloading,
        News::Stopping => NotifyState::Stopping,
        News::Status(text) => NotifyState::Status(text),
    };
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "can't notify the service manager at NOTIFY_SOCKET; the node continues");
    }
}
