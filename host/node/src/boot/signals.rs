//! Unix signals.

use super::reload::Reload;
use super::supervisor::{News, Supervisor};
use crate::boot::config::Config;
use crate::os::lifecycle::Lifecycle;
use crate::security::Security;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// SIGTERM and SIGINT.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// From this call on, they no longer end the process at once.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Says stop when a signal has come and the drain has ended. A second signal ends the drain.
    pub(super) async fn serve(
        mut self,
        stop: watch::Sender<bool>,
        drain: Duration,
        lifecycle: Arc<Lifecycle>,
        supervisor: Supervisor,
    ) {
        self.next().await;
        lifecycle.drain();
        supervisor.tell(News::Stopping);
        if lifecycle.runs() && !drain.is_zero() {
            tracing::info!(?drain, "draining: /ready answers 503, and requests are still served");
            drop(tokio::time::timeout(drain, self.next()).await);
        }
        let _ = stop.send(true);
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => tracing::info!("SIGTERM"),
            _ = self.interrupt.recv() => tracing::info!("SIGINT"),
        }
    }
}

/// Signals that would end the node by default. `logrotate` sends them, and a terminal that is closed sends SIGHUP.
pub(super) struct OtherSignals {
    hangup: Signal,
    first: Signal,
    second: Signal,
}

impl OtherSignals {
    /// From this call on, they no longer end the node.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            hangup: signal(SignalKind::hangup())?,
            first: signal(SignalKind::user_defined1())?,
            second: signal(SignalKind::user_defined2())?,
        })
    }

    pub(super) async fn serve(
        mut self,
        (running, reload): (Config, Reload),
        security: Arc<Security>,
        lifecycle: Arc<Lifecycle>,
        supervisor: Supervisor,
    ) {
        loop {
            tokio::select! {
                _ = self.hangup.recv() => {}
                _ = self.first.recv() => { tracing::info!("SIGUSR1 changes nothing"); continue }
                _ = self.second.recv() => { tracing::info!("SIGUSR2 changes nothing"); continue }
            }
            // The end of a reload would tell systemd that a starting or stopping node has started.
            let tell = |news| {
                if lifecycle.opened.get().is_some() && !lifecycle.drains() {
                    supervisor.tell(news);
                }
            };
            tell(News::Reloading);
            security.reload_now();
            let (running, reload) = (running.clone(), reload.clone());
            drop(tokio::task::spawn_blocking(move || reload.apply(&running)).await);
            tell(News::Reloaded);
        }
    }
}
