//! `mks user`

use super::last_admin::{self, Consent};
use super::login::read_new_password;
use super::{Change, change, list};
use crate::rpc::credentials::check_secrets;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::units;
use clap::{Args, Subcommand};
use mks_client::Client;
use mks_proto::v1::{UserInfo, UserSettings};
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user, who can authenticate with a certificate, an API token or a password
    Add {
        #[command(flatten)]
        user: UserArgs,
        /// Take the name of a removed user. Certificates of that user become valid again, unless you have revoked them
        #[arg(long)]
        reuse_name: bool,
    },
    /// Change a user; options that you leave out keep their value
    Alter(AlterArgs),
    /// Remove a user, and revoke its API tokens
    Remove {
        /// User name
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Show all users
    List,
}

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    /// User name
    name: String,
    /// Give the user this role; `admin` has all rights
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    role: Vec<String>,
    /// Set a password, from a prompt or from stdin. This ends the user's logins
    #[arg(long)]
    password: bool,
    /// Rate limit on each node; 0 removes it
    #[arg(long, value_name = "COUNT")]
    operations_per_second: Option<u64>,
    /// Rate limit for keys and values on each node, such as 10MB; 0 removes it
    #[arg(long, value_name = "SIZE", value_parser = mks_format::size::parse)]
    bytes_per_second: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    #[command(flatten)]
    user: UserArgs,
    /// Remove this role from the user
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    remove_role: Vec<String>,
    /// Remove the password. This ends the user's logins
    #[arg(long, conflicts_with = "password")]
    no_password: bool,
    /// Refuse all credentials of the user
    #[arg(long)]
    disable: bool,
    /// Undo --disable
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    #[command(flatten)]
    consent: Consent,
}

impl UserArgs {
    fn settings(self, client: &Client) -> Result<UserSettings, Failure> {
        if self.password {
            check_secrets(client)?;
        }
        Ok(UserSettings {
            name: self.name,
            password: self.password.then(read_new_password).transpose()?,
            add_roles: self.role,
            operations_per_second: self.operations_per_second,
            bytes_per_second: self.bytes_per_second,
            ..UserSettings::default()
        })
    }
}

impl AlterArgs {
    fn settings(self, client: &Client) -> Result<UserSettings, Failure> {
        let mut settings = self.user.settings(client)?;
        settings.password = self.no_password.then(String::new).or(settings.password);
        settings.remove_roles = self.remove_role;
        settings.disabled = (self.disable || self.enable).then_some(self.disable);
        if settings == (UserSettings { name: settings.name.clone(), ..UserSettings::default() }) {
            return Err(Failure::Usage("name what to change; see `mks user alter --help`".into()));
        }
        Ok(settings)
    }
}

pub(super) async fn run(client: &Client, command: UserCommand, output: &Output) -> Result<(), Failure> {
    match command {
        UserCommand::Add { user, reuse_name } => {
            change(client, Change::AddUser(UserSettings { reuse_name, ..user.settings(client)? }), output).await
        }
        UserCommand::Alter(args @ AlterArgs { consent, .. }) => {
            last_admin::change(client, Change::AlterUser(args.settings(client)?), consent, output).await
        }
        UserCommand::Remove { name, consent } => {
            last_admin::change(client, Change::RemoveUser(name), consent, output).await
        }
        UserCommand::List => {
            let users = list(client).await?.users;
            output.result(&users.iter().map(user_json).collect::<Value>(), |_| users_text(&users))
        }
    }
}

fn user_json(user: &UserInfo) -> Value {
    json!({
        "name": user.name, "roles": user.roles, "has_password": user.has_password, "disabled": user.disabled,
        "operations_per_second": user.operations_per_second, "bytes_per_second": user.bytes_per_second,
    })
}

fn users_text(users: &[UserInfo]) -> String {
    let mut rows = table(&["user", "roles", "password", "disabled", "operations/s", "bytes/s"]);
    let yes = |holds: bool| if holds { "yes" } else { "no" }.to_owned();
    let limit = |rate, text: fn(u64) -> String| if rate == 0 { "no limit".to_owned() } else { text(rate) };
    for user in users {
        rows.add_row([
            user.name.clone(),
            user.roles.join(", "),
            yes(user.has_password),
            yes(user.disabled),
            limit(user.operations_per_second, |rate| rate.to_string()),
            limit(user.bytes_per_second, units::bytes),
        ]);
    }
    rows.to_string()
}
