//! Turns a JSON Schema into a validator.

use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::{Error, refusal};
use crate::transport::credentials::Channel;
use bytes::Bytes;
use futures_util::stream;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{InstallPluginRequest, ListPluginsRequest, Plugin};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Response, Status};

const VALIDATOR: &str = "json-schema";
/// Each node compiles the validator when it is first used, whatever the client's timeout is.
const INSTALL_WAIT: Duration = Duration::from_mins(2);

impl Client {
    /// Installs the built-in validator `json-schema` with this schema, and returns its name for the `validator` of
    /// `keyspace`. If that keyspace has a schema already, its further parameters are kept.
    ///
    /// The call is safe to repeat. It needs the right `plugins`, and all members must be up.
    ///
    /// # Errors
    /// When the schema is invalid, or not all members have the validator after two minutes.
    pub async fn install_schema(&self, keyspace: &str, schema: Bytes) -> Result<String, Error> {
        let list = |mut admin: AdminClient<Channel>| async move { admin.list_plugins(ListPluginsRequest {}).await };
        self.turn_to_fastest().await;
        let is_present =
            |plugin: &Plugin| plugin.name == VALIDATOR && plugin.keyspaces.iter().any(|one| one == keyspace);
        let present = self.admin(Retry::Read, list).await?.plugins.into_iter().find(is_present);
        let mut parameters = present.map(|plugin| plugin.parameters).unwrap_or_default();
        parameters.insert("schema".to_owned(), schema);
        let request =
            InstallPluginRequest { base: VALIDATOR.to_owned(), parameters, ..InstallPluginRequest::default() };
        let patient = self.clone().with_timeout(2 * INSTALL_WAIT);
        let plugin = patient.admin_within(Retry::Read, Some(2 * INSTALL_WAIT), |admin| install(admin, request.clone()));
        let plugin = plugin.await?;
        if plugin.armed.is_none() {
            let message = format!(
                "the nodes {:?} do not have the validator for this schema yet. The keyspace was not changed; try again \
                 when all members are up",
                plugin.waits
            );
            return Err(refusal(Code::FailedPrecondition, "NOT_ARMED", &message).into());
        }
        Ok(format!("{}@{}", plugin.name, plugin.version))
    }
}

/// Follows an installation until it ends or stalls, and returns the last state of its plugin.
async fn install(mut admin: AdminClient<Channel>, request: InstallPluginRequest) -> Result<Response<Plugin>, Status> {
    let mut steps = admin.install_plugin(stream::iter([request])).await?.into_inner();
    let mut plugin = Plugin::default();
    let follow = async {
        while let Some(step) = steps.message().await? {
            plugin = step.plugin.unwrap_or_default();
        }
        Ok::<_, Status>(())
    };
    timeout(INSTALL_WAIT, follow).await.unwrap_or(Ok(()))?;
    Ok(Response::new(plugin))
}
