//! Reports the node's state to systemd (`Type=notify`). Without `NOTIFY_SOCKET` it does nothing.

use mks_runtime::service::handle::Handle;
use mks_runtime::service::status;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const WAITING_MAX: usize = 16;

/// A change of the node's state that is reported to systemd.
#[derive(Debug)]
pub(super) enum Notification {
    /// Tells systemd that the node has started. It is sent as soon as the store is open, without waiting for other
    /// nodes. Waiting could deadlock, because systemd may start the other nodes only after this notification.
    Started,
    Reloading,
    Reloaded,
    Stopping,
    Status(String),
}

/// Notifies systemd from a separate thread, because a send blocks if the socket is not read.
#[derive(Clone, Debug)]
pub(super) struct Supervisor(Option<SyncSender<Notification>>);

impl Supervisor {
    pub(super) fn connect() -> io::Result<Self> {
        let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(Self(None)) };
        let (sender, queue) = sync_channel(WAITING_MAX);
        let thread = std::thread::Builder::new().name("mks-notify".into());
        thread.spawn(move || queue.iter().for_each(|notification| send(&socket, &notification)))?;
        Ok(Self(Some(sender)))
    }

    pub(super) fn notify(&self, notification: Notification) {
        drop(self.0.as_ref().map(|queue| queue.try_send(notification)));
    }

    /// Sends the node's status text to systemd whenever the text changes. `systemctl status` shows that text.
    pub(super) async fn follow(self, handle: Handle) {
        let mut shown = String::new();
        while self.0.is_some() {
            let status = status::not_ready(&handle).map_or_else(|| "serving".to_owned(), |warning| warning.text);
            if status != shown {
                self.notify(Notification::Status(status.replace('\n', " ")));
                shown = status;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn send(socket: &OsStr, notification: &Notification) {
    let line = match notification {
        Notification::Started | Notification::Reloaded => "READY=1\n".to_owned(),
        Notification::Reloading => "RELOADING=1\n".to_owned(),
        Notification::Stopping => "STOPPING=1\n".to_owned(),
        Notification::Status(text) => format!("STATUS={text}\n"),
    };
    if let Err(error) = address(socket).and_then(|to| UnixDatagram::unbound()?.send_to_addr(line.as_bytes(), &to)) {
        tracing::warn!(%error, "can't notify the service manager at NOTIFY_SOCKET; the node continues");
    }
}

/// Parses a path, or `@NAME` in the abstract namespace. The crate sd-notify supports only paths.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abstract_socket_is_notified() {
        let name = format!("@mks-test-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&address(name.as_ref()).unwrap()).unwrap();
        assert_eq!(manager.local_addr().unwrap().as_pathname(), None);
        send(name.as_ref(), &Notification::Started);
        let mut line = [0; 8];
        assert_eq!((manager.recv(&mut line).unwrap(), &line), (8, b"READY=1\n"));
    }
}
