//! Shows the progress of a long-running task of a node, such as a repair or a scrub.

use super::failure::Failure;
use super::output::progress;
use anyhow::anyhow;
use tonic::Streaming;

/// Reads a node's progress stream to its end, and shows a progress bar labelled `doing`. `left` extracts the remaining
/// work from a message. Returns the last message.
///
/// # Errors
/// Fails if the node reports that the task has failed, or if the stream ends early. In the second case the task, named
/// `what` in the error, continues as long as the node runs.
pub(crate) async fn follow<T: Default>(
    mut steps: Streaming<T>,
    doing: &'static str,
    what: &str,
    left: impl Fn(&T) -> u64,
) -> Result<T, Failure> {
    let lost = |reason: &str| {
        Failure::Local(anyhow!(
            "the node stopped reporting progress ({reason}). The {what} continues if the node is still running; to \
             see its result, run the command again"
        ))
    };
    let bar = progress(doing, Some(0));
    let mut last = T::default();
    loop {
        match steps.message().await {
            Ok(Some(step)) => {
                bar.set_length(bar.length().unwrap_or(0).max(left(&step)));
                bar.set_position(bar.length().unwrap_or(0) - left(&step));
                last = step;
            }
            Ok(None) if left(&last) == 0 => break,
            Ok(None) => return Err(lost("the stream ended")),
            Err(status) if mks_proto::detail_of(&status).is_some() => return Err(Failure::Request(status.into())),
            Err(status) => return Err(lost(status.message())),
        }
    }
    bar.finish_and_clear();
    Ok(last)
}
