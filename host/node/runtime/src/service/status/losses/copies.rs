//! Warnings about keyspaces with few copies: after a recovery, or in a cluster that has grown.

use mks_format::warning::{Code, Warning};
use mks_logic::cluster::{COPIES_RULES_LEVEL, Copies, CopiesRule, N_DEFAULT, Region, State};
use mks_logic::model::id::KeyspaceId;

/// One warning for the keyspaces that wait for members, and one for each region that does.
pub fn lowered_copies(state: &State) -> Vec<Warning> {
    let regions = state.regions.list.iter().filter(|region| region.keeps_data());
    let of_regions = Vec::from_iter(regions.filter_map(|region| of_region(state, region)));
    if of_regions.is_empty() { of_keyspaces(state).into_iter().collect() } else { of_regions }
}

fn of_region(state: &State, Region { id, name, .. }: &Region) -> Option<Warning> {
    let members = state.regions.members_of(*id).filter(|node| state.has_living(*node)).count();
    let copies = usize::from(state.generation.region_copies);
    let text = format!(
        "since the recovery, region {name:?} has only {members} of the {copies} members that it needs for its copies"
    );
    let step = format!("Start new nodes there, then: mks region add {name} --nodes NODES --wait");
    (members < copies).then(|| Warning { steps: vec![step], ..Code::CopiesLowered.warn(text, "mks region list") })
}

fn of_keyspaces(state: &State) -> Option<Warning> {
    let lacks = |(id, goal): (&KeyspaceId, &Copies)| Some((goal.n, state.keyspaces.get(id)?));
    let (goal, widest) = state.generation.copies.iter().filter_map(lacks).max_by_key(|(goal, _)| *goal)?;
    let (name, n) = (&widest.name, widest.n);
    let others = match state.generation.copies.len() - 1 {
        0 => String::new(),
        count => format!(", and {count} more keyspaces are also short of copies"),
    };
    let text = format!("since the recovery, keyspace {name:?} has {n} of its {goal} copies{others}");
    let grow = match state.regions.exist() {
        true => "Start new nodes at another site, then: mks region add NAME --nodes NODES --wait",
        false => "Start nodes with new ids and empty data directories, then: mks node accept NODES --wait",
    };
    let steps = vec![grow.to_owned(), format!("Or keep the lower number: mks keyspace alter {name} --n {n}")];
    Some(Warning { steps, ..Code::CopiesLowered.warn(text, "mks keyspace list") })
}

/// A warning for each keyspace that loses data with one node or needs all its owners, although no operator chose that.
pub fn few_copies(state: &State) -> impl Iterator<Item = Warning> {
    let is_known = |id: &KeyspaceId| {
        state.copies_rules.get(id) == Some(&CopiesRule::Chosen) || state.generation.copies.contains_key(id)
    };
    // Below that level, no operator could confirm an N.
    let unchosen = state.keyspaces.iter().filter(move |(id, _)| state.level >= COPIES_RULES_LEVEL && !is_known(id));
    unchosen.filter_map(|(id, keyspace)| of_unchosen(state, &keyspace.name, state.copies_wanted(*id)?.n))
}

fn of_unchosen(state: &State, name: &str, n: u8) -> Option<Warning> {
    let possible = state.copies_possible();
    let risk = match n {
        1 if possible > 1 => "has one copy of each key, so losing a node loses the keys that it stores",
        2 if possible > 2 => "has two copies of each key, so requests fail while one owner is down",
        _ => return None,
    };
    let keep = format!("Or keep that number: mks keyspace alter {name} --n {n}");
    let (command, steps) = match possible >= N_DEFAULT {
        true => (format!("mks keyspace alter {name} --n {N_DEFAULT} --wait"), vec![keep]),
        false if state.regions.exist() => (format!("mks keyspace alter {name} --n {possible} --wait"), vec![keep]),
        false => ("mks node list".into(), vec!["Start a third node, then: mks node accept NODE --wait".into(), keep]),
    };
    Some(Warning { steps, ..Code::FewCopies.warn(format!("keyspace {name:?} {risk}"), command) })
}
