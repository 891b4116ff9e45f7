# Run with `promtool test rules alerts.test.yml`. Series have one value per minute, and each fault
# starts at minute 10. Each alert is checked one minute before it is due, and when it is due.
rule_files: [alerts.yml]

tests:
  - name: TribuneNoLeader fires when no agent knows a leader, but not while one does
    interval: 1m
    input_series:
      - series: consul_raft_leader_known{job="tribune", instance="s1", datacenter="dc1"}
        values: 0x60
      - series: consul_raft_leader_known{job="tribune", instance="s2", datacenter="dc1"}
        values: 1x9 0x50
    alert_rule_test:
      - alertname: TribuneNoLeader
        eval_time: 10m
        exp_alerts: []
      - alertname: TribuneNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune, datacenter: dc1}
            exp_annotations:
              summary: Datacenter dc1 has no leader, so writes fail.
              runbook_url: docs/user/platforms/monitoring.md#tribunenoleader

  - name: TribuneAgentIsolated fires when one agent has no leader, but not while none has
    interval: 1m
    input_series:
      - series: consul_raft_leader_known{job="tribune", instance="s1", datacenter="dc1"}
        values: 0x60
      - series: consul_raft_leader_known{job="tribune", instance="s2", datacenter="dc1"}
        values: 0x9 1x50
    alert_rule_test:
      - alertname: TribuneAgentIsolated
        eval_time: 14m
        exp_alerts: []
      - alertname: TribuneAgentIsolated
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, datacenter: dc1, instance: s1}
            exp_annotations:
              summary: s1 has lost contact with the leader.
              runbook_url: docs/user/platforms/monitoring.md#tribuneagentisolated

  - name: TribuneMetricsMissing fires when a scrape is empty
    interval: 1m
    input_series:
      - series: up{job="tribune", instance="s1"}
        values: 1x60
      - series: consul_raft_leader_known{job="tribune", instance="s1"}
        values: 1x9 stale
    alert_rule_test:
      - alertname: TribuneMetricsMissing
        eval_time: 11m
        exp_alerts: []
      - alertname: TribuneMetricsMissing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune, instance: s1}
            exp_annotations:
              summary: s1 is down, or returns no metrics.
              runbook_url: docs/user/platforms/monitoring.md#tribunemetricsmissing

  - name: TribuneClusterMissing fires when all targets vanish, until one returns two days later
    interval: 1m
    input_series:
      - series: up{job="tribune", instance="s1"}
        values: 1x9 stale _x2930 1x9
      - series: consul_raft_leader_known{job="tribune", instance="s1", datacenter="dc1"}
        values: 1x9 stale _x2930 1x9
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 12m
        exp_alerts: []
      - alertname: TribuneClusterMissing
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune, datacenter: dc1}
            exp_annotations:
              summary: Prometheus has no metrics from any agent of tribune in datacenter dc1.
              runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing
      - alertname: TribuneClusterMissing
        eval_time: 49h
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune, datacenter: dc1}
            exp_annotations:
              summary: Prometheus has no metrics from any agent of tribune in datacenter dc1.
              runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing
      - alertname: TribuneClusterMissing
        eval_time: 49h1m
        exp_alerts: []

  - name: TribuneClusterMissing names one cluster among several, but not a pod that is replaced
    interval: 1m
    input_series:
      - series: up{job="tribune/a", instance="s1"}
        values: 1x9 stale
      - series: consul_raft_leader_known{job="tribune/a", instance="s1", datacenter="dc1"}
        values: 1x9 stale
      - series: up{job="tribune/b", instance="s1"}
        values: 1x9 stale
      - series: consul_raft_leader_known{job="tribune/b", instance="s1", datacenter="dc1"}
        values: 1x9 stale
      - series: up{job="tribune/b", instance="s2"}
        values: _x10 1x50
      - series: consul_raft_leader_known{job="tribune/b", instance="s2", datacenter="dc1"}
        values: _x10 1x50
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune/a, datacenter: dc1}
            exp_annotations:
              summary: Prometheus has no metrics from any agent of tribune/a in datacenter dc1.
              runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing

  - name: TribuneClusterMissing names one datacenter of a job
    interval: 1m
    input_series:
      - series: up{job="tribune", instance="s1"}
        values: 1x9 stale
      - series: consul_raft_leader_known{job="tribune", instance="s1", datacenter="dc1"}
        values: 1x9 stale
      - series: up{job="tribune", instance="s2"}
        values: 1x60
      - series: consul_raft_leader_known{job="tribune", instance="s2", datacenter="dc2"}
        values: 1x60
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune, datacenter: dc1}
            exp_annotations:
              summary: Prometheus has no metrics from any agent of tribune in datacenter dc1.
              runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing

  - name: TribuneClusterMissing names a job whose targets vanish before they return metrics
    interval: 1m
    input_series:
      - series: up{job="tribune/a", instance="s1"}
        values: 0x9 stale
      - series: up{job="tribune/b", instance="s1"}
        values: 1x60
      - series: consul_raft_leader_known{job="tribune/b", instance="s1", datacenter="dc1"}
        values: 1x60
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 12m
        exp_alerts: []
      - alertname: TribuneClusterMissing
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune/a}
            exp_annotations:
              summary: Prometheus has no metrics from any agent of tribune/a.
              runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing

  - name: TribuneClusterMissing ignores the datacenter label of a target
    interval: 1m
    input_series:
      - series: up{job="tribune", instance="s1", datacenter="fra"}
        values: 1x30
      - series: up{job="tribune-node-exporter", instance="s1", datacenter="dc1"}
        values: 1x30
      - series: consul_raft_leader_known{job="tribune", instance="s1", datacenter="dc1"}
        values: 1x30
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 20m
        exp_alerts: []

  - name: TribuneClusterMissing fires when there has never been a target
    interval: 1m
    input_series:
      - series: up{job="other", instance="s1"}
        values: 1x60
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 2m
        exp_alerts: []
      - alertname: TribuneClusterMissing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus has no metrics from any agent of Tribune.
              runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing

  - name: TribuneClusterMissing forgets a retired job
    interval: 1m
    input_series:
      - series: up{job="RETIRED", instance="s1"}
        values: 1x9 stale
      - series: consul_raft_leader_known{job="RETIRED", instance="s1", datacenter="dc1"}
        values: 1x9 stale
      - series: up{job="west", instance="s1"}
        values: 1x60
      - series: consul_raft_leader_known{job="west", instance="s1", datacenter="dc2"}
        values: 1x60
    alert_rule_test:
      - alertname: TribuneClusterMissing
        eval_time: 13m
        exp_alerts: []

  - name: TribuneServerUnhealthy fires when the leader reports it, and only once
    interval: 1m
    input_series:
      - series: consul_autopilot_healthy{job="tribune", instance="s1"}
        values: 1x9 0x50
      - series: consul_server_isLeader{job="tribune", instance="s1"}
        values: 1x60
      - series: consul_autopilot_healthy{job="tribune", instance="s2"}
        values: 0x60
      - series: consul_server_isLeader{job="tribune", instance="s2"}
        values: 0x60
    alert_rule_test:
      - alertname: TribuneServerUnhealthy
        eval_time: 14m
        exp_alerts: []
      - alertname: TribuneServerUnhealthy
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, instance: s1}
            exp_annotations:
              summary: The leader s1 reports an unhealthy server.
              runbook_url: docs/user/platforms/monitoring.md#tribuneserverunhealthy

  - name: TribuneFrequentElections fires when the elections of all servers add up
    interval: 1m
    input_series:
      - series: consul_raft_state_leader{job="tribune", instance="s1"}
        values: 0 3x60
      - series: consul_raft_state_leader{job="tribune", instance="s2"}
        values: 0x9 3x50
    alert_rule_test:
      - alertname: TribuneFrequentElections
        eval_time: 10m
        exp_alerts: []
      - alertname: TribuneFrequentElections
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune}
            exp_annotations:
              summary: tribune has had more than five elections in 15 minutes.
              runbook_url: docs/user/platforms/monitoring.md#tribunefrequentelections

  - name: TribuneSlowDisk fires when writes are slow, but not without writes
    interval: 1m
    input_series:
      - series: consul_raft_leader_dispatchLog_sum{job="tribune", instance="s1"}
        values: 0x9 200+200x50
      - series: consul_raft_leader_dispatchLog_count{job="tribune", instance="s1"}
        values: 0x9 1+1x50
    alert_rule_test:
      - alertname: TribuneSlowDisk
        eval_time: 19m
        exp_alerts: []
      - alertname: TribuneSlowDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, instance: s1}
            exp_annotations:
              summary: Log writes on s1 take more than 100 ms on average.
              runbook_url: docs/user/platforms/monitoring.md#tribuneslowdisk

  - name: TribuneDiskNearlyFull fires when more than 85% is used
    interval: 1m
    input_series:
      - series: consul_server_disk_used_percent{job="tribune", instance="s1"}
        values: 85x9 91.2x50
    alert_rule_test:
      - alertname: TribuneDiskNearlyFull
        eval_time: 14m
        exp_alerts: []
      - alertname: TribuneDiskNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, instance: s1}
            exp_annotations:
              summary: The data disk of s1 is 91% full.
              runbook_url: docs/user/platforms/monitoring.md#tribunedisknearlyfull

  - name: TribuneCertificateExpiring fires when the agent warns, but not for every short-lived certificate
    interval: 1m
    input_series:
      - series: consul_certificate_expiry{job="tribune", instance="s1", usage="https", subject="web"}
        values: 86400x60
      - series: consul_certificate_expires_soon{job="tribune", instance="s1", usage="https", subject="web"}
        values: 0x9 1x50
    alert_rule_test:
      - alertname: TribuneCertificateExpiring
        eval_time: 19m
        exp_alerts: []
      - alertname: TribuneCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, instance: s1, usage: https, subject: web}
            exp_annotations:
              summary: The certificate web on s1 expires in 1d 0h 0m 0s.
              runbook_url: docs/user/platforms/monitoring.md#tribunecertificateexpiring

  - name: TribuneBackupMissed fires when all servers agree, but not for one that is behind
    interval: 1m
    input_series:
      - series: consul_backup_late{job="tribune", instance="s1"}
        values: 1x60
      - series: consul_backup_late{job="tribune", instance="s2"}
        values: 0x9 1x50
    alert_rule_test:
      - alertname: TribuneBackupMissed
        eval_time: 14m
        exp_alerts: []
      - alertname: TribuneBackupMissed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune}
            exp_annotations:
              summary: tribune has had no backup for two intervals.
              runbook_url: docs/user/platforms/monitoring.md#tribunebackupmissed

  - name: TribuneCopyBehind fires when no server can copy, but not for one that lags
    interval: 1m
    input_series:
      - series: consul_copies_lag{job="west", instance="s1", copy="app/", source="east"}
        values: 100x20
      - series: consul_copies_lag{job="west", instance="s2", copy="app/", source="east"}
        values: 0x9 100x10
    alert_rule_test:
      - alertname: TribuneCopyBehind
        eval_time: 11m
        exp_alerts: []
      - alertname: TribuneCopyBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: west, copy: app/, source: east}
            exp_annotations:
              summary: west does not copy app/ from east.
              runbook_url: docs/user/platforms/monitoring.md#tribunecopybehind

  - name: TribuneServerCannotCopy fires only while the other servers can
    interval: 1m
    input_series:
      - series: consul_copies_failing{job="west", instance="s1", copy="app/", source="east"}
        values: 1x20
      - series: consul_copies_failing{job="west", instance="s2", copy="app/", source="east"}
        values: 0x11 1x8
    alert_rule_test:
      - alertname: TribuneServerCannotCopy
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: west, instance: s1, copy: app/, source: east}
            exp_annotations:
              summary: s1 cannot copy app/ from east.
              runbook_url: docs/user/platforms/monitoring.md#tribuneservercannotcopy
      - alertname: TribuneServerCannotCopy
        eval_time: 13m
        exp_alerts: []

  - name: TribunePrimaryDisputed ignores a move and fires for a split
    interval: 1m
    input_series:
      - series: consul_copies_primary_disputed{job="west", instance="s1"}
        values: 1x2 0x6 1x10
    alert_rule_test:
      - alertname: TribunePrimaryDisputed
        eval_time: 14m
        exp_alerts: []
      - alertname: TribunePrimaryDisputed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: west}
            exp_annotations:
              summary: west and another datacenter name different primaries.
              runbook_url: docs/user/platforms/monitoring.md#tribuneprimarydisputed

  - name: TribuneCopyDiffers fires until the differences are settled
    interval: 1m
    input_series:
      - series: consul_copies_differences{job="west", instance="s1", copy="app/", source="east"}
        values: 3x9 0x10
    alert_rule_test:
      - alertname: TribuneCopyDiffers
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: west, copy: app/, source: east}
            exp_annotations:
              summary: The copy of app/ in west differs from east.
              runbook_url: docs/user/platforms/monitoring.md#tribunecopydiffers
      - alertname: TribuneCopyDiffers
        eval_time: 10m
        exp_alerts: []

  - name: TribuneConfigurationRefused fires when a sync block fails
    interval: 1m
    input_series:
      - series: consul_sync_failed{job="tribune", instance="s1"}
        values: 0x9 2x50
    alert_rule_test:
      - alertname: TribuneConfigurationRefused
        eval_time: 11m
        exp_alerts: []
      - alertname: TribuneConfigurationRefused
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, instance: s1}
            exp_annotations:
              summary: s1 cannot apply the configuration that was pushed to it.
              runbook_url: docs/user/platforms/monitoring.md#tribuneconfigurationrefused

  - name: TribuneReloadFailed fires when the last reload has failed
    interval: 1m
    input_series:
      - series: consul_agent_reload_failed{job="tribune", instance="s1"}
        values: 0x9 1x50
    alert_rule_test:
      - alertname: TribuneReloadFailed
        eval_time: 14m
        exp_alerts: []
      - alertname: TribuneReloadFailed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: tribune, instance: s1}
            exp_annotations:
              summary: s1 could not reload, and still uses its old settings.
              runbook_url: docs/user/platforms/monitoring.md#tribunereloadfailed

  - name: TribuneBalancerFailing fires for a balancer in an agent and for tribune lb
    interval: 1m
    input_series:
      - series: consul_load_balancer_failing{job="tribune", instance="c1", balancer="0.0.0.0:80"}
        values: 0x9 1x50
      - series: tribune_load_balancer_failing{job="lb", instance="c2", balancer="0.0.0.0:80"}
        values: 0x9 1x50
    alert_rule_test:
      - alertname: TribuneBalancerFailing
        eval_time: 11m
        exp_alerts: []
      - alertname: TribuneBalancerFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: tribune, instance: c1, balancer: "0.0.0.0:80"}
            exp_annotations:
              summary: The load balancer 0.0.0.0:80 of c1 cannot serve some or all of its routes.
              runbook_url: docs/user/platforms/monitoring.md#tribunebalancerfailing
          - exp_labels: {severity: critical, job: lb, instance: c2, balancer: "0.0.0.0:80"}
            exp_annotations:
              summary: The load balancer 0.0.0.0:80 of c2 cannot serve some or all of its routes.
              runbook_url: docs/user/platforms/monitoring.md#tribunebalancerfailing
