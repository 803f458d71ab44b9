//! `mks backup` and `mks restore`. The crate `mks_backup` accesses the repository, and these modules the cluster.

mod place;
mod nodes;
mod state;
mod schedule;
mod holds;
mod inspect;
mod delete;
mod create;
mod items;
mod history;
mod restore;

pub(super) use items::BackupItems;
pub(super) use place::{HEADING, TargetArgs};
pub(super) use restore::{RestoreArgs, restore};
pub(super) use state::{status_json, status_text};

use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Subcommand;
use mks_backup::LATEST;
use mks_client::Client;
use place::FromArgs;

/// `mks backup`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Back up the cluster. Only data that changed is sent, and the same command resumes an interrupted backup
    Create(create::CreateArgs),
    /// Show the backups of a repository
    List(FromArgs),
    /// Show what a backup holds
    Show {
        /// Name of the backup, or `latest`
        name: String,
        #[command(flatten)]
        from: FromArgs,
    },
    /// Show a key in each backup
    History(history::HistoryArgs),
    /// Check that a backup can be restored. The exit code is 1 if it is damaged
    Verify {
        /// Name of the backup
        #[arg(default_value = LATEST)]
        name: String,
        /// Read and check all content, and not only that the files exist
        #[arg(long)]
        deep: bool,
        #[command(flatten)]
        from: FromArgs,
    },
    /// Delete a backup, and the data that no other backup needs
    Delete {
        /// Name of the backup
        name: String,
        /// Delete it even if an interrupted restore needs it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        from: FromArgs,
    },
    /// Show, set or remove the schedules by which the cluster backs itself up
    Schedule(schedule::ScheduleArgs),
}

pub(super) async fn backup(client: &Client, command: &BackupCommand, output: &Output) -> Result<(), Failure> {
    match command {
        BackupCommand::Create(args) => create::create(client, args, output).await,
        BackupCommand::List(from) => inspect::list(&from.open().await?, output).await,
        BackupCommand::Show { name, from } => inspect::show(&from.open().await?, name, output).await,
        BackupCommand::History(args) => history::history(args, output).await,
        BackupCommand::Verify { name, deep, from } => inspect::verify(&from.open().await?, name, *deep, output).await,
        BackupCommand::Delete { name, force, from } => {
            delete::delete(&from.open().await?, name, *force, client, output).await
        }
        BackupCommand::Schedule(args) => schedule::schedule(client, args, output).await,
    }
}
