//! The entry point of every request: checks it, and starts it once it has a grant from [`crate::admission`].

use crate::admission::{Demand, Pending, Usage, Verdict};
use crate::node::{Client, Node, Step, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::operation::Operation;
use crate::protocol::request::{CallPart, Request};

/// Borrows what the operations of a node use. A method would borrow the whole node, including its admission.
macro_rules! usage {
    ($node:ident) => {
        Usage { limits: &$node.view.limits, operations: $node.operations_taken(), bytes: $node.ops.unreplied_bytes() }
    };
}

impl Node {
    /// Handles a request from a client, or one that another node has forwarded. The sender gets exactly one reply.
    pub(crate) fn handle_request(&mut self, step: &mut Step<'_>, waiter: Waiter, mut request: Request) {
        let client = (waiter, step.now.mono_us + request.allowed_us(&self.view.limits));
        let checked = self.check_now(waiter, &mut request);
        if let Err(error) = checked.and_then(|()| self.admit_request(step, client, request)) {
            self.reply(step, waiter, Err(error));
        }
    }

    /// Starts the waiting requests whose turn has come, and refuses those that can wait no longer.
    pub(crate) fn serve_waiting(&mut self, step: &mut Step<'_>) {
        while let Some(verdict) = self.admission.next(step.now.mono_us, usage!(self)) {
            let starts = matches!(verdict, Verdict::Start(_));
            let (Verdict::Start(pending) | Verdict::Refuse(pending)) = verdict;
            let Pending { waiter, deadline, mut request } = pending;
            // While the request waited, its keyspace may have changed, and another attempt may have written.
            let started = match self.check_now(waiter, &mut request) {
                Ok(()) if starts => self.start_granted(step, (waiter, deadline), request),
                Ok(()) => Err(self.overloaded()),
                Err(error) => Err(error),
            };
            if let Err(error) = started {
                self.reply(step, waiter, Err(error));
            }
        }
        if self.admission.waiting() > 0 {
            self.view.overload = (self.admission.usual_latency_max_us(), step.now.mono_us);
        }
    }

    fn check_now(&mut self, waiter: Waiter, request: &mut Request) -> Result<(), OpError> {
        // Each request of the call gets its own error.
        if let CallPart::Opens { .. } = request.part {
            return Ok(());
        }
        self.relate_to_attempts(waiter, request);
        self.check_request(request)?;
        self.check_loss(request)
    }

    fn admit_request(&mut self, step: &mut Step<'_>, client: Client, request: Request) -> Result<(), OpError> {
        let ((waiter, deadline), now) = (client, step.now.mono_us);
        // A long poll is no work, and brings no data.
        if request.operation.is_long_poll() {
            return self.check_capacity(1).and_then(|()| self.start_granted(step, client, request));
        }
        // The requests that have filled this node may wait for just this step.
        if request.operation.settles() {
            return self.start_granted(step, client, request);
        }
        let demand = Demand::of(&request, self.operations_of(&request), self.puts_read(&request), &self.view.limits);
        let is_admitted = matches!(waiter, Waiter::Peer { .. }) || request.part == CallPart::Continues;
        let has_grant = if is_admitted {
            self.admission.try_continue(waiter, &demand, usage!(self))
        } else {
            self.admission.try_start(now, client, &demand, usage!(self))
        };
        if has_grant {
            self.start_granted(step, client, request)
        } else if is_admitted || self.admission.enqueue(now, Pending { waiter, deadline, request }, demand).is_some() {
            Err(self.overloaded())
        } else {
            Ok(())
        }
    }

    fn start_granted(&mut self, step: &mut Step<'_>, client: Client, request: Request) -> Result<(), OpError> {
        if let (CallPart::Opens { .. }, (Waiter::Client(ticket), _)) = (request.part, client) {
            step.out.push(Effect::Opened(ticket));
            return Ok(());
        }
        self.start_request(step, client, request)
    }

    /// How many operations a request runs at once. An item of a batch takes two if it reads its key before it writes.
    pub(super) fn operations_of(&self, request: &Request) -> usize {
        let Operation::Batch { items } = &request.operation else { return request.operation.count() };
        items.len() + items.iter().filter(|item| request.retried || self.is_crdt(&item.key)).count()
    }

    /// Whether a put or a delete works on the stored value too: it keeps the siblings, or proposes a successor.
    fn puts_read(&self, request: &Request) -> bool {
        let (Operation::Put { key, .. } | Operation::Delete { key }) = &request.operation else { return false };
        self.view.keyspace(key.keyspace).is_ok_and(|keyspace| keyspace.is_causal() || keyspace.is_linearizable())
    }

    fn overloaded(&mut self) -> OpError {
        self.stats.shed += 1;
        self.busy()
    }

    /// The refusal of a request for which this node has no capacity.
    pub(crate) fn busy(&self) -> OpError {
        OpError::Busy { operations: (self.operations() + self.admission.waiting()) as u64 }
    }
}
