//! Handles nodes of older releases, which lack some calls.

use tonic::{Code, Response, Status};

/// The error for a node that lacks the calls for regions.
pub(crate) const NO_REGIONS: &str = "this node knows no regions: it runs an older release, or the address is not its \
                                     client port. Nothing was changed; `mks status` shows the node's release";

/// Turns the error of a node that does not implement a call into the answer `None`, so that no other node is tried.
pub(crate) fn if_supported<T>(answer: Result<Response<T>, Status>) -> Result<Response<Option<T>>, Status> {
    match answer {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
        answer => answer.map(|response| response.map(Some)),
    }
}
