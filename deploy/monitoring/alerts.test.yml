# `promtool test rules` runs this. Each alert has a case that fires and one that does not.

rule_files: [alerts.yml]

tests:
  - name: MksScrapeFails fires
    interval: 1m
    input_series:
      - {series: 'up{job="mks"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksScrapeFails", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksScrapeFails is silent
    interval: 1m
    input_series:
      - {series: 'up{job="mks"}', values: 1 0 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksScrapeFails", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksNodeDown fires
    interval: 1m
    input_series:
      - {series: 'mks_members{standing="up", alive="false"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNodeDown", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksNodeDown is silent
    interval: 1m
    input_series:
      - {series: 'mks_members{standing="up", alive="false"}', values: 0 1 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNodeDown", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksNotReady fires
    interval: 1m
    input_series:
      - {series: 'mks_ready', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNotReady", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksNotReady is silent
    interval: 1m
    input_series:
      - {series: 'mks_ready', values: 1x34 0x5}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNotReady", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksNoLeader fires
    interval: 1m
    input_series:
      - {series: 'mks_log_has_leader', values: 0x60}
      - {series: 'mks_epoch', values: 5x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNoLeader", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksNoLeader is silent
    interval: 1m
    input_series:
      - {series: 'mks_log_has_leader', values: 1x60}
      - {series: 'mks_epoch', values: 5x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNoLeader", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksRegionCut fires
    interval: 1m
    input_series:
      - {series: 'mks_region_reachable_members{instance="e1", region="eu"}', values: 3x60}
      - {series: 'mks_region_reachable_members{instance="e1", region="us"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRegionCut", alertstate="firing", region="us"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksRegionCut is silent
    interval: 1m
    input_series:
      - {series: 'mks_region_reachable_members{instance="e1", region="eu"}', values: 2x60}
      - {series: 'mks_region_reachable_members{instance="e1", region="us"}', values: 1x60}
      - {series: 'mks_region_reachable_members{instance="alone", region="eu"}', values: 1x60}
      - {series: 'mks_region_reachable_members{instance="alone", region="us"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRegionCut", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksRegionLags fires
    interval: 1m
    input_series:
      - {series: 'mks_region_oldest_hint_seconds{region="us"}', values: 0+30x60}
      - {series: 'mks_members{standing="up", alive="false"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRegionLags", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksRegionLags is silent
    interval: 1m
    input_series:
      - {series: 'mks_region_oldest_hint_seconds{region="us"}', values: 20x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRegionLags", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: a cut raises no alert about the leader, a lag or a warning
    interval: 1m
    input_series:
      - {series: 'mks_log_has_leader{instance="e1"}', values: 1x60}
      - {series: 'mks_log_has_leader{instance="u1"}', values: 0x60}
      - {series: 'mks_epoch{instance="u1"}', values: 5x60}
      - {series: 'mks_warnings{instance="u1", code="NO_LEADER", severity="critical"}', values: 1x60}
      - {series: 'mks_warnings{instance="u1", code="REGION_CUT", severity="warning"}', values: 1x60}
      - {series: 'mks_region_reachable_members{instance="u1", region="us"}', values: 3x60}
      - {series: 'mks_region_reachable_members{instance="u1", region="eu"}', values: 0x60}
      - {series: 'mks_region_oldest_hint_seconds{region="us"}', values: 0+60x60}
      - {series: 'mks_members{standing="up", alive="false"}', values: 3x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="MksNodeDown"}', value: 1}
          - {labels: '{alertname="MksRegionCut"}', value: 1}
  - name: a cut that leaves no side a leader raises MksNoLeader
    interval: 1m
    input_series:
      - {series: 'mks_log_has_leader{instance="u1"}', values: 0x60}
      - {series: 'mks_epoch{instance="u1"}', values: 5x60}
      - {series: 'mks_warnings{instance="u1", code="NO_LEADER", severity="critical"}', values: 1x60}
      - {series: 'mks_warnings{instance="u1", code="REGION_CUT", severity="warning"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksNoLeader", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]

  - name: MksClockOffset fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="CLOCK_OFFSET"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksClockOffset", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksClockOffset is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="CLOCK_OFFSET"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksClockOffset", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksDiskLow fires
    interval: 1m
    input_series:
      - {series: 'mks_disk_free_bytes', values: 199x60}
      - {series: 'mks_disk_reserve_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDiskLow", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksDiskLow is silent
    interval: 1m
    input_series:
      - {series: 'mks_disk_free_bytes', values: 201x60}
      - {series: 'mks_disk_reserve_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDiskLow", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksDiskFull fires
    interval: 1m
    input_series:
      - {series: 'mks_disk_free_bytes', values: 99x60}
      - {series: 'mks_disk_reserve_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDiskFull", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksDiskFull is silent
    interval: 1m
    input_series:
      - {series: 'mks_disk_free_bytes', values: 101x60}
      - {series: 'mks_disk_reserve_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDiskFull", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksEngineMemoryLow fires
    interval: 1m
    input_series:
      - {series: 'mks_store_memory_bytes', values: 81x60}
      - {series: 'mks_store_memory_max_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksEngineMemoryLow", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksEngineMemoryLow is silent
    interval: 1m
    input_series:
      - {series: 'mks_store_memory_bytes', values: 79x60}
      - {series: 'mks_store_memory_max_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksEngineMemoryLow", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksEngineMemoryFull fires
    interval: 1m
    input_series:
      - {series: 'mks_store_memory_bytes', values: 100x60}
      - {series: 'mks_store_memory_max_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksEngineMemoryFull", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksEngineMemoryFull is silent
    interval: 1m
    input_series:
      - {series: 'mks_store_memory_bytes', values: 99x60}
      - {series: 'mks_store_memory_max_bytes', values: 100x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksEngineMemoryFull", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksDiskStalled fires
    interval: 1m
    input_series:
      - {series: 'mks_disk_stalled', values: 1x60}
      - {series: 'mks_warnings{code="DISK_STALLED", severity="critical"}', values: 1x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MksDiskStalled"}', value: 1}]
  - name: MksDiskStalled is silent
    interval: 1m
    input_series:
      - {series: 'mks_disk_stalled', values: 0x60}
      - {series: 'mks_warnings{code="DISK_STALLED", severity="critical"}', values: 1x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: MksNodeSlow fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="NODE_SLOW", severity="warning"}', values: 1x18 0 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 21m
        exp_samples: [{labels: '{alertname="MksNodeSlow"}', value: 1}]
  - name: MksNodeSlow is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="NODE_SLOW", severity="warning"}', values: 0x18 1 1 0x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples: []

  - name: MksRequestsFail fires
    interval: 1m
    input_series:
      - {series: 'mks_operations_total{outcome="timeout"}', values: 0+20x60}
      - {series: 'mks_operations_total{outcome="ok"}', values: 0+1000x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRequestsFail", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksRequestsFail is silent
    interval: 1m
    input_series:
      - {series: 'mks_operations_total{outcome="timeout"}', values: 0+1x60}
      - {series: 'mks_operations_total{outcome="ok"}', values: 0+1000x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRequestsFail", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksBusy fires
    interval: 1m
    input_series:
      - {series: 'mks_operations_total{outcome="busy"}', values: 0+5x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBusy", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksBusy is silent
    interval: 1m
    input_series:
      - {series: 'mks_operations_total{outcome="busy"}', values: 7x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBusy", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksDiskCorrupt fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="DISK_CORRUPT"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDiskCorrupt", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksDiskCorrupt is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="DISK_CORRUPT"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDiskCorrupt", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksDataLost fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="DATA_LOST"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDataLost", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksDataLost is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="DATA_LOST"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksDataLost", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksAdapterFails fires
    interval: 1m
    input_series:
      - {series: 'mks_adapter_foreign_total', values: 0+1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksAdapterFails", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksAdapterFails is silent
    interval: 1m
    input_series:
      - {series: 'mks_adapter_foreign_total', values: 3x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksAdapterFails", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksTablesDiffer fires
    interval: 1m
    input_series:
      - {series: 'mks_peer_forks_total', values: 0+1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksTablesDiffer", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksTablesDiffer is silent
    interval: 1m
    input_series:
      - {series: 'mks_peer_forks_total', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksTablesDiffer", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksHintsDropped fires
    interval: 1m
    input_series:
      - {series: 'mks_hints_dropped_total{reason="full"}', values: 0+1x60}
      - {series: 'mks_hints_dropped_total{reason="removed"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksHintsDropped", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksHintsDropped is silent
    interval: 1m
    input_series:
      - {series: 'mks_hints_dropped_total{reason="full"}', values: 0x60}
      - {series: 'mks_hints_dropped_total{reason="removed"}', values: 0+1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksHintsDropped", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksMovesStalled fires
    interval: 1m
    input_series:
      - {series: 'mks_moves_partitions_left', values: 12x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksMovesStalled", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksMovesStalled is silent
    interval: 1m
    input_series:
      - {series: 'mks_moves_partitions_left', values: 100-1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksMovesStalled", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksPluginQuarantined fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="PLUGIN_QUARANTINED"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksPluginQuarantined", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksPluginQuarantined is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="PLUGIN_QUARANTINED"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksPluginQuarantined", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksBackupOverdue fires
    interval: 1m
    input_series:
      - {series: 'mks_backup_schedule_age_seconds{instance="1", target="offsite"}', values: 7000+60x60}
      - {series: 'mks_backup_schedule_period_seconds{instance="1", target="offsite"}', values: 3600x60}
      - {series: 'mks_backup_schedule_age_seconds{instance="2", target="offsite"}', values: 7000+60x60}
      - {series: 'mks_backup_schedule_period_seconds{instance="2", target="offsite"}', values: 3600x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBackupOverdue", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  # Node 2 is cut off, and has not heard of the latest backups.
  - name: MksBackupOverdue is silent
    interval: 1m
    input_series:
      - {series: 'mks_backup_schedule_age_seconds{instance="1", target="offsite"}', values: 3600+60x60}
      - {series: 'mks_backup_schedule_period_seconds{instance="1", target="offsite"}', values: 3600x60}
      - {series: 'mks_backup_schedule_age_seconds{instance="2", target="offsite"}', values: 9000+60x60}
      - {series: 'mks_backup_schedule_period_seconds{instance="2", target="offsite"}', values: 3600x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBackupOverdue", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksBackupDamaged fires
    interval: 1m
    input_series:
      - {series: 'mks_backup_schedule_damaged{instance="1", target="offsite"}', values: 1x60}
      - {series: 'mks_backup_schedule_damaged{instance="2", target="offsite"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBackupDamaged", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksBackupDamaged is silent
    interval: 1m
    input_series:
      - {series: 'mks_backup_schedule_damaged{instance="1", target="offsite"}', values: 0x30 1x10}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBackupDamaged", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksBackupFails fires
    interval: 1m
    input_series:
      - {series: 'mks_backup_schedule_failing{instance="1", target="offsite"}', values: 1x60}
      - {series: 'mks_backup_schedule_failing{instance="2", target="offsite"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBackupFails", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksBackupFails is silent
    interval: 1m
    input_series:
      - {series: 'mks_backup_schedule_failing{instance="1", target="offsite"}', values: 0x30 1x10}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksBackupFails", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksRestoreUnfinished fires
    interval: 1m
    input_series:
      - {series: 'mks_restores{instance="1"}', values: 2x130}
      - {series: 'mks_restores{instance="2"}', values: 2x130}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRestoreUnfinished", alertstate="firing"})
        eval_time: 125m
        exp_samples: [{value: 1}]
  - name: MksRestoreUnfinished is silent
    interval: 1m
    input_series:
      - {series: 'mks_restores', values: 0x30 2x100}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksRestoreUnfinished", alertstate="firing"})
        eval_time: 125m
        exp_samples: []

  - name: MksCritical fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="CERTIFICATE_INVALID", severity="critical"}', values: 1x60}
      - {series: 'mks_warnings{code="QUORUM_MISSING", severity="critical"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksCritical", alertstate="firing", severity="critical"})
        eval_time: 3m
        exp_samples: [{value: 2}]
  - name: MksCritical is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="CERTIFICATE_EXPIRES", severity="warning"}', values: 1x60}
      - {series: 'mks_warnings{code="FORMING", severity="critical"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksCritical", alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: MksWarning fires
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="CERTIFICATE_EXPIRES", severity="warning"}', values: 1x60}
      - {series: 'mks_warnings{code="MOVING", severity="note"}', values: 0x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksWarning", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{value: 1}]
  - name: MksWarning is silent
    interval: 1m
    input_series:
      - {series: 'mks_warnings{code="CERTIFICATE_EXPIRES", severity="warning"}', values: 0x60}
      - {series: 'mks_warnings{code="MOVING", severity="note"}', values: 1x60}
      - {series: 'mks_warnings{code="BACKUP_FAILED", severity="warning"}', values: 1x60}
    promql_expr_test:
      - expr: count(ALERTS{alertname="MksWarning", alertstate="firing"})
        eval_time: 40m
        exp_samples: []
