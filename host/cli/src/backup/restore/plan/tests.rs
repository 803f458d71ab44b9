//! Tests of the steps that a restore plans.

use super::*;
use mks_backup::{StoredDurability, StoredKind, StoredRole};

fn orders() -> StoredKeyspace {
    let definition = Definition {
        id: 4,
        name: "orders".into(),
        n: 5,
        r: 1,
        w: 5,
        durability: StoredDurability::Sync,
        ttl_ms: 0,
        resolver: "lww".into(),
        resolver_hash: [0; 32],
        kind: StoredKind::Plain,
        role: StoredRole::Resolver,
    };
    StoredKeyspace { definition, clock: 0, runs: Vec::new() }
}

/// Plans the restore of [`orders`] from the backup with the id 1. Returns N, R and W, the action, and the remarks.
fn planned(cluster: &ClusterSnapshot, choices: &Choices) -> Result<([u32; 3], &'static str, String), String> {
    let (stored, mut remarks) = (orders(), Vec::new());
    let step = step(cluster, 1, (&stored, None), choices, &mut remarks).map_err(|failure| failure.to_string())?;
    Ok(([step.definition.n(), step.definition.r(), step.definition.w()], step.action().0, remarks.concat()))
}

#[test]
fn n_is_fitted_to_the_cluster_unless_the_operator_chose_it() {
    let of = |owners_max, n| {
        planned(&ClusterSnapshot { owners_max, ..ClusterSnapshot::default() }, &Choices { n, ..Choices::default() })
    };
    assert_eq!(of(5, None), Ok(([5, 1, 5], "create", String::new())));
    assert_eq!(of(5, Some(1)), Ok(([1, 1, 1], "create", String::new())));
    let (copies, _, remark) = of(3, None).unwrap();
    assert!(copies == [3, 2, 2] && remark.contains("gets n = 3 instead of 5"), "{copies:?} {remark}");
    assert!(of(3, Some(4)).unwrap_err().starts_with("--n 4 is too high"));
}

#[test]
fn n_and_the_quorums_are_fitted_to_the_regions() {
    let of = |region_copies, n| {
        let cluster = ClusterSnapshot { owners_max: 6, region_copies, ..ClusterSnapshot::default() };
        planned(&cluster, &Choices { n, ..Choices::default() }).map(|(copies, ..)| copies)
    };
    assert_eq!([of(3, None), of(2, None), of(1, None)], [Ok([3, 2, 2]), Ok([4, 2, 2]), Ok([5, 1, 1])]);
    assert_eq!(of(3, Some(6)), Ok([6, 2, 2]));
    assert!(of(3, Some(4)).unwrap_err().contains("a multiple of 3"));
}

/// Plans the creation of a keyspace with this N, R and W in a cluster without regions. Returns them as the cluster
/// will have them, and as the request names them.
fn created(copies: (u8, u8, u8), owners_max: u32) -> ([u32; 3], [Option<u32>; 3]) {
    let mut stored = orders();
    (stored.definition.n, stored.definition.r, stored.definition.w) = copies;
    let cluster = ClusterSnapshot { owners_max, ..ClusterSnapshot::default() };
    let step = step(&cluster, 1, (&stored, None), &Choices::default(), &mut Vec::new()).ok().unwrap();
    let (planned, asked) = (&step.definition, step.requested_definition());
    ([planned.n(), planned.r(), planned.w()], [asked.n, asked.r, asked.w])
}

#[test]
fn up_to_three_copies_follow_the_cluster() {
    assert_eq!(created((1, 1, 1), 5), ([3, 2, 2], [None; 3]));
    assert_eq!(created((3, 2, 2), 1), ([1, 1, 1], [None; 3]));
    assert_eq!(created((3, 1, 3), 3), ([3, 1, 3], [None, Some(1), Some(3)]));
}

#[test]
fn the_majorities_of_one_region_become_those_of_all_owners() {
    assert_eq!(created((6, 2, 2), 6).0, [6, 4, 4]);
    assert_eq!(created((4, 2, 2), 5).0, [4, 3, 3]);
    assert_eq!(created((4, 1, 1), 5).0, [4, 1, 1], "a cache keeps its quorums");
}

#[test]
fn an_existing_keyspace_keeps_its_settings_and_must_be_of_the_same_kind() {
    let known = KeyspaceDefinition { n: Some(6), ..definition(&orders().definition, "orders") };
    let of =
        |known| planned(&ClusterSnapshot { keyspaces: vec![known], ..ClusterSnapshot::default() }, &Choices::default());
    let (copies, action, remark) = of(known.clone()).unwrap();
    assert!((copies, action) == ([6, 1, 5], "fill") && remark.contains("keeps its settings (n 6, "), "{remark}");
    let error = of(KeyspaceDefinition { linearizable: Some(true), ..known }).unwrap_err();
    assert!(error.contains("is linearizable with lww, but in the backup it is plain with lww"), "{error}");
}

#[test]
fn a_stock_that_was_not_linearizable_becomes_so() {
    let (mut stored, mut remarks) = (orders(), Vec::new());
    let definition = &mut stored.definition;
    (definition.resolver, definition.kind, definition.role) =
        ("stock".into(), StoredKind::Causal, StoredRole::DataType);
    definition.durability = StoredDurability::Os;
    let mut cluster = ClusterSnapshot { owners_max: 5, ..ClusterSnapshot::default() };
    let new = step(&cluster, 1, (&stored, None), &Choices::default(), &mut remarks).ok().unwrap().definition;
    assert!(new.linearizable() && !new.causal(), "{new:?}");
    assert_eq!((new.r(), new.w(), new.durability()), (3, 3, Durability::Sync));
    assert_eq!(remarks, ["keyspace orders becomes linearizable, as stock needs that"]);

    cluster.keyspaces.push(new.clone());
    let again = step(&cluster, 1, (&stored, None), &Choices::default(), &mut remarks).ok().unwrap();
    assert_eq!((again.action().0, again.definition), ("fill", new));
}

#[test]
fn only_the_same_restore_goes_on() {
    let of = |backup, choices| {
        let (keyspace, id) = ("orders".into(), restore_id(backup, 4));
        let restores = vec![RestoreStatus { keyspace, id, only_missing: true, ..RestoreStatus::default() }];
        planned(
            &ClusterSnapshot {
                backups: BackupStatus { restores, ..BackupStatus::default() },
                ..ClusterSnapshot::default()
            },
            &choices,
        )
        .map(|(_, action, _)| action)
    };
    assert_eq!(of(1, Choices::default()), Ok("resume"));
    assert!(of(2, Choices::default()).unwrap_err().starts_with("another restore"));
    assert!(of(1, Choices { over: true, ..Choices::default() }).unwrap_err().contains("began with --missing"));
}

#[test]
fn quorums_that_do_not_overlap_get_a_remark() {
    let has_remark = |region_copies, n, r, w| {
        let mut stored = orders();
        stored.definition = Definition { n, r, w, ..stored.definition };
        let (cluster, mut remarks) =
            (ClusterSnapshot { owners_max: 6, region_copies, ..ClusterSnapshot::default() }, Vec::new());
        assert!(step(&cluster, 1, (&stored, None), &Choices::default(), &mut remarks).is_ok());
        remarks.concat().contains("a read may miss a write")
    };
    assert_eq!([has_remark(0, 3, 1, 1), has_remark(0, 6, 2, 1), has_remark(3, 3, 1, 1)], [true; 3]);
    assert_eq!([has_remark(0, 3, 2, 2), has_remark(3, 6, 2, 2)], [false; 2]);
}
