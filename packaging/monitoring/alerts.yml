# Prometheus alert rules for Tribune. They expect one scrape job per datacenter, with "tribune" in
# its name. Each runbook_url is relative to the root of Tribune's repository.
groups:
  - name: tribune
    rules:
      - alert: TribuneNoLeader
        expr: max by (job, datacenter) (consul_raft_leader_known) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Datacenter {{ $labels.datacenter }} has no leader, so writes fail.
          runbook_url: docs/user/platforms/monitoring.md#tribunenoleader

      - alert: TribuneAgentIsolated
        expr: >-
          consul_raft_leader_known == 0
          and on (job, datacenter) consul_raft_leader_known == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lost contact with the leader."
          runbook_url: docs/user/platforms/monitoring.md#tribuneagentisolated

      - alert: TribuneMetricsMissing
        expr: up{job=~".*tribune.*"} unless on (job, instance) consul_raft_leader_known
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is down, or returns no metrics."
          runbook_url: docs/user/platforms/monitoring.md#tribunemetricsmissing

      # Every job and datacenter that Prometheus has seen. The rule reads its own result, so it
      # forgets none. To retire a job, put its name in place of RETIRED, for at least a day.
      # Only the agents know their datacenter: a target label of that name may differ.
      - record: job_datacenter:tribune_seen:group
        expr: >-
          group by (job, datacenter) (
            consul_raft_leader_known
            or group by (job) (up{job=~".*tribune.*"})
            or last_over_time(job_datacenter:tribune_seen:group{job!~"RETIRED"}[1d])
          )

      - alert: TribuneClusterMissing
        expr: >-
          (job_datacenter:tribune_seen:group{datacenter!=""} unless on (job, datacenter) consul_raft_leader_known)
          or on (job) (job_datacenter:tribune_seen:group{datacenter=""} unless on (job) (up or consul_raft_leader_known))
          or on () absent(up{job=~".*tribune.*"} or consul_raft_leader_known)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: >-
            Prometheus has no metrics from any agent of {{ or $labels.job "Tribune" }}
            {{- with $labels.datacenter }} in datacenter {{ . }}{{ end }}.
          runbook_url: docs/user/platforms/monitoring.md#tribuneclustermissing

      - alert: TribuneServerUnhealthy
        expr: consul_autopilot_healthy == 0 and on (job, instance) consul_server_isLeader == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader {{ $labels.instance }} reports an unhealthy server.
          runbook_url: docs/user/platforms/monitoring.md#tribuneserverunhealthy

      - alert: TribuneFrequentElections
        expr: sum by (job) (increase(consul_raft_state_leader[15m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had more than five elections in 15 minutes."
          runbook_url: docs/user/platforms/monitoring.md#tribunefrequentelections

      - alert: TribuneSlowDisk
        expr: >-
          rate(consul_raft_leader_dispatchLog_sum[5m])
          / rate(consul_raft_leader_dispatchLog_count[5m]) > 100
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Log writes on {{ $labels.instance }} take more than 100 ms on average.
          runbook_url: docs/user/platforms/monitoring.md#tribuneslowdisk

      - alert: TribuneDiskNearlyFull
        expr: consul_server_disk_used_percent > 85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The data disk of {{ $labels.instance }} is {{ $value | printf "%.0f" }}% full.
          runbook_url: docs/user/platforms/monitoring.md#tribunedisknearlyfull

      - alert: TribuneCertificateExpiring
        expr: consul_certificate_expiry and consul_certificate_expires_soon == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The certificate {{ $labels.subject }} on {{ $labels.instance }} expires in
            {{ $value | humanizeDuration }}.
          runbook_url: docs/user/platforms/monitoring.md#tribunecertificateexpiring

      - alert: TribuneBackupMissed
        expr: min by (job) (consul_backup_late) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has had no backup for two intervals."
          runbook_url: docs/user/platforms/monitoring.md#tribunebackupmissed

      - alert: TribuneCopyBehind
        expr: min by (job, copy, source) (consul_copies_lag) > 60 or min by (job, copy, source) (consul_copies_failing) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} does not copy {{ $labels.copy }} from {{ $labels.source }}."
          runbook_url: docs/user/platforms/monitoring.md#tribunecopybehind

      - alert: TribuneServerCannotCopy
        expr: consul_copies_failing == 1 and on (job, copy, source) min by (job, copy, source) (consul_copies_failing) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot copy {{ $labels.copy }} from {{ $labels.source }}."
          runbook_url: docs/user/platforms/monitoring.md#tribuneservercannotcopy

      - alert: TribunePrimaryDisputed
        expr: max by (job) (consul_copies_primary_disputed) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} and another datacenter name different primaries."
          runbook_url: docs/user/platforms/monitoring.md#tribuneprimarydisputed

      - alert: TribuneCopyDiffers
        expr: min by (job, copy, source) (consul_copies_differences) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The copy of {{ $labels.copy }} in {{ $labels.job }} differs from {{ $labels.source }}."
          runbook_url: docs/user/platforms/monitoring.md#tribunecopydiffers

      - alert: TribuneConfigurationRefused
        expr: consul_sync_failed > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot apply the configuration that was pushed to it."
          runbook_url: docs/user/platforms/monitoring.md#tribuneconfigurationrefused

      - alert: TribuneReloadFailed
        expr: consul_agent_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not reload, and still uses its old settings."
          runbook_url: docs/user/platforms/monitoring.md#tribunereloadfailed

      - alert: TribuneBalancerFailing
        expr: '{__name__=~"(consul|tribune)_load_balancer_failing"} == 1'
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The load balancer {{ $labels.balancer }} of {{ $labels.instance }} cannot serve some or all of its routes."
          runbook_url: docs/user/platforms/monitoring.md#tribunebalancerfailing
