# Alert rules for one cluster whose processes are all scraped. docs/monitoring.md says how to use them.
groups:
  - name: ramkeep
    rules:
      - alert: RamkeepHasNoLeader
        expr: absent(ramkeep_paxos_leads == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No coordinator leads, so no crashed server is recovered. Start most of the coordinators."
      - alert: RamkeepKeysNotServed
        expr: sum(ramkeep_tablets{state=~"down|recovering"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Tablets have been down for a minute. `ramkeep status` says what they wait for."
      - alert: RamkeepRecoveryStuck
        expr: ramkeep_recoveries_stuck > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A recovery cannot go on. `ramkeep recovery list` says what is missing."
      - alert: RamkeepPowerLoss
        expr: ramkeep_power_losses > 0
        labels: { severity: critical }
        annotations:
          summary: "Keys wait until you run `ramkeep recovery accept-power-loss`."
      - alert: RamkeepDiskFailed
        expr: ramkeep_disk_state{state="failed"} == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of server {{ $labels.server }} has failed. Replace it."
      - alert: RamkeepShortage
        expr: ramkeep_resource_shortage{when="now"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Server {{ $labels.server }} lacks {{ $labels.kind }}. `ramkeep status` says what to start."
      - alert: RamkeepDegraded
        expr: ramkeep_degraded == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Servers are down or sick, so writes get fewer copies, or fail. Bring them back, or add a server."
      - alert: RamkeepNotWhole
        expr: ramkeep_whole == 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The cluster may not ride out the loss of a machine. Stop none. `ramkeep status` says why."
      - alert: RamkeepCopiesMissing
        expr: ramkeep_segments_under_replicated > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Segments of server {{ $labels.server }} lack a copy, or share a failure domain."
      - alert: RamkeepTakeoverUnfinished
        expr: ramkeep_adopted_left_bytes > 0
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: "Server {{ $labels.server }} has not copied the data of a crashed master. `ramkeep status` says why."
      - alert: RamkeepWritesRefused
        expr: sum by (result) (rate(ramkeep_operations_total{result=~"out_of_memory|not_enough_backups"}[2m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes are refused with {{ $labels.result }}. Add a server."
      - alert: RamkeepLinkFails
        expr: ramkeep_link_failing_seconds > 30
        labels: { severity: critical }
        annotations:
          summary: "The link from {{ $labels.from }} to server {{ $labels.to }} fails. `ramkeep status` has the addresses."
      - alert: RamkeepFrontNotReady
        expr: ramkeep_resp_ready == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The front at {{ $labels.instance }} cannot serve its clients. Its log and /readyz say why."
      - alert: RamkeepServerKeepsFailing
        expr: max_over_time(ramkeep_servers_backed_off[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A server keeps failing, so balancing avoids it. The leader's log has its address."
      - alert: RamkeepNextCrashNotRecoverable
        expr: ramkeep_resource_shortage{when="after_crash"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "If server {{ $labels.server }} or its domain fails, the others lack {{ $labels.kind }}. Add a server."
      - alert: RamkeepHeadroomLow
        expr: max(ramkeep_headroom_bytes) < sum(ramkeep_payload_bytes) / 4
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The data can grow by less than a quarter before a crash finds too little room. Add a server."
      - alert: RamkeepMasterBusy
        expr: avg_over_time(ramkeep_busy_ratio[10m]) > 0.75
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.server }} is busy three quarters of the time. Spread its tables, or add a server."
      - alert: RamkeepCoordinatorSilent
        expr: ramkeep_coordinator_down == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Coordinator {{ $labels.coordinator }} does not follow, so no data moves. Start or replace it."
      - alert: RamkeepServerGone
        expr: max(ramkeep_servers{state="up"}) < max(max_over_time(ramkeep_servers{state="up"}[1h]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Fewer servers are up than within the last hour."
      - alert: RamkeepMemoryLow
        expr: ramkeep_memory_nearly_full == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.server }} is nearly full. Add a server."
      - alert: RamkeepIndexWaits
        expr: ramkeep_sorted_indexes_waiting > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "An index waits for memory on server {{ $labels.server }}. Add a server, or drop an index."
      - alert: RamkeepCorruptMemory
        expr: ramkeep_segments_corrupt > 0 or delta(ramkeep_damaged_replicas[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.server }} has damaged data, which copies replace. Check its RAM and its disk."
      - alert: RamkeepDiskStruggles
        expr: ramkeep_disk_full == 1 or ramkeep_disk_state{state="slow"} == 1 or ramkeep_disk_limited == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of server {{ $labels.server }} is full or slow. See `ramkeep status`."
      - alert: RamkeepDomainLost
        expr: max(ramkeep_domain_losses_survived) < max(max_over_time(ramkeep_domain_losses_survived[1h]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The data survives the loss of fewer failure domains than within the last hour."
      - alert: RamkeepMovesHeldUp
        expr: ramkeep_moves_held_up == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Data cannot be balanced or drained. `ramkeep balance status` says why."
      - alert: RamkeepDirectoryLost
        expr: ramkeep_process_lost_files == 1
        labels: { severity: warning }
        annotations:
          summary: "The data directory of {{ $labels.role }} {{ $labels.id }} was removed or replaced."
      - alert: RamkeepLogLinesDropped
        expr: increase(ramkeep_process_dropped_lines_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The log of {{ $labels.role }} {{ $labels.id }} drops lines. Check where its standard error goes."
      - alert: RamkeepCertificateEnds
        expr: ramkeep_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.holder }} ends within 30 days. Renew it."
