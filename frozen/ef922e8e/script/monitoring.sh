# shellcheck shell=bash
# The gauges that alerts use, and the history of the last hour.

for gauge in raft_leader_known agent_reload_failed certificate_expires_soon autopilot_healthy \
  autopilot_failure_tolerance server_disk_used_percent backup_age backup_interval; do
  eventually matches "^consul_${gauge}[ {]" http GET 'agent/metrics?format=prometheus'
done
write_and_read() { http PUT kv/trend -o body && http GET operator/trend; }
eventually json '{Server: "e1", Now: num, Points: some({Time: num, WritesPerSecond: num,
  CommitMs: num, Elections: num, HasLeader: true, DiskUsedPercent: num})}' write_and_read
eventually json '{Now: num, Points: some({Time: num, Passing: 1, Total: 2})}' \
  http GET health/trend/panicky
