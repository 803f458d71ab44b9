//! The commands `login`, `logout`, `password` and `whoami`, and the password prompt.

use super::Access;
use super::mode::word;
use crate::rpc::credentials::{SavedLogin, check_secrets, with_token};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units::moment;
use anyhow::{Context as _, ensure};
use clap::Args;
use console::Term;
use mks_client::{Client, Retry};
use mks_proto::v1::{ChangePasswordRequest, LoginRequest, LoginResponse};
use serde_json::json;
use std::io::{ErrorKind, IsTerminal as _, stdin};

/// `mks login`
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// User name. The password comes from a prompt, or from stdin
    user: String,
    /// Print the login token, and do not save it
    #[arg(long)]
    print: bool,
}

/// Reads a password from a prompt or stdin. Never from an argument, which other users of the machine could see.
fn read_password(prompt: &str) -> anyhow::Result<String> {
    let password = if stdin().is_terminal() {
        Term::stderr().write_str(prompt).and_then(|()| Term::stderr().read_secure_line())
    } else {
        stdin().lines().next().transpose().map(Option::unwrap_or_default)
    };
    let password = password.context("can't read the password")?.trim_start_matches('\u{feff}').to_owned();
    ensure!(!password.is_empty(), "the password is empty; type it at the prompt, or send it as one line on stdin");
    Ok(password)
}

pub(super) fn read_new_password() -> anyhow::Result<String> {
    let password = read_password("New password: ")?;
    ensure!(!stdin().is_terminal() || read_password("Repeat it: ")? == password, "the passwords differ; try again");
    Ok(password)
}

pub(super) async fn login(
    client: &Client,
    LoginArgs { user, print }: LoginArgs,
    output: &Output,
) -> Result<(), Failure> {
    check_secrets(client)?;
    let password = read_password(&format!("Password of {user}: "))?;
    let ask = |mut access: Access| {
        let request = LoginRequest { user: user.clone(), password: password.clone() };
        async move { access.login(request).await }
    };
    let LoginResponse { token, expires_ms } = client.access(Retry::Read, ask).await?;
    if print {
        return output.result(&json!({ "user": user, "token": token, "expires_ms": expires_ms }), |_| token.clone());
    }
    let members = with_token(client, &token)?.members().await?.into_iter().map(|member| member.client_address);
    let addresses = members.chain(client.addresses().iter().cloned()).collect();
    let path = SavedLogin { addresses, tls: client.credentials().has_tls(), token }.save()?;
    output.result(&json!({ "user": user, "expires_ms": expires_ms, "file": path.display().to_string() }), |_| {
        format!("logged in as {user} until {} UTC; the token is in {}", moment(expires_ms), path.display())
    })
}

pub(super) async fn change_password(client: &Client, output: &Output) -> Result<(), Failure> {
    check_secrets(client)?;
    let me = super::whoami(client).await?;
    let old_password = read_password(&format!("Old password of {}: ", me.user))?;
    let request = ChangePasswordRequest { old_password, new_password: read_new_password()? };
    let ask = |mut access: Access| {
        let request = request.clone();
        async move { access.change_password(request).await }
    };
    let summary = client.access(Retry::Write, ask).await?.summary;
    output.result(&json!({ "changed": summary }), |_| {
        format!(
            "the password was changed, and your saved logins are no longer valid; log in again with `mks login {}`",
            me.user
        )
    })
}

pub(super) fn logout(output: &Output) -> Result<(), Failure> {
    let path = SavedLogin::path()?;
    let deleted = match std::fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        removed => removed.map(|()| true).with_context(|| format!("can't delete {}", path.display()))?,
    };
    let text = if deleted { "deleted the saved login" } else { "there is no saved login" };
    output.result(&json!({ "deleted": deleted }), |_| text.to_owned())
}

pub(super) async fn whoami(client: &Client, output: &Output) -> Result<(), Failure> {
    let me = super::whoami(client).await?;
    let mode = word(me.mode());
    output.result(&json!({ "user": me.user, "credential": me.credential, "grants": me.grants, "mode": mode }), |_| {
        let grants = if me.grants.is_empty() { "none".to_owned() } else { me.grants.join(", ") };
        format!("user {}, by {}\ngrants: {grants}\naccess control: {mode}", me.user, me.credential)
    })
}
