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
    let (mut stored, mut remarks) = (orders(), Vec::new());
    (stored.definition.n, stored.definition.r, stored.definition.w) = (4, 2, 2);
    let cluster = ClusterSnapshot { owners_max: 5, ..ClusterSnapshot::default() };
    assert!(step(&cluster, 1, (&stored, None), &Choices::default(), &mut remarks).is_ok());
    assert!(remarks.concat().contains("keeps r = 2 and w = 2 of 4 owners"), "{remarks:?}");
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
    assert_eq!([has_remark(0, 3, 1, 1), has_remark(0, 6, 2, 2), has_remark(3, 3, 1, 1)], [true; 3]);
    assert_eq!([has_remark(0, 3, 2, 2), has_remark(3, 6, 2, 2)], [false; 2]);
}
