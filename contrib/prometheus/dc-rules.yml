# Alerting rules for dc: see dc-alarms(7). They expect one scrape job for each cluster, named dcsched or dcsched-NAME,
# with all its members as targets, and a job dc-etcd or dc-etcd-NAME for etcd's own metrics.
# Only the leader has most metrics: "max by (job)" and keep_firing_for (Prometheus 2.42) carry an alert over a fail-over.
groups:
  - name: dc
    rules:
      - alert: DcNodeLost
        expr: max by (job, node) (dc_node_lost) == 1
        for: 1m
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is lost."

      - alert: DcNodeDrained
        expr: max by (job, node) (dc_node_drained) == 1
        for: 1m
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is drained: dcinfo shows why."

      - alert: DcNodeDiskFull
        expr: max by (job, node) (dc_node_disk_used_ratio) >= 0.9
        for: 1m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The spool of {{ $labels.node }} is {{ $value | humanizePercentage }} full."

      - alert: DcSchedulerDiskFull
        expr: dc_disk_used_ratio >= 0.9
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.disk }} disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full."

      - alert: DcClockWrong
        expr: max by (job, member) (abs(dc_clock_error_seconds)) > 30
        for: 1m
        keep_firing_for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.member }} is off by {{ $value | humanizeDuration }}."

      - alert: DcNodeClockWrong
        expr: max by (job, node) (abs(dc_node_clock_error_seconds)) > 30
        for: 1m
        keep_firing_for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of node {{ $labels.node }} is off by {{ $value | humanizeDuration }}."

      # It leads, and another member has led within five minutes.
      - alert: DcNewLeader
        expr: dc_leader == 1 and on (job) count by (job) (max_over_time(dc_leader[5m]) == 1) > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has taken over."

      - alert: DcStandbyLags
        expr: max by (job, member) (dc_member_lag_seconds) >= 30
        for: 1m
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.member }} is behind or lost: see dcctl members."

      # The time is 0 until the first backup, which the hourly timer makes within the "for".
      - alert: DcBackupOld
        expr: time() - max by (job) (dc_backup_time_seconds) > 90 * 60
        for: 90m
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No recent backup has succeeded: see journalctl -u dcsched-backup."

      - alert: DcIdleCores
        expr: max by (job) (dc_idle_wait_seconds) >= 10
        for: 15m
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A job waits beside idle cores: dcqueue shows why."

      # A single scheduler has no dc_leader: it leads if it answers.
      - alert: DcNoLeader
        expr: max by (job) (dc_leader or up{job=~"dcsched(-.*)?"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No scheduler leads: no job is accepted or started."

      - alert: DcNoQuorum
        expr: dc_etcd_quorum == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum of etcd."

      # Beyond 512 MiB the leader drops a standby or refuses jobs.
      - alert: DcEtcdLogLarge
        expr: max by (job) (dc_etcd_log_bytes) >= 256 * 1024 * 1024
        for: 1m
        keep_firing_for: 1m
        labels: {severity: warning}
        annotations:
          summary: "etcd keeps a long log for a member that is behind: see dcctl members."

      - alert: DcEtcdSpace
        expr: etcd_mvcc_db_total_size_in_bytes{job=~"dc-etcd(-.*)?"} / etcd_server_quota_backend_bytes >= 0.8
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: "etcd at {{ $labels.instance }} has used {{ $value | humanizePercentage }} of its quota."

      - alert: DcUnhealthy
        expr: dc_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not healthy: its page /health says why."

      - alert: DcCommandFailed
        expr: increase(dc_command_failures_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.command }} command has failed on {{ $labels.instance }}: see journalctl -u dcsched."
