//! Tests of a node that gets more than it can serve: which requests wait, which are refused, and what is cancelled.

use super::coordinator::{N2, get, put};
use super::solo::{Solo, own_read, own_write, reply, sends, tag};
use crate::admission::Overload;
use crate::cluster::LEVEL;
use crate::model::id::{Key, KeyspaceId};
use crate::model::limits::Limits;
use crate::protocol::error::OpError;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::job::{Job, Outcome};
use crate::protocol::message::{Message, Tag, Want, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::page::{Listing, Show, Span};
use crate::protocol::request::{CallPart, Request};
use crate::testing::{CARTS, FIRST, allocated, done, formed, key};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

const MIB: usize = 1 << 20;

fn node(limits: Limits) -> Solo {
    let mut state = formed(3, (3, 2, 2));
    state.level = LEVEL;
    Solo::bounded(1, &state, limits)
}

/// Limits whose smallest window is so large that no slow start holds a request back.
fn without_slow_start() -> Limits {
    Limits { window_min: 10_000, ..Limits::default() }
}

fn submit(solo: &mut Solo, ticket: u64, request: Request) -> Vec<Effect> {
    solo.feed(Input::Client { ticket: Ticket(ticket), request })
}

fn put_of(key: Key, bytes: usize) -> Request {
    Request::new(Operation::Put { key, value: vec![0; bytes].into() })
}

fn range(solo: &Solo) -> Request {
    let span = Span::of_sort_keys(&key("timeline"), solo.node.view.state.partition_bits, b"", None);
    Request::new(Operation::List(Listing { span, show: Show::Values, limit: 1_000, scans: false }))
}

/// Lets the put that has begun with `begun` succeed.
fn acknowledge(solo: &mut Solo, begun: &[Effect]) -> Vec<Effect> {
    solo.store_local(begun);
    solo.written(N2, tag(begun), WriteOutcome::Stored)
}

fn written_keys(effects: &[Effect]) -> Vec<Key> {
    let key =
        |effect: &Effect| if let Effect::Disk(Job::Write(job)) = effect { Some(job.write.key.clone()) } else { None };
    effects.iter().filter_map(key).collect()
}

fn refused(effects: &[Effect]) -> Vec<u64> {
    let ticket = |effect: &Effect| match effect {
        Effect::Reply { ticket, reply: Err(OpError::Busy { .. }) } => Some(ticket.0),
        _ => None,
    };
    effects.iter().filter_map(ticket).collect()
}

fn jobs(effects: &[Effect]) -> usize {
    effects.iter().filter(|effect| matches!(effect, Effect::Disk(Job::Read(_) | Job::List(_) | Job::Write(_)))).count()
}

#[test]
fn a_request_waits_for_a_free_operation_and_is_refused_after_half_its_time() {
    let mut solo = node(Limits { operations_max: 2, ..Limits::default() });
    let first = submit(&mut solo, 1, put("v"));
    submit(&mut solo, 2, get());
    for ticket in [3, 4] {
        assert_eq!(submit(&mut solo, ticket, Request { deadline_ms: Some(100), ..put("w") }), []);
    }
    assert_eq!(written_keys(&acknowledge(&mut solo, &first)).len(), 1);
    assert_eq!(refused(&solo.after(49)), []);
    let out = solo.after(1);
    assert_eq!((refused(&out), written_keys(&out)), (vec![4], vec![]));
    assert_eq!(solo.node.stats().shed, 1);
}

#[test]
fn a_thousand_ranges_read_only_as_many_pages_as_the_budget_holds() {
    let mut solo = node(Limits { operations_bytes_max: 20 * MIB, ..Limits::default() });
    let request = range(&solo);
    let begun: usize = (0..1_000).map(|ticket| jobs(&submit(&mut solo, ticket, request.clone()))).sum();
    assert_eq!((begun, solo.node.waiting()), (19, 981));
    assert_eq!(jobs(&submit(&mut solo, 1_000, get())), 1, "a small request passes them");
    let out = solo.after(2_500);
    assert_eq!((refused(&out).len(), jobs(&out)), (981, 0));
    let out = solo.after(2_500);
    assert_eq!(out.iter().filter(|effect| matches!(effect, Effect::Cancel(_))).count(), 20);
    assert_eq!((solo.node.load().reserved_bytes, solo.node.load().waiting), (0, 0));
}

#[test]
fn a_burst_starts_slowly_unless_the_size_of_its_work_is_known() {
    let cart = put_of(Key { keyspace: CARTS, ..key("cart") }, 1);
    let begun = [get(), cart, put("v")].map(|request| {
        let mut solo = node(Limits::default());
        (0..1_000).map(|ticket| jobs(&submit(&mut solo, ticket, request.clone()))).sum::<usize>()
    });
    assert_eq!(begun, [32, 32, 1_000]);
}

#[test]
fn small_puts_reserve_the_size_of_the_siblings_that_earlier_ones_have_found() {
    let mut solo = node(Limits { operations_bytes_max: 20 * MIB, ..Limits::default() });
    let request = put_of(Key { keyspace: CARTS, ..key("cart") }, 1);
    let first = submit(&mut solo, 0, request.clone());
    solo.feed(done(own_write(&first).0, Outcome::Written(allocated(1, 6 * MIB))));
    let begun: usize = (1..1_000).map(|ticket| jobs(&submit(&mut solo, ticket, request.clone()))).sum();
    assert_eq!(begun, 3);
}

#[test]
fn a_call_waits_as_a_whole_and_keeps_its_grant_until_it_is_closed() {
    let mut solo = node(Limits { operations_bytes_max: MIB, ..without_slow_start() });
    let open = Request { part: CallPart::Opens { requests: 100 }, ..get() };
    let opened: Vec<_> = (0..9).flat_map(|ticket| submit(&mut solo, ticket, open.clone())).collect();
    assert_eq!(opened, (0..7).map(|ticket| Effect::Opened(Ticket(ticket))).collect::<Vec<_>>());
    let part = Request { part: CallPart::Continues, ..get() };
    assert_eq!((100..200).map(|ticket| jobs(&submit(&mut solo, ticket, part.clone()))).sum::<usize>(), 100);
    assert_eq!(refused(&solo.after(2_500)), [7, 8]);
    solo.after(2_500);
    assert_eq!(submit(&mut solo, 9, open), []);
    assert_eq!(solo.feed(Input::Closed(Ticket(0))), [Effect::Opened(Ticket(9))]);
    (1..=9).for_each(|ticket| drop(solo.feed(Input::Closed(Ticket(ticket)))));
    assert_eq!(solo.node.load().reserved_bytes, 0);
}

#[test]
fn the_grant_of_a_call_leaves_room_for_its_first_get() {
    // The values that a new flow expects are a quarter of this budget each.
    let mut solo = node(Limits { operations_bytes_max: 32 << 10, ..Limits::default() });
    let open = Request { part: CallPart::Opens { requests: 16 }, ..get() };
    assert_eq!(submit(&mut solo, 1, open), [Effect::Opened(Ticket(1))]);
    assert_eq!(jobs(&submit(&mut solo, 2, Request { part: CallPart::Continues, ..get() })), 1);
}

#[test]
fn a_backlog_refuses_only_first_attempts_of_its_flow_that_would_wait_too_long() {
    let mut solo = node(Limits { operations_max: 4, ..Limits::default() });
    let limits = solo.node.view.limits.clone();
    let mut running: VecDeque<_> = (0..4).map(|ticket| submit(&mut solo, ticket, put("v"))).collect();
    for ticket in 4..8 {
        submit(&mut solo, ticket, put_of(key(&ticket.to_string()), 1));
    }
    // One put ends every 50 ms, and four wait.
    for ticket in 8..12 {
        solo.after(50);
        let begun = running.pop_front().unwrap();
        running.push_back(acknowledge(&mut solo, &begun));
        submit(&mut solo, ticket, put_of(key(&ticket.to_string()), 1));
    }
    let [backlog] = solo.node.backlogs(solo.node.view.step_us).collect::<Vec<_>>()[..] else {
        panic!("one flow waits")
    };
    let hasty = |request| Request { deadline_ms: Some(100), ..request };
    let requests = [hasty(put("w")), put("w"), hasty(get()), Request { retried: true, ..hasty(put("w")) }];
    assert_eq!(requests.map(|request| backlog.refuses(&request, &limits)), [true, false, false, false]);
    solo.node.note_refused(&backlog, 3);
    assert_eq!((solo.node.stats().shed, solo.node.take_overload().is_some()), (3, true));
}

#[test]
fn reads_are_hedged_later_while_requests_wait() {
    for (waiting, hedges) in [(0, 1), (1, 0)] {
        let mut solo = node(Limits { operations_bytes_max: MIB, ..Limits::default() });
        (0..=waiting).for_each(|ticket| drop(submit(&mut solo, ticket, put_of(key("large"), MIB))));
        submit(&mut solo, 9, get());
        solo.after(solo.node.view.limits.hedge_after_ms);
        assert_eq!(solo.node.stats().hedges, hedges);
        solo.after(40);
        assert_eq!(solo.node.stats().hedges, 1);
    }
}

#[test]
fn a_write_that_times_out_while_requests_wait_gets_hints_only_for_owners_that_stay_silent() {
    let hints = |effects: &[Effect]| effects.iter().filter(|one| matches!(one, Effect::Disk(Job::Hint(_)))).count();
    for (answers, hinted) in [(false, 2), (true, 1)] {
        let mut solo = node(Limits { operations_max: 1, ..Limits::default() });
        let begun = submit(&mut solo, 1, Request { deadline_ms: Some(100), ..put("v") });
        submit(&mut solo, 2, get());
        assert_eq!(hints(&solo.after(100)), 0);
        if answers {
            acknowledge(&mut solo, &begun);
        }
        assert_eq!(hints(&solo.after(solo.node.view.limits.hint_after_ms)), hinted);
    }
}

#[test]
fn open_calls_are_promised_only_half_of_the_operations() {
    let mut solo = node(Limits { operations_max: 1_000, ..without_slow_start() });
    let open = Request { part: CallPart::Opens { requests: 200 }, ..get() };
    assert_eq!((0..6).flat_map(|ticket| submit(&mut solo, ticket, open.clone())).count(), 4);
    assert_eq!(jobs(&submit(&mut solo, 6, get())), 1);
    assert_eq!(solo.feed(Input::Closed(Ticket(0))), [Effect::Opened(Ticket(4))]);
}

#[test]
fn work_above_the_budget_starts_although_small_requests_never_cease() {
    let mut solo = node(Limits { operations_bytes_max: MIB, ..Limits::default() });
    submit(&mut solo, 1, get());
    assert_eq!(jobs(&submit(&mut solo, 2, put_of(key("k"), 2 * MIB))), 1);
    assert_eq!(submit(&mut solo, 3, put_of(key("l"), 2 * MIB)), []);
}

#[test]
fn a_write_passes_a_read_of_its_keyspace_that_waits_for_slow_clients() {
    let mut solo = node(Limits { operations_bytes_max: 4 * MIB, ..Limits::default() });
    solo.feed(Input::Unwritten(4 * MIB));
    let request = range(&solo);
    assert_eq!(submit(&mut solo, 1, request), []);
    assert_eq!(jobs(&submit(&mut solo, 2, put_of(key("k"), MIB))), 1);
}

#[test]
fn a_queue_that_lacks_operations_evicts_from_the_flow_that_has_the_most_of_them() {
    let mut solo = node(Limits { operations_max: 100, ..without_slow_start() });
    (0..100).for_each(|ticket| drop(submit(&mut solo, ticket, get())));
    let open = Request { part: CallPart::Opens { requests: 60 }, ..get() };
    assert_eq!(submit(&mut solo, 100, put_of(key("large"), MIB)), []);
    assert_eq!(submit(&mut solo, 101, open.clone()), []);
    assert_eq!(refused(&submit(&mut solo, 102, open)), [102]);
}

#[test]
fn unwritten_answers_hold_back_large_reads_but_no_writes() {
    let mut solo = node(Limits { operations_bytes_max: 4 * MIB, ..Limits::default() });
    solo.feed(Input::Unwritten(4 * MIB));
    assert_eq!(jobs(&submit(&mut solo, 1, put_of(key("k"), MIB))), 1);
    let request = range(&solo);
    assert_eq!(submit(&mut solo, 2, request), []);
    assert_eq!(solo.feed(Input::Unwritten(MIB)), [], "the page must fit twice");
    assert_eq!(jobs(&solo.feed(Input::Unwritten(MIB / 2))), 1);
}

#[test]
fn keyspaces_take_turns_and_then_keys() {
    let mut solo = node(Limits { operations_bytes_max: MIB + MIB / 2, ..Limits::default() });
    let mut begun = submit(&mut solo, 0, put_of(key("first"), MIB + MIB / 2 - 100));
    let quiet = Key { keyspace: FIRST, ..key("quiet") };
    for (key, ticket) in [key("hot"), key("hot"), key("hot"), key("cold"), quiet.clone()].into_iter().zip(1..) {
        assert_eq!(submit(&mut solo, ticket, put_of(key, 100_000)), []);
    }
    begun = acknowledge(&mut solo, &begun);
    assert_eq!(written_keys(&begun), [key("hot"), quiet, key("cold"), key("hot"), key("hot")]);
}

#[test]
fn a_full_queue_refuses_the_requests_of_the_keyspace_that_fills_it() {
    let mut solo = node(Limits { operations_max: 4, ..Limits::default() });
    let flood: Vec<_> = (0..9).flat_map(|ticket| submit(&mut solo, ticket, put("v"))).collect();
    assert_eq!((written_keys(&flood).len(), refused(&flood)), (4, vec![8]));
    assert_eq!(refused(&submit(&mut solo, 9, put_of(Key { keyspace: FIRST, ..key("quiet") }, 1))), [7]);
    let keyspace: KeyspaceId = key("k").keyspace;
    assert_eq!(solo.node.take_overload(), Some(Overload { keyspace, busiest: Some(key("k")) }));
    assert_eq!(solo.node.take_overload(), None);
}

#[test]
fn a_caller_that_leaves_ends_its_read_everywhere_but_not_a_write_that_has_begun() {
    let mut solo = node(Limits { operations_max: 2, ..Limits::default() });
    let (read, write) = (submit(&mut solo, 1, get()), submit(&mut solo, 2, put("v")));
    submit(&mut solo, 3, put("never"));
    let out = solo.feed(Input::Abandoned([1, 2, 3].map(Ticket).into()));
    assert!(out.contains(&Effect::Cancel(own_read(&read))), "{out:?}");
    assert_eq!(sends(&out), [(sends(&read)[0].0, Message::Cancel { tag: tag(&read) })]);
    assert_eq!((refused(&out), written_keys(&out)), (vec![3], vec![]));
    assert!(matches!(reply(&acknowledge(&mut solo, &write)), Some(Ok(_))));
}

#[test]
fn an_owner_cancels_the_job_of_a_cancelled_read_and_does_not_answer() {
    let mut solo = node(Limits::default());
    let (tag, epoch, ring_digest) = (Tag(7), solo.node.view.state.epoch, Default::default());
    let job = own_read(&solo.receive(N2, Message::Read { tag, key: key("k"), epoch, ring_digest, want: Want::Record }));
    assert_eq!(solo.receive(N2, Message::Cancel { tag: Tag(8) }), []);
    assert_eq!(solo.receive(N2, Message::Cancel { tag }), [Effect::Cancel(job)]);
    assert_eq!((solo.feed(done(job, Outcome::Cancelled)), solo.node.load().jobs), (vec![], 0));
}

#[test]
fn a_node_of_the_last_release_gets_no_cancellation() {
    let mut state = formed(3, (3, 2, 2));
    state.level = LEVEL - 1;
    let mut solo = Solo::member(1, &state);
    submit(&mut solo, 1, get());
    assert_eq!(sends(&solo.feed(Input::Abandoned(vec![Ticket(1)]))), []);
}
