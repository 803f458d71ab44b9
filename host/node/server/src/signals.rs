//! Handles Unix signals: SIGTERM and SIGINT stop the node, and SIGHUP reloads its configuration.

use super::reload::Reload;
use super::supervisor::{Notification, Supervisor};
use mks_os::lifecycle::Lifecycle;
use mks_runtime::security::Security;
use mks_settings::Config;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// The handlers of the signals that stop the node: SIGTERM and SIGINT.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs handlers for SIGTERM and SIGINT, so that neither signal terminates the process immediately.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for SIGTERM or SIGINT, then sets the flag `stop` after the period `drain`. During that period, the node
    /// keeps serving but reports that it is not ready. A second signal ends the period early.
    pub(super) async fn serve(
        mut self,
        stop: watch::Sender<bool>,
        drain: Duration,
        lifecycle: Arc<Lifecycle>,
        supervisor: Supervisor,
    ) {
        self.next().await;
        lifecycle.drain();
        supervisor.notify(Notification::Stopping);
        if lifecycle.is_running() && !drain.is_zero() {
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

/// SIGHUP, SIGUSR1 and SIGUSR2, which would terminate the node by default. `logrotate` sends them, and a closed
/// terminal sends SIGHUP.
pub(super) struct OtherSignals {
    hangup: Signal,
    first: Signal,
    second: Signal,
}

impl OtherSignals {
    /// Installs handlers for SIGHUP, SIGUSR1 and SIGUSR2, so that these signals don't terminate the process.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            hangup: signal(SignalKind::hangup())?,
            first: signal(SignalKind::user_defined1())?,
            second: signal(SignalKind::user_defined2())?,
        })
    }

    pub(super) async fn serve(
        mut self,
        running: Config,
        reload: Reload,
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
            // Do not notify systemd while the node starts or stops: a completed reload would send `READY=1`.
            let notify = |notification| {
                if lifecycle.opened.get().is_some() && !lifecycle.is_draining() {
                    supervisor.notify(notification);
                }
            };
            notify(Notification::Reloading);
            security.reload_now();
            let running = running.clone();
            let (reload, lifecycle) = (reload.clone(), Arc::clone(&lifecycle));
            drop(tokio::task::spawn_blocking(move || reload.apply(&running, &lifecycle)).await);
            notify(Notification::Reloaded);
        }
    }
}
