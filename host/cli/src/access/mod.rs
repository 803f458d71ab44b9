//! Commands for access control.

mod last_admin;
mod mode;
mod login;
mod roles;
mod tokens;
mod users;

use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Subcommand;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::access_client::AccessClient;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::{
    ChangeAccessRequest, ChangeAccessResponse, ListAccessRequest, ListAccessResponse, WhoamiRequest, WhoamiResponse,
};
use serde_json::json;

type Access = AccessClient<Channel>;

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Log in with a password; later commands use the login for an hour
    Login(login::LoginArgs),
    /// Delete the saved login
    Logout,
    /// Show your user and its rights
    Whoami,
    /// Change your own password. The old and the new one come from prompts, or from two lines of stdin
    Password,
    /// Add, alter, remove and list users
    #[command(subcommand)]
    User(users::UserCommand),
    /// Grant and revoke the rights of roles
    #[command(subcommand)]
    Role(roles::RoleCommand),
    /// Create, revoke and list API tokens
    #[command(subcommand)]
    Token(tokens::TokenCommand),
    /// Show or set whether the cluster enforces rights, and list the requests that it would refuse
    Access(mode::ModeArgs),
}

pub(crate) async fn run(client: &Client, command: AccessCommand, output: &Output) -> Result<(), Failure> {
    match command {
        AccessCommand::Login(args) => login::login(client, args, output).await,
        AccessCommand::Logout => login::logout(output),
        AccessCommand::Whoami => login::whoami(client, output).await,
        AccessCommand::Password => login::change_password(client, output).await,
        AccessCommand::User(command) => users::run(client, command, output).await,
        AccessCommand::Role(command) => roles::run(client, command, output).await,
        AccessCommand::Token(command) => tokens::run(client, command, output).await,
        AccessCommand::Access(args) => mode::run(client, &args, output).await,
    }
}

/// Sends an access change, and prints the node's summary of it.
pub(crate) async fn change(client: &Client, change: Change, output: &Output) -> Result<(), Failure> {
    print_summary(send(client, change).await?, output)
}

fn print_summary(ChangeAccessResponse { summary, .. }: ChangeAccessResponse, output: &Output) -> Result<(), Failure> {
    output.result(&json!({ "changed": summary }), |_| summary.clone())
}

async fn send(client: &Client, change: Change) -> Result<ChangeAccessResponse, Failure> {
    let ask = |mut access: Access| {
        let request = ChangeAccessRequest { change: Some(change.clone()) };
        async move { access.change(request).await }
    };
    Ok(client.access(Retry::Write, ask).await?)
}

async fn whoami(client: &Client) -> Result<WhoamiResponse, Failure> {
    Ok(client.access(Retry::Read, |mut access: Access| async move { access.whoami(WhoamiRequest {}).await }).await?)
}

async fn list(client: &Client) -> Result<ListAccessResponse, Failure> {
    Ok(client.access(Retry::Read, |mut access: Access| async move { access.list(ListAccessRequest {}).await }).await?)
}
