//! Decides whether a history of transactions is strictly serializable. It uses no code of the product.
//!
//! Each write of a key has read that key first, and stores the next count with the writer's number. So the order of the
//! writes of a key is known, and the history is strictly serializable if its dependencies have no cycle.

use std::collections::HashMap;

/// A version of a key, as its value describes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    pub(super) key: usize,
    /// The number of writes of the key up to this one.
    pub(super) count: u64,
    /// The position of the writer in the history. It has no meaning if `count` is zero.
    pub(super) writer: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// It has taken effect before this time.
    Done(u64),
    /// It never takes effect.
    Refused,
    /// It may take effect at any time.
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) begun: u64,
    pub(super) outcome: Outcome,
    /// What it has read, or requires by its conditions.
    pub(super) reads: Vec<Seen>,
    /// It writes the first this many of the keys in `reads`.
    pub(super) writes: usize,
}

/// Checks a history that ends with a read of all keys, after which nothing takes effect.
pub(super) fn check(history: &[Call]) -> Result<(), String> {
    let mut writers = HashMap::new();
    for Seen { key, count, writer } in history.iter().flat_map(|call| &call.reads).filter(|seen| seen.count > 0) {
        if let Some(other) = writers.insert((*key, *count), *writer).filter(|other| other != writer) {
            return Err(format!("the calls {other} and {writer} have both made version {count} of key {key}"));
        }
    }
    let mut graph = Graph::new(2 * history.len());
    let mut effective = Vec::new();
    for (number, call) in history.iter().enumerate() {
        let next_writer = |seen: &Seen| writers.get(&(seen.key, seen.count + 1)).copied();
        let stored = call.reads[..call.writes].iter().filter(|seen| next_writer(seen) == Some(number)).count();
        match call.outcome {
            Outcome::Refused | Outcome::Unknown if stored == 0 => continue,
            Outcome::Done(_) | Outcome::Unknown if stored == call.writes => effective.push(number),
            _ => return Err(format!("{stored} writes of call {number} have taken effect: {call:?}")),
        }
        for seen in &call.reads {
            if seen.count > 0 {
                graph.order(seen.writer, number);
            }
            if let Some(next) = next_writer(seen).filter(|next| *next != number) {
                graph.order(number, next);
            }
        }
    }
    order_by_time(history, &effective, &mut graph);
    match graph.unordered().filter(|number| *number < history.len()).min() {
        Some(first) => Err(format!("there is a cycle at or before call {first}: {:?}", history[first])),
        None => Ok(()),
    }
}

/// Orders each call after those that had ended when it began. A chain of further vertices, one for each end, keeps the
/// number of edges linear.
fn order_by_time(history: &[Call], effective: &[usize], graph: &mut Graph) {
    let end =
        |number: &usize| if let Outcome::Done(at) = history[*number].outcome { Some((at, *number)) } else { None };
    let mut ends: Vec<(u64, usize)> = effective.iter().filter_map(end).collect();
    ends.sort_unstable();
    for (vertex, (_, number)) in (history.len()..).zip(&ends) {
        graph.order(*number, vertex);
        if vertex > history.len() {
            graph.order(vertex - 1, vertex);
        }
    }
    for number in effective {
        if let Some(last) = ends.partition_point(|(at, _)| *at < history[*number].begun).checked_sub(1) {
            graph.order(history.len() + last, *number);
        }
    }
}

struct Graph {
    successors: Vec<Vec<usize>>,
    predecessors: Vec<usize>,
}

impl Graph {
    fn new(vertices: usize) -> Self {
        Self { successors: vec![Vec::new(); vertices], predecessors: vec![0; vertices] }
    }

    fn order(&mut self, before: usize, after: usize) {
        self.successors[before].push(after);
        self.predecessors[after] += 1;
    }

    /// The vertices that a topological sort does not reach: those in or behind a cycle.
    fn unordered(self) -> impl Iterator<Item = usize> {
        let Self { successors, mut predecessors } = self;
        let mut free: Vec<usize> = (0..successors.len()).filter(|vertex| predecessors[*vertex] == 0).collect();
        while let Some(vertex) = free.pop() {
            for next in &successors[vertex] {
                predecessors[*next] -= 1;
                free.extend((predecessors[*next] == 0).then_some(*next));
            }
        }
        (0..successors.len()).filter(move |vertex| predecessors[*vertex] > 0)
    }
}

#[test]
fn the_checker_finds_each_kind_of_anomaly() {
    use Outcome::{Done, Refused, Unknown};
    let call = |begun, outcome, reads: &[(usize, u64, usize)], writes| {
        let reads = reads.iter().map(|&(key, count, writer)| Seen { key, count, writer }).collect();
        Call { begun, outcome, reads, writes }
    };
    let (old, new, half) = ([(0, 0, 0), (1, 0, 0)], [(0, 1, 0), (1, 1, 0)], [(0, 1, 0), (1, 0, 0)]);
    let (transfer, read) = (|outcome| call(0, outcome, &old, 2), |at, reads| call(at, Done(at + 1), reads, 0));
    let last = read(8, &new);
    for valid in [
        vec![transfer(Done(5)), read(1, &old), read(3, &new), last.clone()],
        vec![transfer(Unknown), read(6, &old), last.clone()],
        vec![transfer(Unknown), read(8, &old)],
    ] {
        assert_eq!(check(&valid), Ok(()), "{valid:?}");
    }
    let skewed = [call(0, Done(5), &old, 1), call(0, Done(5), &[(1, 0, 0), (0, 0, 0)], 1)];
    for (anomaly, history) in [
        ("a torn read", vec![transfer(Done(5)), read(1, &half), last.clone()]),
        ("a stale read", vec![transfer(Done(5)), read(6, &old), last.clone()]),
        ("a read that goes back", vec![transfer(Unknown), read(1, &new), read(3, &old), last.clone()]),
        ("half a transaction", vec![transfer(Unknown), read(8, &half)]),
        ("a lost transaction", vec![transfer(Done(5)), read(8, &old)]),
        ("a lost update", vec![transfer(Done(5)), transfer(Done(5)), last.clone()]),
        ("a refused write with an effect", vec![transfer(Refused), last.clone()]),
        ("write skew", [&skewed[..], &[read(8, &[(0, 1, 0), (1, 1, 1)])]].concat()),
    ] {
        assert!(check(&history).is_err(), "{anomaly}");
    }
}
