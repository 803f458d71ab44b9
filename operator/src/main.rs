//! The program `mks-operator`.

use anyhow::{Context as _, bail};
use clap::Parser;
use clap::builder::NonEmptyStringValueParser;
use mks_operator::control::{self, Defaults};
use mks_operator::lease::LeaderElection;
use mks_operator::metrics::Metrics;
use std::net::SocketAddr;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Runs a cluster of my-key-store for each resource of the kind MyKeyStore
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Run only the stores of these namespaces; the default is all
    #[arg(long, value_name = "NAME[,NAME]", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    namespaces: Vec<String>,
    /// Image of a new store that names none
    #[arg(long, value_name = "IMAGE", default_value = concat!("localhost/mks:", env!("CARGO_PKG_VERSION")))]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    default_image: String,
    /// Group that owns the volumes and Secrets of a pod. Leave it out where the platform sets one, as OpenShift does
    #[arg(long, value_name = "ID")]
    fs_group: Option<i64>,
    /// Where to serve /metrics and /health
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
    /// Name of this replica in the Lease; no other one may have it
    #[arg(long, env = "POD_NAME", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    identity: String,
    /// Log level: error, warn, info, debug, or directives such as info,mks_operator=debug
    #[arg(long, default_value = "info", value_parser = log_level)]
    log_level: String,
}

/// The logger would take an unknown level for the name of a module, and log nothing else.
fn log_level(text: &str) -> Result<String, &'static str> {
    let is_known = |part: &str| part.contains('=') || part.starts_with("mks_") || part.parse::<LevelFilter>().is_ok();
    if text.is_empty() || !text.split(',').all(is_known) {
        return Err("use error, warn, info or debug, and MODULE=LEVEL for single modules");
    }
    Ok(text.to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let Arguments { namespaces, default_image, fs_group, listen, identity, log_level } = Arguments::parse();
    // The tracing spans of kube would make each log line three times as long.
    let filter = EnvFilter::try_new(format!("kube_runtime=warn,{log_level}")).context("can't use --log-level")?;
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let client = kube::Client::try_default()
        .await
        .context("can't find a Kubernetes cluster; run in a pod, or set KUBECONFIG")?;
    let listener = mks_tls::listen(listen).await.with_context(|| format!("can't listen on {listen}"))?;
    let metrics = Metrics::default();
    let mut election = LeaderElection::new(client.clone(), identity);
    tokio::spawn(metrics.clone().serve(listener));
    let lead = async {
        election.win().await;
        tracing::info!(?namespaces, "this replica has the Lease, and runs the stores");
        metrics.leads.set(1);
        let defaults = Defaults { image: default_image, fs_group };
        tokio::select! {
            () = election.hold() => {}
            () = control::run(client, &namespaces, defaults, metrics) => {}
        }
    };
    tokio::select! {
        () = lead => bail!("this replica could not renew its Lease, so it stops. The stores keep serving"),
        _ = terminate.recv() => {}
    }
    election.release().await;
    Ok(())
}
