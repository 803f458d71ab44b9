//! Waits for the work that a store does after its load has ended, so that it does not slow down the next store.

use crate::cpu::{CpuSample, Process};
use crate::report::measurement::Background;
use std::time::{Duration, Instant};

/// A server that uses less than this share of a core is idle. Heartbeats and anti-entropy take about half of it.
const IDLE_CORES: f64 = 0.05;
/// The servers must be idle for a tenth of a window, within these bounds. The kernel counts CPU time in steps of 10 ms.
const IDLE_TIME_MIN: Duration = Duration::from_millis(200);
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);
/// The longest wait, in windows. Nodes that serve other clients never become idle.
const WAIT_WINDOWS: u32 = 2;

/// Waits until the servers are idle, and returns what they have spent. `None` if their CPU time is unknown.
pub(super) async fn wait(
    servers: &[Process],
    window: Duration,
    is_interrupted: impl Fn() -> bool,
) -> Option<Background> {
    let begun = Instant::now();
    let mut background = Background::default();
    let mut before = CpuSample::take(servers);
    loop {
        let step = Instant::now();
        tokio::time::sleep((window / 10).clamp(IDLE_TIME_MIN, IDLE_TIME_MAX)).await;
        let after = CpuSample::take(servers);
        let spent = after.since(&before, step.elapsed());
        let cpu_us = spent.all_servers()?;
        let cores = cpu_us as f64 / spent.elapsed.as_micros() as f64;
        // A child that waits for the disk uses no CPU time.
        if cores < IDLE_CORES * servers.len() as f64 && !after.has_children {
            return Some(Background { finished: true, ..background });
        }
        background.cpu_us += cpu_us;
        background.seconds = begun.elapsed().as_secs_f64();
        if begun.elapsed() >= window * WAIT_WINDOWS || is_interrupted() {
            return Some(background);
        }
        before = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::process::{Command, Stdio};

    #[tokio::test]
    async fn a_server_is_busy_until_its_child_has_ended() {
        let script = "(echo; read -r line); read -r end";
        let mut server =
            Command::new("sh").args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        server.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let servers = [Process { pid: server.id(), address: String::new(), forks: true }];
        let busy = wait(&servers, Duration::from_millis(100), || false).await.unwrap();
        assert!(!busy.finished && busy.seconds >= 0.2, "{busy:?}");
        server.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
        assert!(wait(&servers, Duration::from_secs(60), || false).await.unwrap().finished);
        server.wait().unwrap();
        assert_eq!(wait(&servers, Duration::ZERO, || false).await, None);
    }
}
