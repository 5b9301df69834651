# Example Prometheus alerting rules for swarmd. Copy this file, adjust the thresholds and add it to
# `rule_files`. The rules expect one scrape job named "swarmd" that includes every node.
#
# Every manager reports the whole cluster, so `max without (instance)` removes the duplicates.
# If swarmd also sends its own alerts to Alertmanager, delete the rules that would report the same
# problem twice: SwarmdNodesDown, SwarmdNodeReportsProblem, SwarmdReschedulingIsPaused and
# SwarmdServiceRestarting.
groups:
  - name: swarmd
    rules:
      - alert: SwarmdTargetDown
        expr: up{job="swarmd"} == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}. Run `swarmd status` on it."

      - alert: SwarmdNoLeader
        expr: max without (instance) (swarm_manager_leader) == 0 or absent(swarm_manager_leader)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No manager reports that it is the leader. Run `swarmd status` on the managers."

      - alert: SwarmdNodesDown
        expr: max without (instance, state) (swarm_manager_nodes{state="down"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Nodes that are down: {{ $value }}. Run `swarmctl node ls`."

      - alert: SwarmdNodeReportsProblem
        expr: max without (instance) (swarm_node_problem) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} has a {{ $labels.kind }} problem. Run `swarmd status` on it."

      - alert: SwarmdReschedulingIsPaused
        expr: max without (instance) (swarm_rescheduling_paused) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Rescheduling is paused after a mass failure. Run `swarmctl node ls`."

      - alert: SwarmdReplicasMissing
        expr: max without (instance) (swarm_service_replicas_desired - swarm_service_replicas_running) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Service {{ $labels.service }} lacks replicas. Run `swarmctl explain {{ $labels.service }}`."

      - alert: SwarmdServiceRestarting
        expr: max without (instance) (increase(swarm_service_restarts_total[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "Service {{ $labels.service }} restarts often. Run `swarmctl explain {{ $labels.service }}`."

      # For jobs that run at least daily. The offset excludes jobs that were created since then.
      - alert: SwarmdJobOverdue
        expr: |
          time() - max without (instance) (swarm_job_last_success_timestamp_seconds) > 26 * 3600
          and max without (instance) (swarm_job_last_success_timestamp_seconds offset 26h)
        labels:
          severity: warning
        annotations:
          summary: "Job {{ $labels.service }} has not succeeded for 26 hours. Run `swarmctl explain {{ $labels.service }}`."

      - alert: SwarmdTaskNearMemoryLimit
        expr: swarm_task_memory_bytes / swarm_task_memory_limit_bytes > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A task of {{ $labels.service }} uses {{ $value | humanizePercentage }} of its memory limit."

      # Only managers that use etcd report a quota.
      - alert: SwarmdStoreNearQuota
        expr: max without (instance) (swarm_store_used_bytes / swarm_store_quota_bytes) > 0.7
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The store uses {{ $value | humanizePercentage }} of its quota."

      - alert: SwarmdAlertsUndelivered
        expr: max without (instance) (swarm_alerts_queued) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The webhook or command does not accept alerts. Run `swarmctl alert ls`."
