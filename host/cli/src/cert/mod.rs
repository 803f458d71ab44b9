//! `mks cert`: a private CA in a directory, and the certificates of nodes and users.

mod directory;
mod show;
mod init;

use crate::access;
use crate::rpc::credentials::CERT_FILE;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units;
use anyhow::ensure;
use clap::{Args, Subcommand};
use directory::CaDirectory;
use init::NodeHosts;
use mks_client::Client;
use mks_logic::cluster::access::Access;
use mks_proto::v1::change_access_request::Change;
use mks_tls::{KeyId, Name, Validity, read_certificates};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    #[command(flatten)]
    Local(LocalCommand),
    /// Revoke all certificates of one key in the cluster, and end their connections
    Revoke(RevokeArgs),
}

/// Commands that need no cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum LocalCommand {
    /// Create a CA, a cluster key, an admin certificate, and each node's certificate and configuration
    Init(init::InitArgs),
    /// Issue a certificate for a node
    Node {
        #[command(flatten)]
        issue: IssueArgs,
        /// The node's id, and the hosts under which clients reach it
        #[arg(value_name = "ID=HOST[,HOST]")]
        node: NodeHosts,
    },
    /// Issue a certificate for a user; `mks user add` gives the user rights
    User {
        #[command(flatten)]
        issue: IssueArgs,
        /// User name
        name: String,
    },
    /// Extend certificates with their current keys, and the CA if it would expire before them
    Renew {
        #[command(flatten)]
        ca: CaArgs,
        /// Subdirectories to renew, such as node-1 or admin [default: all]
        holders: Vec<PathBuf>,
    },
    /// Show the holders, hosts, expiry dates and key ids of certificates
    Show {
        /// Certificate files, or directories that have them
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    /// Directory of the CA
    directory: PathBuf,
    /// Time until the certificates of nodes and users expire
    #[arg(long, default_value = "730d", value_name = "TIME", value_parser = units::lifetime)]
    lifetime: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    #[command(flatten)]
    ca: CaArgs,
    /// Replace an existing certificate and its key
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// A certificate file, its directory, or a key id from `mks cert show` or the audit log
    certificate: PathBuf,
    /// Make the certificates valid again
    #[arg(long)]
    undo: bool,
}

pub(crate) fn run_local(command: &LocalCommand, output: &Output) -> Result<(), Failure> {
    match command {
        LocalCommand::Init(args) => init::init(args, output),
        LocalCommand::Node { issue, node } => issue.run(&Name::Node(node.id), &node.certified_hosts(), output),
        LocalCommand::User { issue, name } => {
            Access::check_user_name(name).map_err(|refusal| Failure::Usage(refusal.to_string()))?;
            issue.run(&Name::User(name.clone()), &[], output)
        }
        LocalCommand::Renew { ca, holders } => {
            let renewed = CaDirectory::open(&ca.directory)?.renew(holders, Validity::lasting(ca.lifetime))?;
            show::show(&renewed, "Copy tls.crt and ca.crt to their holders. Nodes load them without a restart.", output)
        }
        LocalCommand::Show { paths } => show::show(paths, "", output),
    }
}

impl IssueArgs {
    fn run(&self, name: &Name, hosts: &[String], output: &Output) -> Result<(), Failure> {
        let directory = CaDirectory::open(&self.ca.directory)?;
        let place = directory.path_of(name);
        if place.exists() && !self.replace {
            return Err(Failure::Usage(format!(
                "{} exists and was not changed. `mks cert renew` extends it; --replace creates a new key",
                place.display()
            )));
        }
        let before =
            key_in(&place).map(|key| format!("\nThe previous one is valid until you run: mks cert revoke {key}"));
        directory.issue(name, hosts, Validity::lasting(self.ca.lifetime))?;
        let next = format!("Copy the files in {} to {name}.{}", place.display(), before.unwrap_or_default());
        show::show(&[place.join(CERT_FILE)], &next, output)
    }
}

fn key_in(path: &Path) -> anyhow::Result<KeyId> {
    let file = if path.is_dir() { path.join(CERT_FILE) } else { path.to_owned() };
    let certificate = read_certificates(&file)?.swap_remove(0);
    ensure!(certificate.name.is_some(), "{} names no node or user. Remove a CA from tls.ca instead", file.display());
    Ok(certificate.key)
}

pub(crate) async fn revoke(client: &Client, args: &RevokeArgs, output: &Output) -> Result<(), Failure> {
    let key = args.certificate.to_string_lossy().parse().or_else(|_| key_in(&args.certificate))?.to_string();
    access::change(client, if args.undo { Change::RestoreKey(key) } else { Change::RevokeKey(key) }, output).await
}
