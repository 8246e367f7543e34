# promtool test rules dc-rules.test.yml
rule_files: [dc-rules.yml]
evaluation_interval: 30s

tests:
  - name: a healthy cluster and a healthy single scheduler raise nothing
    interval: 1m
    input_series:
      - {series: 'up{job="dcsched", instance="a"}', values: 1x200}
      - {series: 'up{job="dcsched", instance="b"}', values: 1x200}
      - {series: 'up{job="dcsched-single", instance="c"}', values: 1x200}
      - {series: 'up{job="another", instance="d"}', values: 0x200}
      - {series: 'dc_leader{job="dcsched", instance="a"}', values: 1x200}
      - {series: 'dc_leader{job="dcsched", instance="b"}', values: 0x200}
      - {series: 'dc_healthy{job="dcsched", instance="a"}', values: 1x200}
      - {series: 'dc_etcd_quorum{job="dcsched", instance="a"}', values: 1x200}
      - {series: 'dc_etcd_log_bytes{job="dcsched", instance="a"}', values: 1000000x200}
      - {series: 'dc_member_lag_seconds{job="dcsched", instance="a", member="b"}', values: 1x200}
      - {series: 'dc_disk_used_ratio{job="dcsched", instance="a", disk="state"}', values: 0.89x200}
      - {series: 'dc_node_disk_used_ratio{job="dcsched", instance="a", node="n1"}', values: 0.89x200}
      - {series: 'dc_node_lost{job="dcsched", instance="a", node="n1"}', values: 1 stale}
      - {series: 'dc_clock_error_seconds{job="dcsched", instance="a", member="a"}', values: 7200 30x199}
      - {series: 'dc_backup_time_seconds{job="dcsched", instance="a"}', values: 0x59 3600x59 7200x80}
      - {series: 'dc_idle_wait_seconds{job="dcsched", instance="a"}', values: 0+60x10 0x189}
      - {series: 'dc_command_failures_total{job="dcsched", instance="a", command="mail"}', values: 3x200}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="dc-etcd", instance="a"}', values: 79x200}
      - {series: 'etcd_server_quota_backend_bytes{job="dc-etcd", instance="a"}', values: 100x200}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[200m])', eval_time: 200m, exp_samples: []}

  - name: each condition fires its rule
    interval: 1m
    input_series:
      - {series: 'up{job="dcsched-single", instance="c"}', values: 0x200}
      - {series: 'dc_healthy{job="dcsched", instance="a"}', values: 0x200}
      - {series: 'dc_etcd_quorum{job="dcsched", instance="b"}', values: 0x200}
      - {series: 'dc_etcd_log_bytes{job="dcsched", instance="a"}', values: 300000000x200}
      - {series: 'dc_member_lag_seconds{job="dcsched", instance="a", member="b"}', values: 0+60x200}
      - {series: 'dc_disk_used_ratio{job="dcsched", instance="a", disk="state"}', values: 0.9x200}
      - {series: 'dc_node_disk_used_ratio{job="dcsched", instance="a", node="n1"}', values: 0.95x200}
      - {series: 'dc_node_lost{job="dcsched", instance="a", node="n2"}', values: 1x200}
      - {series: 'dc_node_drained{job="dcsched", instance="a", node="n3"}', values: 1x200}
      - {series: 'dc_clock_error_seconds{job="dcsched", instance="a", member="b"}', values: -7200x200}
      - {series: 'dc_node_clock_error_seconds{job="dcsched", instance="a", node="n1"}', values: 31x200}
      - {series: 'dc_backup_time_seconds{job="dcsched", instance="a"}', values: 60x200}
      - {series: 'dc_idle_wait_seconds{job="dcsched", instance="a"}', values: 0+60x200}
      - {series: 'dc_command_failures_total{job="dcsched", instance="a", command="alarm"}', values: 0x195 1x4}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="dc-etcd", instance="a"}', values: 80x200}
      - {series: 'etcd_server_quota_backend_bytes{job="dc-etcd", instance="a"}', values: 100x200}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 200m
        exp_samples:
          - {labels: '{alertname="DcNodeLost"}', value: 1}
          - {labels: '{alertname="DcNodeDrained"}', value: 1}
          - {labels: '{alertname="DcClockWrong"}', value: 1}
          - {labels: '{alertname="DcNodeClockWrong"}', value: 1}
          - {labels: '{alertname="DcNodeDiskFull"}', value: 1}
          - {labels: '{alertname="DcSchedulerDiskFull"}', value: 1}
          - {labels: '{alertname="DcStandbyLags"}', value: 1}
          - {labels: '{alertname="DcBackupOld"}', value: 1}
          - {labels: '{alertname="DcIdleCores"}', value: 1}
          - {labels: '{alertname="DcNoLeader"}', value: 1}
          - {labels: '{alertname="DcNoQuorum"}', value: 1}
          - {labels: '{alertname="DcEtcdLogLarge"}', value: 1}
          - {labels: '{alertname="DcEtcdSpace"}', value: 1}
          - {labels: '{alertname="DcUnhealthy"}', value: 1}
          - {labels: '{alertname="DcCommandFailed"}', value: 1}
    alert_rule_test:
      - {alertname: DcBackupOld, eval_time: 175m, exp_alerts: []}
      - alertname: DcNodeDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: dcsched, node: n1, severity: warning}
            exp_annotations: {summary: The spool of n1 is 95% full.}

  - name: a fail-over fires once, and does not interrupt another alert
    interval: 30s
    input_series:
      - {series: 'up{job="dcsched", instance="a"}', values: 1x9 0x30}
      - {series: 'up{job="dcsched", instance="b"}', values: 1x40}
      - {series: 'dc_leader{job="dcsched", instance="a"}', values: 1x9 stale}
      - {series: 'dc_leader{job="dcsched", instance="b"}', values: 0x10 1x29}
      - {series: 'dc_node_lost{job="dcsched", instance="a", node="n1"}', values: 1x9 stale}
      - {series: 'dc_node_lost{job="dcsched", instance="b", node="n1"}', values: _x11 1x29}
    promql_expr_test:
      - expr: sum by (alertname) (count_over_time(ALERTS{alertstate="firing", alertname!="DcNewLeader"}[20m]))
        eval_time: 20m
        exp_samples: [{labels: '{alertname="DcNodeLost"}', value: 39}]
    alert_rule_test:
      - {alertname: DcNewLeader, eval_time: 5m, exp_alerts: []}
      - alertname: DcNewLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: dcsched, instance: b, severity: warning}
            exp_annotations: {summary: b has taken over.}
      - {alertname: DcNewLeader, eval_time: 11m, exp_alerts: []}

  - name: members that all answer and do not lead are no leader
    interval: 30s
    input_series:
      - {series: 'up{job="dcsched", instance="a"}', values: 1x4}
      - {series: 'dc_leader{job="dcsched", instance="a"}', values: 0x4}
    alert_rule_test:
      - alertname: DcNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: dcsched, severity: critical}
            exp_annotations: {summary: "No scheduler leads: no job is accepted or started."}
