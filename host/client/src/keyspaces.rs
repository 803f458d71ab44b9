//! Creates, lists and drops keyspaces.

use crate::client::{Client, Retry};
use crate::error::Error;
use crate::transport::credentials::Channel;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{
    CreateKeyspaceRequest, DropKeyspaceRequest, KeyspaceDefinition, KeyspaceResponse, ListKeyspacesRequest,
};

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
        self.admin(retry, ask).await.inspect(|_| self.forget_keyspaces())
    }

    /// The keyspaces that the user may see, as one node knows them.
    ///
    /// # Errors
    /// When no node answers.
    pub async fn list_keyspaces(&self) -> Result<Vec<KeyspaceResponse>, Error> {
        let ask = |mut admin: AdminClient<Channel>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
        Ok(self.admin(Retry::Read, ask).await?.keyspaces)
    }

    /// Deletes a keyspace with all its data, and returns its last definition.
    ///
    /// # Errors
    /// `UNKNOWN_KEYSPACE` when there is none of that name. Also when no majority of the voters answers.
    pub async fn drop_keyspace(&self, name: &str) -> Result<KeyspaceResponse, Error> {
        let ask = |mut admin: AdminClient<Channel>| async move {
            admin.drop_keyspace(DropKeyspaceRequest { keyspace: name.to_owned(), planned_in: None }).await
        };
        self.admin(Retry::Write, ask).await.inspect(|_| self.forget_keyspaces())
    }

    /// A name may now belong to a keyspace of another kind.
    fn forget_keyspaces(&self) {
        self.plain_keyspaces.write().clear();
        self.counter_keyspaces.write().clear();
        if let Some(routes) = self.routes() {
            routes.outdated.notify_one();
        }
    }
}
