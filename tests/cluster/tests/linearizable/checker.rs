//! Decides whether the history of one key is linearizable. The crate `stateright` searches for an order of the calls
//! that respects real time. This module supplies the sequential register that the order must satisfy.

use stateright::semantics::{ConsistencyTester as _, LinearizabilityTester, SequentialSpec};
use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;

/// The search recurses once per call of the history.
const STACK_BYTES: usize = 256 << 20;
/// The tester's thread of [`Step::End`]. Clients have lower numbers, and writes with unknown outcomes higher ones, so
/// the search tries such a write only when nothing else fits.
const END_THREAD: usize = 1_000;

/// A value and its revision.
pub(super) type Version = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Absent,
    Present,
    Revision(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Get,
    /// A put of a value that no other put has, or without a value a delete.
    Write(Option<u64>, Option<Condition>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Found(Option<Version>),
    /// The write took effect with this revision.
    Written(u64),
    /// The condition did not hold for this current version.
    Refused(Option<Version>),
    /// The write may take effect at any time after it began, or never.
    Unknown,
}

/// A request and its response. `begun` and `ended` come from one counter for all clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) begun: u64,
    pub(super) ended: u64,
    pub(super) request: Request,
    pub(super) response: Response,
}

/// A value, and its revision once a response has shown it.
type Stored = (u64, Option<u64>);

/// Stands for the value in a failed condition that shows only a revision.
pub(super) const OMITTED: u64 = u64::MAX;

/// What a single copy of the key would hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Register {
    stored: Option<Stored>,
    /// The highest revision that a response has shown.
    revision: u64,
    /// The last step was a write with an unknown outcome. If the next step ignores its effect, the write can as well
    /// never have happened, so the search skips that order.
    is_unobserved: bool,
}

impl Register {
    /// Performs a request. Returns false if the response is impossible in this state.
    fn perform(&mut self, request: Request, response: Response) -> bool {
        let was_unobserved = std::mem::replace(&mut self.is_unobserved, response == Response::Unknown);
        match (request, response) {
            (Request::Write(_, None), _) if was_unobserved => false,
            (Request::Get, Response::Found(seen)) => self.shows(seen),
            (Request::Write(_, condition), Response::Refused(seen)) => self.shows(seen) && !self.meets(condition),
            (Request::Write(value, condition), Response::Written(revision)) => {
                let is_possible = self.meets(condition) && revision > self.revision;
                (self.stored, self.revision) = (value.map(|value| (value, Some(revision))), revision);
                is_possible
            }
            (Request::Write(value, condition), Response::Unknown) => {
                let is_possible = self.meets(condition);
                self.stored = value.map(|value| (value, None));
                is_possible
            }
            _ => false,
        }
    }

    /// Whether a response can show this version. The first one that shows a value fixes its revision.
    fn shows(&mut self, seen: Option<Version>) -> bool {
        if let (Some((_, unknown @ None)), Some((_, revision))) = (&mut self.stored, seen)
            && revision > self.revision
        {
            (*unknown, self.revision) = (Some(revision), revision);
        }
        let known = |value| match self.stored {
            Some((stored, _)) if value == OMITTED => stored,
            _ => value,
        };
        self.stored == seen.map(|(value, revision)| (known(value), Some(revision)))
    }

    fn meets(&self, condition: Option<Condition>) -> bool {
        match condition {
            None => true,
            Some(Condition::Absent) => self.stored.is_none(),
            Some(Condition::Present) => self.stored.is_some(),
            Some(Condition::Revision(revision)) => self.stored.is_some_and(|(_, held)| held == Some(revision)),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The call with this index in the history.
    Call(usize, Request),
    /// Follows all calls with a known outcome. The writes that are ordered after it never took effect.
    End,
}

/// The calls that an order contains so far, as one flag for each, and the register after them.
type Position = (Vec<u8>, Register);

/// The register as the tester sees it. It rejects a position that the search has visited before, because the tester has
/// no such cache and would take exponential time. That can't make a wrong history pass.
#[derive(Clone)]
struct Specification {
    position: Position,
    has_ended: bool,
    visited: Rc<RefCell<HashSet<Position>>>,
}

impl SequentialSpec for Specification {
    type Op = Step;
    type Ret = Response;

    fn invoke(&mut self, _: &Step) -> Response {
        unreachable!("the tester invokes only calls without a response")
    }

    fn is_valid_step(&mut self, step: &Step, response: &Response) -> bool {
        match *step {
            _ if self.has_ended => true,
            Step::End => {
                self.has_ended = true;
                true
            }
            Step::Call(index, request) => {
                self.position.0[index] = 1;
                self.position.1.perform(request, *response) && self.visited.borrow_mut().insert(self.position.clone())
            }
        }
    }
}

/// Whether the calls of a key that was absent at first are linearizable.
pub(super) fn is_linearizable(calls: &[Call]) -> bool {
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || search(calls)).unwrap().join()
    })
    .unwrap()
}

fn search(calls: &[Call]) -> bool {
    let position = (vec![0; calls.len()], Register::default());
    let mut tester = LinearizabilityTester::new(Specification { position, has_ended: false, visited: Rc::default() });
    let mut events = Vec::new();
    for (index, call) in calls.iter().enumerate() {
        events.extend([(call.begun, index), (call.ended, index)]);
    }
    events.sort_unstable();
    // A write with an unknown outcome gets its own thread, and returns after all other calls.
    let mut open = Vec::new();
    for (time, index) in events {
        let Call { client, begun, request, response, .. } = calls[index];
        let thread = if response == Response::Unknown { END_THREAD + 1 + index } else { client };
        if time == begun {
            tester.on_invoke(thread, Step::Call(index, request)).unwrap();
        } else if response == Response::Unknown {
            open.push(thread);
        } else {
            tester.on_return(thread, response).unwrap();
        }
    }
    tester.on_invret(END_THREAD, Step::End, Response::Unknown).unwrap();
    for thread in open {
        tester.on_return(thread, Response::Unknown).unwrap();
    }
    tester.is_consistent()
}

#[test]
fn the_checker_knows_the_rules_of_a_register_with_revisions() {
    use Response::{Found, Refused, Unknown, Written};
    let in_sequence = |steps: &[(Request, Response)]| {
        let call = |(at, &(request, response)): (u64, &(Request, Response))| Call {
            client: 0,
            begun: 2 * at,
            ended: 2 * at + 1,
            request,
            response,
        };
        is_linearizable(&(0..).zip(steps).map(call).collect::<Vec<_>>())
    };
    let put = |value| Request::Write(Some(value), None);
    let put_if = |value, condition| Request::Write(Some(value), Some(condition));
    let read = |value, revision| (Request::Get, Found(Some((value, revision))));
    let (first, delete) = ((put(1), Written(10)), Request::Write(None, None));

    assert!(in_sequence(&[first, (put(2), Unknown), read(1, 10)]), "an unknown write may never happen");
    assert!(in_sequence(&[first, (put(2), Unknown), read(1, 10), read(2, 20)]), "or happen late");
    assert!(!in_sequence(&[first, (put(2), Unknown), read(2, 20), read(1, 10)]), "but it is never undone");
    let twice = [(put(2), Unknown), read(2, 5), first, read(2, 20)];
    assert!(!in_sequence(&twice), "and never happens twice");
    assert!(!in_sequence(&[first, (put_if(2, Condition::Absent), Unknown), read(2, 20)]), "or against its condition");
    assert!(in_sequence(&[first, (delete, Unknown), (put_if(2, Condition::Absent), Written(30))]));

    let swap = |value, revision| (put_if(value, Condition::Revision(10)), Written(revision));
    assert!(in_sequence(&[first, swap(2, 20)]));
    assert!(!in_sequence(&[first, swap(2, 20), swap(3, 30)]), "only one write replaces a revision");
    assert!(!in_sequence(&[first, (put_if(2, Condition::Present), Refused(Some((1, 10))))]), "the condition holds");
    assert!(!in_sequence(&[first, (delete, Written(20)), (put(2), Written(15))]), "revisions rise across deletes");
}
