//! Creates, alters, lists and drops keyspaces.

pub(crate) mod data_type;
pub(crate) mod kind;
mod schema;

use crate::client::Client;
use crate::definitions::Recent;
use crate::dispatch::{ADMIN_READ_DEADLINE, Retry};
use crate::error::{Error, refusal};
use crate::transport::connect::ANSWER_BYTES_MAX;
use crate::transport::credentials::Channel;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{
    AlterKeyspaceRequest, CreateKeyspaceRequest, DropKeyspaceRequest, KeyspaceDefinition, KeyspaceResponse,
    ListKeyspacesRequest,
};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Response, Status};

impl Client {
    /// Creates a keyspace. The call waits up to 2 s until all reachable nodes serve it.
    ///
    /// In a cluster with regions, `regions` is the number of them that hold copies.
    ///
    /// # Errors
    /// When the keyspace exists, the definition is invalid, or no majority of the voters answers.
    pub async fn create_keyspace(&self, definition: KeyspaceDefinition) -> Result<KeyspaceResponse, Error> {
        self.create(Retry::Write, CreateKeyspaceRequest { keyspace: Some(definition), if_not_exists: false }).await
    }

    /// Creates a keyspace, unless it exists with these settings. The response's `existed` tells which was the case.
    /// The call is safe to repeat, and concurrent callers all succeed.
    ///
    /// `n`, `regions`, `r`, `w`, `durability`, `validator` and a plugin's version are compared only if `definition`
    /// has them.
    ///
    /// # Errors
    /// `EXISTS` when the keyspace has other settings. Also when the definition is invalid, or no majority of the voters
    /// answers.
    pub async fn create_keyspace_if_not_exists(
        &self,
        definition: KeyspaceDefinition,
    ) -> Result<KeyspaceResponse, Error> {
        self.create(Retry::Once, CreateKeyspaceRequest { keyspace: Some(definition), if_not_exists: true }).await
    }

    async fn create(&self, retry: Retry, request: CreateKeyspaceRequest) -> Result<KeyspaceResponse, Error> {
        let ask = |mut admin: AdminClient<Channel>| {
            let request = request.clone();
            async move { admin.create_keyspace(request).await }
        };
        self.change_keyspace(retry, ask).await
    }

    /// Changes those settings of a keyspace that `changes` has. An empty `validator` removes the present one.
    ///
    /// # Errors
    /// When the keyspace does not exist, a setting is invalid or can't change, or no majority of the voters answers.
    /// `UNCONFIRMED` when a member may still follow the old rules.
    pub async fn alter_keyspace(&self, changes: KeyspaceDefinition) -> Result<KeyspaceResponse, Error> {
        let ask = |mut admin: AdminClient<Channel>| {
            let request = AlterKeyspaceRequest { keyspace: Some(changes.clone()), ..AlterKeyspaceRequest::default() };
            async move { admin.alter_keyspace(request).await }
        };
        let altered = self.change_keyspace(Retry::Write, ask).await?;
        if !altered.waits.is_empty() {
            let message = format!(
                "the keyspace was changed, but the nodes {:?} may keep its old rules until they hear of that",
                altered.waits
            );
            return Err(refusal(Code::DeadlineExceeded, "UNCONFIRMED", &message).into());
        }
        Ok(altered)
    }

    /// The keyspaces that the user may see, as one node knows them.
    ///
    /// # Errors
    /// When no node answers.
    pub async fn list_keyspaces(&self) -> Result<Vec<KeyspaceResponse>, Error> {
        if self.is_pipelined { self.list_keyspaces_hedged().await } else { self.list_keyspaces_of_last_node().await }
    }

    /// Asks the node that has answered last, so that the list agrees with that answer.
    pub(crate) async fn list_keyspaces_of_last_node(&self) -> Result<Vec<KeyspaceResponse>, Error> {
        let ask = |mut admin: AdminClient<Channel>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
        let list = self.admin(Retry::Read, ask).await?.keyspaces;
        self.definitions.keep(Some(&list));
        Ok(list)
    }

    async fn list_keyspaces_hedged(&self) -> Result<Vec<KeyspaceResponse>, Error> {
        let ask = |channel| async move {
            let mut admin = AdminClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
            admin.list_keyspaces(ListKeyspacesRequest {}).await
        };
        self.await_routes().await?;
        let deadline = Some(self.deadline_ms.map_or(ADMIN_READ_DEADLINE, Duration::from_millis));
        let retries = self.begin_call(deadline);
        let list = loop {
            match self.read_hedged(&retries, None, deadline, ask).await {
                Err(error) if self.wait_for_next_round(&retries, &error).await => {}
                result => break result?.keyspaces,
            }
        };
        self.definitions.keep(Some(&list));
        Ok(list)
    }

    /// The settings of a keyspace. Recent ones serve if they are as the caller expects. `None` if the keyspace does not
    /// exist, or a proxy passes on only the service `Kv`.
    pub(crate) async fn definition(
        &self,
        name: &str,
        is_expected: impl Fn(&KeyspaceDefinition) -> bool,
    ) -> Result<Option<Arc<KeyspaceDefinition>>, Error> {
        let mut place = None;
        loop {
            match self.definitions.recent(name) {
                Some(Recent::Listed(definition)) if is_expected(&definition) => return Ok(Some(definition)),
                Some(Recent::Denied) => return Ok(None),
                _ if place.is_some() => break,
                _ => {
                    let limit = self.queue_wait_for(self.deadline_ms.map(Duration::from_millis)) / 2;
                    place = Some(self.queues.admit_lookup(name, limit).await);
                }
            }
        }
        match Box::pin(self.list_keyspaces_hedged()).await {
            Ok(list) => Ok(list.into_iter().filter_map(|one| one.keyspace).find(|one| one.name == name).map(Arc::new)),
            Err(error) if error.is_denied() => {
                self.definitions.keep(None);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes a keyspace with all its data, and returns its last definition.
    ///
    /// # Errors
    /// `UNKNOWN_KEYSPACE` when there is none of that name. Also when no majority of the voters answers.
    pub async fn drop_keyspace(&self, name: &str) -> Result<KeyspaceResponse, Error> {
        let ask = |mut admin: AdminClient<Channel>| async move {
            admin.drop_keyspace(DropKeyspaceRequest { keyspace: name.to_owned(), planned_in: None }).await
        };
        self.change_keyspace(Retry::Write, ask).await
    }

    async fn change_keyspace<F>(
        &self,
        retry: Retry,
        ask: impl Fn(AdminClient<Channel>) -> F,
    ) -> Result<KeyspaceResponse, Error>
    where
        F: Future<Output = Result<Response<KeyspaceResponse>, Status>>,
    {
        if self.is_pipelined {
            self.turn_to_fastest().await;
        }
        let changed = self.admin(retry, ask).await?;
        // A name may now belong to a keyspace of another kind.
        self.plain_keyspaces.write().clear();
        self.definitions.forget();
        if let Some(routes) = self.routes() {
            routes.outdated.notify_one();
        }
        Ok(changed)
    }
}
