# Alert rules for Prometheus. The job that scrapes the nodes must be named "mks".

groups:
  - name: mks
    rules:
      - alert: MksScrapeFails
        expr: up{job="mks"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          command: mks doctor

      - alert: MksNodeDown
        expr: max by (job) (mks_members{standing="up", alive="false"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Nodes that do not answer gossip: {{ $value }}."
          command: mks doctor

      - alert: MksNotReady
        expr: mks_ready == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not serve."
          command: mks doctor

      # A region that is cut off from the leader keeps serving, and MksRegionCut reports it.
      - alert: MksNoLeader
        expr: |
          ((mks_log_has_leader == 0 and mks_epoch > 0) or on (instance) mks_warnings{code="NO_LEADER"} > 0)
          unless on (instance) (mks_warnings{code="REGION_CUT"} > 0 and on (job) mks_log_has_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader of the epoch log."
          command: mks node list

      # A node that reaches only itself says nothing about regions.
      - alert: MksRegionCut
        expr: |
          count by (job, region) (
            mks_region_reachable_members == 0 and on (instance) sum by (instance) (mks_region_reachable_members) > 1
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Nodes that reach no member of region {{ $labels.region }}: {{ $value }}."
          command: mks region list

      # Hints also age while a node is down or cut off, which other alerts report.
      - alert: MksRegionLags
        expr: |
          max by (job, region) (mks_region_oldest_hint_seconds) > 60
          unless on (job) mks_members{standing="up", alive="false"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Region {{ $labels.region }} lacks writes that are up to {{ $value | humanizeDuration }} old."
          command: mks region list

      - alert: MksClockOffset
        expr: mks_warnings{code="CLOCK_OFFSET"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of another node."
          command: timedatectl status

      - alert: MksDiskLow
        expr: mks_disk_free_bytes < 2 * mks_disk_reserve_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full."
          command: df -h /var/lib/mks

      - alert: MksDiskFull
        expr: mks_disk_free_bytes < mks_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes, because its disk is full."
          command: df -h /var/lib/mks

      - alert: MksEngineMemoryLow
        expr: mks_store_memory_bytes >= 0.8 * mks_store_memory_max_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The storage engine of {{ $labels.instance }} has little memory left for new keys."
          command: mks doctor

      - alert: MksEngineMemoryFull
        expr: mks_store_memory_bytes >= mks_store_memory_max_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses new keys, because its storage engine has no memory for them."
          command: mks doctor

      - alert: MksDiskStalled
        expr: mks_disk_stalled > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is stalled."
          command: dmesg -l err,warn

      # Lost packets and pauses come and go, so short breaks don't reset this alert.
      - alert: MksNodeSlow
        expr: avg_over_time(mks_warnings{code="NODE_SLOW"}[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is much slower than the other nodes."
          command: mks doctor

      - alert: MksRequestsFail
        expr: |
          sum by (job) (rate(mks_operations_total{outcome=~"timeout|quorum_lost|unavailable"}[5m]))
          / sum by (job) (rate(mks_operations_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail, because too few owners answer."
          command: mks doctor

      - alert: MksBusy
        expr: rate(mks_operations_total{outcome="busy"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests, because it has too many."
          command: mks status

      - alert: MksDiskCorrupt
        expr: mks_warnings{code="DISK_CORRUPT"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} returns corrupt data."
          command: dmesg -l err

      - alert: MksDataLost
        expr: max by (job) (mks_warnings{code="DATA_LOST"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Damage on several disks may have cost acknowledged writes."
          command: mks doctor

      - alert: MksAdapterFails
        expr: |
          increase(mks_adapter_failures_total[10m]) > 0
          or increase(mks_adapter_damaged_total[10m]) > 0
          or increase(mks_adapter_foreign_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "A storage adapter of {{ $labels.instance }} fails."
          command: journalctl -u mks -n 50

      - alert: MksTablesDiffer
        expr: increase(mks_peer_forks_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} and another node disagree about the owners of partitions."
          command: journalctl -u mks -n 50

      - alert: MksHintsDropped
        expr: increase(mks_hints_dropped_total{reason!="removed"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped hints, so anti-entropy must repair another node."
          command: mks repair

      - alert: MksMovesStalled
        expr: |
          min by (job) (mks_moves_partitions_left) > 0
          and max by (job) (changes(mks_moves_partitions_left[5m])) == 0
        for: 25m
        labels: {severity: warning}
        annotations:
          summary: "No partition has finished its move for 30 minutes."
          command: mks moves

      - alert: MksPluginQuarantined
        expr: max by (job) (mks_warnings{code="PLUGIN_QUARANTINED"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A plugin is in quarantine."
          command: mks plugin list

      - alert: MksBackupOverdue
        expr: |
          min by (job, target) (mks_backup_schedule_age_seconds - 2 * mks_backup_schedule_period_seconds) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The latest backup to {{ $labels.target }} is older than two periods of its schedule."
          command: mks doctor

      - alert: MksBackupFails
        expr: max by (job, target) (mks_backup_schedule_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled backups to {{ $labels.target }} fail."
          command: mks doctor

      - alert: MksBackupDamaged
        expr: max by (job, target) (mks_backup_schedule_damaged) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A backup in {{ $labels.target }} is damaged."
          command: mks doctor

      - alert: MksRestoreUnfinished
        expr: max by (job) (mks_restores) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "A restore has kept keyspaces closed to clients for two hours: {{ $value }}."
          command: mks doctor

      # Excludes warnings that have their own alert. MksNotReady covers a starting node, and gives it more time.
      - alert: MksCritical
        expr: |
          mks_warnings{severity="critical", code!~"NO_LEADER|DISK_(FULL|CORRUPT|STALLED)|PLUGIN_QUARANTINED"} > 0
          unless mks_warnings{code=~"NO_CLUSTER|FORMING|NOT_ADMITTED|CLOCK_UNCHECKED|ENGINE_MEMORY_FULL"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}."
          command: mks doctor

      - alert: MksWarning
        expr: |
          mks_warnings{severity="warning", code!~"NODE_(DOWN|SLOW)|CLOCK_OFFSET|DISK_LOW|BACKUP_(FAILED|DAMAGED|OVERDUE)|RESTORING"} > 0
          unless mks_warnings{code=~"ENGINE_MEMORY_LOW|REGION_CUT"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}."
          command: mks doctor
