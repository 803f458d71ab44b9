//! Reads from the service `Admin` for commands that have `--deadline`.

use mks_client::{Channel, Client, Error, Retry};
use mks_proto::v1::admin_client::AdminClient;
use std::time::Duration;
use tonic::{Response, Status};

/// Sends a read. Each node gets `deadline` to answer, or else the client's default for reads.
pub(crate) async fn read_admin<T, F>(
    client: &Client,
    deadline: Option<Duration>,
    ask: impl Fn(AdminClient<Channel>) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    match deadline {
        Some(_) => client.admin_within(Retry::Read, deadline, ask).await,
        None => client.admin(Retry::Read, ask).await,
    }
}
