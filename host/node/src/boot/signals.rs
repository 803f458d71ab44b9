//! Unix signals.

use crate::security::Security;
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Says stop at the first SIGTERM or SIGINT.
pub(super) async fn stop_at_signal(stop: watch::Sender<bool>) {
    let (Ok(mut term), Ok(mut int)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt())) else {
        tracing::error!("can't listen for signals: SIGTERM will end this node before its requests are finished");
        return;
    };
    tokio::select! {
        _ = term.recv() => tracing::info!("SIGTERM"),
        _ = int.recv() => tracing::info!("SIGINT"),
    }
    let _ = stop.send(true);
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

    pub(super) async fn serve(mut self, security: Arc<Security>) {
        loop {
            let effect = tokio::select! {
                _ = self.hangup.recv() => {
                    security.reload_now();
                    "SIGHUP reloads only certificates and the block file"
                }
                _ = self.first.recv() => "SIGUSR1 changes nothing",
                _ = self.second.recv() => "SIGUSR2 changes nothing",
            };
            tracing::info!("{effect}; restart the node to apply a changed configuration");
        }
    }
}
