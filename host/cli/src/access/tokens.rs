//! `mks token`

use super::{Access, Change, change, list, print_summary, send, whoami};
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::units;
use clap::Subcommand;
use mks_client::{Client, Retry};
use mks_os::clock::wall_ms;
use mks_proto::v1::{AccountRequest, CreateTokenRequest, RevokeTokenRequest, TokenInfo, TokenSettings};
use mks_runtime::security::bearer::token_id;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create an API token, and print it once
    Create {
        /// The token never has more rights than this user (default: your own)
        user: Option<String>,
        /// Narrow the token to the rights of this role
        #[arg(long, value_name = "ROLE", value_delimiter = ',')]
        role: Vec<String>,
        /// Time until the token expires
        #[arg(long, default_value = "90d", value_name = "TIME", value_parser = units::lifetime)]
        lifetime: Duration,
    },
    /// Revoke an API token
    Revoke {
        /// The id of the token, or the whole token
        id: String,
    },
    /// Show API tokens without their secrets: your own, or with the right `users` all
    List,
}

pub(super) async fn run(client: &Client, command: TokenCommand, output: &Output) -> Result<(), Failure> {
    // Users without the right `users` have separate calls for their own tokens. Without a valid credential, the
    // administrators' call gives the better error.
    let me = whoami(client).await.ok();
    let only_own = me.as_ref().is_some_and(|me| !me.grants.iter().any(|grant| grant == "users"));
    match command {
        TokenCommand::Create { user, role: roles, lifetime } => {
            let lifetime_ms = lifetime.as_millis() as u64;
            let made = match user.filter(|user| !only_own || me.is_none_or(|me| me.user != *user)) {
                Some(user) => send(client, Change::CreateToken(TokenSettings { user, roles, lifetime_ms })).await?,
                None => {
                    let request = &CreateTokenRequest { roles, lifetime_ms };
                    let ask = |mut access: Access| async move { access.create_token(request.clone()).await };
                    client.access(Retry::Write, ask).await?
                }
            };
            if !output.is_json() {
                output.remark(&format!("{}; it expires in {}", made.summary, units::span(lifetime_ms)));
            }
            let id = token_id(&made.token).map(|id| format!("{id:016x}"));
            output.result(&json!({ "id": id, "token": made.token }), |_| made.token.clone())
        }
        TokenCommand::Revoke { id } if only_own => {
            let request = &RevokeTokenRequest { id };
            let ask = |mut access: Access| async move { access.revoke_token(request.clone()).await };
            print_summary(client.access(Retry::Write, ask).await?, output)
        }
        TokenCommand::Revoke { id } => change(client, Change::RevokeToken(id), output).await,
        TokenCommand::List => {
            let own = |mut access: Access| async move { access.account(AccountRequest {}).await };
            let tokens =
                if only_own { client.access(Retry::Read, own).await?.tokens } else { list(client).await?.tokens };
            let mut rows = table(&["id", "user", "grants", "expires (UTC)"]);
            rows.add_rows(tokens.iter().map(row));
            output.result(&tokens.iter().map(token_json).collect::<Value>(), |_| rows.to_string())
        }
    }
}

fn token_json(token: &TokenInfo) -> Value {
    json!({ "id": token.id, "user": token.user, "grants": token.grants, "expires_ms": token.expires_ms })
}

fn row(token: &TokenInfo) -> [String; 4] {
    let expired = if token.expires_ms <= wall_ms() { " (expired)" } else { "" };
    [token.id.clone(), token.user.clone(), token.grants.join(", "), units::moment(token.expires_ms) + expired]
}
