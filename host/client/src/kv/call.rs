//! One read or write with all its rounds. A round ranks the nodes, and asks each of them at most once.

use crate::choice::Needs;
use crate::client::Client;
use crate::dispatch::Retry;
use crate::error::{Change, Error, may_have_happened};
use crate::message::request_id::has_time;
use crate::resend::{History, Plan};
use crate::session::Turn;
use crate::transport::budget::{DEFAULT_PATIENCE, Retries};
use crate::transport::link::{link_to, send_over};
use crate::transport::operation::{fill_options, has_condition, keys_of, names_region, read_options, write_options};
use crate::transport::routes::{KeyspaceKind, keyspace_of};
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{
    ApplyResponse, BatchResponse, GetResponse, KeyspaceDefinition, TransactResponse, ViewResponse, WriteResponse,
};
use std::pin::pin;
use std::time::Duration;

/// What all rounds of a read or a write have in common.
#[derive(Clone, Copy, Debug)]
struct Call<'a> {
    retry: Retry,
    deadline: Option<Duration>,
    kind: Option<KeyspaceKind>,
    /// The request id, if the caller has chosen it.
    caller_id: Option<&'a [u8]>,
    /// Whether the caller has named a region.
    has_region: bool,
    retries: &'a Retries<'a>,
}

/// Gives the id of a write to each error whose outcome is unknown, also to those of items.
fn with_request_id(result: Result<Answer, Error>, id: &[u8]) -> Result<Answer, Error> {
    let mut answer = result.map_err(|error| error.with_request_id(id))?;
    if let Answer::Batch(batch) = &mut answer {
        for item in &mut batch.results {
            if let Some(ItemResult::Error(detail)) = &mut item.result
                && may_have_happened(detail)
            {
                detail.request_id = id.to_vec().into();
            }
        }
    }
    Ok(answer)
}

impl Client {
    pub(super) async fn call(&self, retry: Retry, mut operation: Operation) -> Result<Answer, Error> {
        self.follow_region(names_region(&mut operation), operation, |operation| self.call_in_region(retry, operation))
            .await
    }

    async fn call_in_region(&self, retry: Retry, mut operation: Operation) -> Result<Answer, Error> {
        let session = self.session_turn().await;
        let deadline = fill_options(&mut operation, self.deadline_ms, session.as_ref().map(Turn::token));
        let kind = self.kind_of(&operation, self.routes().as_deref());
        // The request id is made only after this wait. Nodes take an old id for that of a retry.
        let may_be_linearizable = retry != Retry::Read && kind != Some(KeyspaceKind::Plain);
        let keys = if may_be_linearizable { keys_of(&operation).collect() } else { Vec::new() };
        let _places = self.queues.admit_write(keys, self.queue_wait_for(deadline)).await?;
        let caller_id = write_options(&mut operation).map(|options| options.request_id.clone());
        let caller_id = caller_id.as_deref().filter(|id| !id.is_empty());
        if caller_id.is_some() {
            Box::pin(self.mark_possible_retry(&mut operation)).await?;
        }
        // Only the client's own request ids are renewed between rounds, and nodes refuse one that is too old.
        let patience = if caller_id.is_some() { deadline.map(|time| time.min(DEFAULT_PATIENCE)) } else { deadline };
        let retries = &self.begin_call(patience);
        let call = Call { retry, deadline, kind, caller_id, has_region: names_region(&mut operation), retries };
        let answer = if retry == Retry::Write && caller_id.is_none() {
            Self::with_corrected_clock(&operation, |operation| self.call_in_rounds(call, operation)).await?
        } else {
            self.call_in_rounds(call, operation.clone()).await?
        };
        self.clock.note_written(&answer);
        if kind.is_none() {
            self.learn_kinds(&operation, &answer);
        }
        if let Some(turn) = &session
            && let Answer::Written(WriteResponse { session, .. })
            | Answer::Found(GetResponse { session, .. })
            | Answer::Applied(ApplyResponse { session, .. })
            | Answer::Viewed(ViewResponse { session, .. })
            | Answer::Transacted(TransactResponse { session, .. })
            | Answer::Batch(BatchResponse { session, .. }) = &answer
        {
            turn.keep(session);
        }
        Ok(answer)
    }

    /// Marks a write as a retry if its caller has set `may_be_first`, and so can't tell.
    ///
    /// Only a causal keyspace can use that mark on an id without a time. A linearizable key recognizes such an id
    /// without the mark, and would refuse it with the mark.
    async fn mark_possible_retry(&self, operation: &mut Operation) -> Result<(), Error> {
        let keyspace = keys_of(operation).next().map(keyspace_of).unwrap_or_default().to_owned();
        if let Some(options) = write_options(operation).filter(|options| options.may_be_first && !options.retried) {
            options.retried = has_time(&options.request_id)
                || self.definition(&keyspace, |_| true).await?.as_deref().is_some_and(KeyspaceDefinition::causal);
        }
        Ok(())
    }

    async fn call_in_rounds(&self, call: Call<'_>, mut operation: Operation) -> Result<Answer, Error> {
        let mut history = History::default();
        loop {
            // The client may have turned to another region. But all attempts of a write must name the same one.
            if !call.has_region && (call.retry == Retry::Read || !history.has_sent()) {
                self.name_own_region(&mut operation);
            }
            let result = self.call_round(call, &operation, &mut history).await;
            match history.obstacle(&result) {
                Some(error) if Box::pin(self.wait_for_next_round(call.retries, &error)).await => {}
                _ if call.retry == Retry::Read => return result,
                _ => return with_request_id(result, call.caller_id.unwrap_or(history.request_id())),
            }
        }
    }

    fn name_own_region(&self, operation: &mut Operation) {
        if let Some(options) = read_options(operation) {
            options.region = self.region().unwrap_or_default();
        } else if let Some(options) = write_options(operation) {
            options.region.clear();
            self.name_write_region(options);
        }
    }

    async fn call_round(&self, call: Call<'_>, operation: &Operation, history: &mut History) -> Result<Answer, Error> {
        let Call { retry, deadline, kind, caller_id, retries, .. } = call;
        let (is_read, is_linearizable) = (retry == Retry::Read, kind == Some(KeyspaceKind::Linearizable));
        let routes = self.routes();
        // A consistent read is late when its keys are contended, and a second one would lock them too.
        let is_hedged = is_read && !matches!(operation, Operation::Transact(_));
        let needs = Needs { key: keys_of(operation).next(), caller_id, is_linearizable, is_hedged };
        let links = &self.choose(routes.as_deref(), needs).await;
        let plan = Plan {
            operation,
            deadline,
            links,
            retries,
            caller_id,
            kind,
            may_be_plain: retry == Retry::Write && !is_linearizable,
            keeps_slow_node: retry == Retry::Once && !is_linearizable,
            is_idempotent: self.is_idempotent && retry == Retry::Write && !has_condition(operation),
        };
        let read = |address: &str, channel| send_over(link_to(links, address), operation.clone(), channel);
        let attempts = pin!(async {
            if is_read && !is_linearizable {
                self.dispatch_round(retries, retry, Change::Data, deadline, links, read).await
            } else {
                self.call_resending(plan, history).await
            }
        });
        match links.first_chunk() {
            Some(&pair @ [_, second]) if is_hedged => {
                self.hedging.read(&self.budget, pair, attempts, || read(&second.address, second.channel.clone())).await
            }
            _ => attempts.await,
        }
    }
}
