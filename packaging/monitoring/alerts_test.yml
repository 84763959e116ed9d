# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
tests:
  - name: no alert in a healthy cluster, and all of them when everything fails after five minutes
    interval: 1m
    input_series:
      - { series: 'ramkeep_paxos_leads{coordinator="1"}', values: 1x4 0x44 }
      - { series: 'ramkeep_tablets{state="down"}', values: 0x4 2x44 }
      - { series: 'ramkeep_recoveries_stuck', values: 0x4 1x44 }
      - { series: 'ramkeep_degraded', values: 0x4 1x44 }
      - { series: 'ramkeep_whole', values: 1x4 0x44 }
      - { series: 'ramkeep_power_losses', values: 0x4 1x44 }
      - { series: 'ramkeep_disk_state{server="1",state="failed"}', values: 0x4 1x44 }
      - { series: 'ramkeep_segments_under_replicated{server="1"}', values: 0x4 3x44 }
      - { series: 'ramkeep_coordinator_down{coordinator="2"}', values: 0x4 1x44 }
      - { series: 'ramkeep_servers{state="up"}', values: 4x4 3x44 }
      - { series: 'ramkeep_memory_nearly_full{server="1"}', values: 0x4 1x44 }
      - { series: 'ramkeep_sorted_indexes_waiting{server="1"}', values: 0x4 1x44 }
      - { series: 'ramkeep_segments_corrupt{server="1"}', values: 0x4 1x44 }
      - { series: 'ramkeep_disk_full{server="1"}', values: 0x4 1x44 }
      - { series: 'ramkeep_domain_losses_survived', values: 2x4 1x44 }
      - { series: 'ramkeep_moves_held_up', values: 0x4 1x44 }
      - { series: 'ramkeep_process_lost_files{role="server",id="1"}', values: 0x4 1x44 }
      - { series: 'ramkeep_certificate_expiry_timestamp_seconds{holder="server s1"}', values: 9999999x4 999999x44 }
      - { series: 'ramkeep_resource_shortage{kind="frames",server="1",when="now"}', values: _x5 1x44 }
      - { series: 'ramkeep_resource_shortage{kind="frames",server="1",when="after_crash"}', values: _x5 1x44 }
      - { series: 'ramkeep_operations_total{kind="write",result="out_of_memory"}', values: 0x4 10+10x44 }
      - { series: 'ramkeep_process_dropped_lines_total{role="server",id="1"}', values: 0x4 10+10x44 }
      - { series: 'ramkeep_link_failing_seconds{from="leader",to="4"}', values: _x5 10+60x44 }
      - { series: 'ramkeep_resp_ready{instance="f1:7170"}', values: 1x4 0x44 }
      - { series: 'ramkeep_servers_backed_off', values: 0x4 1x44 }
      - { series: 'ramkeep_payload_bytes{server="1"}', values: 500x49 }
      - { series: 'ramkeep_payload_bytes{server="2"}', values: 500x49 }
      - { series: 'ramkeep_headroom_bytes', values: 260x4 240x44 }
      - { series: 'ramkeep_busy_ratio{server="1"}', values: 0.7x4 0.8x44 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - { labels: '{alertname="RamkeepHasNoLeader"}', value: 1 }
          - { labels: '{alertname="RamkeepKeysNotServed"}', value: 1 }
          - { labels: '{alertname="RamkeepRecoveryStuck"}', value: 1 }
          - { labels: '{alertname="RamkeepPowerLoss"}', value: 1 }
          - { labels: '{alertname="RamkeepNotWhole"}', value: 1 }
          - { labels: '{alertname="RamkeepDiskFailed"}', value: 1 }
          - { labels: '{alertname="RamkeepShortage"}', value: 1 }
          - { labels: '{alertname="RamkeepDegraded"}', value: 1 }
          - { labels: '{alertname="RamkeepCopiesMissing"}', value: 1 }
          - { labels: '{alertname="RamkeepWritesRefused"}', value: 1 }
          - { labels: '{alertname="RamkeepLinkFails"}', value: 1 }
          - { labels: '{alertname="RamkeepFrontNotReady"}', value: 1 }
          - { labels: '{alertname="RamkeepServerKeepsFailing"}', value: 1 }
          - { labels: '{alertname="RamkeepNextCrashNotRecoverable"}', value: 1 }
          - { labels: '{alertname="RamkeepHeadroomLow"}', value: 1 }
          - { labels: '{alertname="RamkeepMasterBusy"}', value: 1 }
          - { labels: '{alertname="RamkeepCoordinatorSilent"}', value: 1 }
          - { labels: '{alertname="RamkeepServerGone"}', value: 1 }
          - { labels: '{alertname="RamkeepMemoryLow"}', value: 1 }
          - { labels: '{alertname="RamkeepIndexWaits"}', value: 1 }
          - { labels: '{alertname="RamkeepCorruptMemory"}', value: 1 }
          - { labels: '{alertname="RamkeepDiskStruggles"}', value: 1 }
          - { labels: '{alertname="RamkeepDomainLost"}', value: 1 }
          - { labels: '{alertname="RamkeepMovesHeldUp"}', value: 1 }
          - { labels: '{alertname="RamkeepDirectoryLost"}', value: 1 }
          - { labels: '{alertname="RamkeepLogLinesDropped"}', value: 1 }
          - { labels: '{alertname="RamkeepCertificateEnds"}', value: 1 }
  - name: a recovery, an election and the start of a front of half a minute wake nobody
    interval: 15s
    input_series:
      - { series: 'ramkeep_paxos_leads{coordinator="1"}', values: 1x3 0 0 1x20 }
      - { series: 'ramkeep_tablets{state="down"}', values: 0x3 2 2 0x20 }
      - { series: 'ramkeep_segments_under_replicated{server="1"}', values: 0x3 9x8 0x14 }
      - { series: 'ramkeep_resp_ready{instance="f1:7170"}', values: 0 0 1x22 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[6m])', eval_time: 6m, exp_samples: [] }
  - name: a peak of load of five minutes, and an empty cluster without headroom, wake nobody
    interval: 1m
    input_series:
      - { series: 'ramkeep_paxos_leads{coordinator="1"}', values: 1x30 }
      - { series: 'ramkeep_busy_ratio{server="1"}', values: 0.4x9 1x4 0.4x15 }
      - { series: 'ramkeep_payload_bytes{server="1"}', values: 0x30 }
      - { series: 'ramkeep_headroom_bytes', values: 0x30 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: [] }
