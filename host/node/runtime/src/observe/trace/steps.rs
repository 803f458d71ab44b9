//! Creates trace spans from the inputs and effects of the node's state machine, which has no tracing code itself.
//!
//! For example, if a request starts a disk job, the job gets a child span, which ends when the job's result arrives.

use super::{Parent, Span, Tracer};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::job::{Job, JobId};
use mks_logic::protocol::message::{Message, ReadOutcome, Tag, WriteOutcome};
use opentelemetry::trace::SpanKind;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// While this many spans are open, further work is not traced.
const OPEN_MAX: usize = 4_096;
/// A tracing span is ended after this time, even if its request or disk job has had no response.
const OPEN_TIME_MAX: Duration = Duration::from_secs(60);

/// Identifies the work that a tracing span measures: a client request, a peer message or a disk job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum TracedWork {
    Request(Ticket),
    Sent(Tag, NodeId),
    Received(Tag, NodeId),
    Job(JobId),
}

#[derive(Debug)]
struct OpenSpan {
    span: Span,
    parent: Parent,
    since: Instant,
}

/// The tracing spans that the event loop has started and not yet ended.
#[derive(Debug)]
pub(crate) struct Steps {
    tracer: Tracer,
    open: BTreeMap<TracedWork, OpenSpan>,
    /// The span of the input that the event loop is currently handling.
    cause: Option<Parent>,
}

impl Steps {
    pub(crate) const fn new(tracer: Tracer) -> Self {
        Self { tracer, open: BTreeMap::new(), cause: None }
    }

    /// Starts or ends a tracing span when the node receives an input, such as a client request or a peer's response.
    /// Call this before the input is handled. `parent` is the trace context that came with the input.
    pub(crate) fn input(&mut self, input: &Input, parent: Option<Parent>) {
        self.cause = match input {
            Input::Client { ticket, .. } => {
                self.start(TracedWork::Request(*ticket), parent, SpanKind::Internal, || "coordinate".to_owned())
            }
            Input::Peer { from, message, .. } if message.is_answer() => {
                self.end(TracedWork::Sent(message.tag(), *from), failure(message))
            }
            Input::Peer { from, message, .. } => {
                let name = || format!("serve {}", verb(message).unwrap_or_default());
                self.start(TracedWork::Received(message.tag(), *from), parent, SpanKind::Server, name)
            }
            Input::Done(done) => {
                self.end(TracedWork::Job(done.job), done.outcome.refusal().map(|refused| refused.to_string()))
            }
            _ => None,
        };
    }

    /// Starts or ends the trace span for `effect`. A request to a peer or a disk job starts one, and a reply ends one.
    /// Returns the trace context to send with an outgoing message.
    pub(crate) fn effect(&mut self, effect: &Effect) -> Option<Parent> {
        let (job, name) = match effect {
            Effect::Send { to, message } if message.is_answer() => {
                self.end(TracedWork::Received(message.tag(), *to), failure(message));
                return None;
            }
            Effect::Send { to, message } => {
                let verb = verb(message)?;
                let tag = message.tag();
                // A hedged read is triggered by a timer, so there is no current span to use as its parent. Reuse the
                // parent span of an earlier message of the same operation.
                let sibling =
                    self.open.range(TracedWork::Sent(tag, NodeId(0))..=TracedWork::Sent(tag, NodeId(u64::MAX))).next();
                let parent = sibling.map(|(_, open)| &open.parent).or(self.cause.as_ref()).cloned();
                return self.start(TracedWork::Sent(tag, *to), parent, SpanKind::Client, || format!("{verb} at {to}"));
            }
            Effect::Reply { ticket, reply } => {
                self.end(TracedWork::Request(*ticket), reply_failure(reply));
                return None;
            }
            Effect::Disk(job @ Job::Write(_)) => (job.id(), "commit"),
            Effect::Disk(job @ (Job::Read(_) | Job::List(_))) => (job.id(), "read store"),
            _ => return None,
        };
        self.start(TracedWork::Job(job), self.cause.clone(), SpanKind::Internal, || name.to_owned());
        None
    }

    /// Ends the spans that have waited too long for a response.
    pub(crate) fn expire(&mut self) {
        for (_, mut open) in self.open.extract_if(.., |_, open| open.since.elapsed() > OPEN_TIME_MAX) {
            open.span.fail("no answer".to_owned());
        }
    }

    fn start(
        &mut self,
        work: TracedWork,
        parent: Option<Parent>,
        kind: SpanKind,
        name: impl FnOnce() -> String,
    ) -> Option<Parent> {
        let parent = parent?;
        if self.open.len() >= OPEN_MAX {
            return None;
        }
        let span = self.tracer.start(name(), kind, &parent);
        let child = span.as_parent();
        self.open.insert(work, OpenSpan { span, parent, since: Instant::now() });
        Some(child)
    }

    /// Ends the span of a request, message or disk job. Returns the span's parent, so that follow-up work is traced
    /// under the same parent.
    fn end(&mut self, work: TracedWork, failure: Option<String>) -> Option<Parent> {
        let OpenSpan { mut span, parent, .. } = self.open.remove(&work)?;
        failure.into_iter().for_each(|reason| span.fail(reason));
        Some(parent)
    }
}

/// Returns the name of the tracing span for a peer message. `None` for background messages, which are not traced.
const fn verb(message: &Message) -> Option<&'static str> {
    match message {
        Message::Write { .. } => Some("write"),
        Message::Read { .. } => Some("read"),
        Message::List { .. } => Some("list"),
        Message::StoreHint { .. } => Some("hint"),
        Message::Dedup { .. } => Some("recall"),
        Message::Claim { .. } => Some("claim"),
        Message::Forward { .. } => Some("forward"),
        Message::Paxos { .. } => Some("paxos"),
        _ => None,
    }
}

fn failure(answer: &Message) -> Option<String> {
    match answer {
        Message::Written { outcome: WriteOutcome::Refused(refused), .. }
        | Message::Found { outcome: ReadOutcome::Refused(refused), .. } => Some(refused.to_string()),
        Message::Forwarded { reply, .. } => reply_failure(reply),
        _ => None,
    }
}

/// The error that marks a request's span as failed. A condition that does not hold is a normal result.
fn reply_failure(reply: &Reply) -> Option<String> {
    let error = reply.as_ref().err().filter(|error| !matches!(error, OpError::ConditionFailed { .. }));
    error.map(ToString::to_string)
}
