# Input for `promtool test rules`.
rule_files: [../../../deploy/prometheus-alerts.yml]
tests:
  - name: two managers report each problem once
    interval: 1m
    input_series:
      - {series: 'up{job="swarmd", instance="a"}', values: 1x20}
      - {series: 'up{job="swarmd", instance="c"}', values: 0x20}
      - {series: 'up{job="other", instance="d"}', values: 0x20}
      - {series: 'swarm_manager_leader{instance="a"}', values: 1x10 0x10}
      - {series: 'swarm_manager_leader{instance="b"}', values: 0x20}
      - {series: 'swarm_manager_nodes{instance="a", state="ready"}', values: 2x20}
      - {series: 'swarm_manager_nodes{instance="a", state="down"}', values: 1x20}
      - {series: 'swarm_manager_nodes{instance="b", state="down"}', values: 1x20}
      - {series: 'swarm_node_problem{instance="a", node="n", kind="storage"}', values: 1x20}
      - {series: 'swarm_node_problem{instance="b", node="n", kind="storage"}', values: 1x20}
      - {series: 'swarm_rescheduling_paused{instance="a"}', values: 0x10 1x10}
      - {series: 'swarm_service_replicas_desired{instance="a", service="web"}', values: 3x20}
      - {series: 'swarm_service_replicas_running{instance="a", service="web"}', values: 2x20}
      - {series: 'swarm_service_replicas_desired{instance="b", service="web"}', values: 3x20}
      - {series: 'swarm_service_replicas_running{instance="b", service="web"}', values: 2x20}
      - {series: 'swarm_service_replicas_desired{instance="a", service="db"}', values: 1x20}
      - {series: 'swarm_service_replicas_running{instance="a", service="db"}', values: 1x20}
      - {series: 'swarm_service_restarts_total{instance="a", service="web"}', values: 0+1x20}
      - {series: 'swarm_service_restarts_total{instance="b", service="web"}', values: 0+1x20}
      - {series: 'swarm_service_restarts_total{instance="a", service="db"}', values: 50x10 0x10}
      - {series: 'swarm_task_memory_bytes{service="web"}', values: 95x20}
      - {series: 'swarm_task_memory_limit_bytes{service="web"}', values: 100x20}
      - {series: 'swarm_task_memory_bytes{service="db"}', values: 500x20}
      - {series: 'swarm_store_used_bytes{instance="a"}', values: 80x20}
      - {series: 'swarm_store_quota_bytes{instance="a"}', values: 100x20}
      - {series: 'swarm_alerts_queued{instance="a"}', values: 2x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: SwarmdTargetDown}
      - {eval_time: 9m, alertname: SwarmdReplicasMissing}
      - {eval_time: 10m, alertname: SwarmdNoLeader}
      - {eval_time: 10m, alertname: SwarmdReschedulingIsPaused}
      - eval_time: 20m
        alertname: SwarmdTargetDown
        exp_alerts:
          - exp_labels: {severity: critical, job: swarmd, instance: c}
            exp_annotations: {summary: Prometheus cannot scrape c. Run `swarmd status` on it.}
      - eval_time: 20m
        alertname: SwarmdNoLeader
        exp_alerts: &no-leader
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No manager reports that it is the leader. Run `swarmd status` on the managers.
      - eval_time: 20m
        alertname: SwarmdNodesDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Nodes that are down: 1. Run `swarmctl node ls`."}
      - eval_time: 20m
        alertname: SwarmdNodeReportsProblem
        exp_alerts:
          - exp_labels: {severity: warning, node: "n", kind: storage}
            exp_annotations: {summary: Node n has a storage problem. Run `swarmd status` on it.}
      - eval_time: 20m
        alertname: SwarmdReschedulingIsPaused
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Rescheduling is paused after a mass failure. Run `swarmctl node ls`.
      - eval_time: 20m
        alertname: SwarmdReplicasMissing
        exp_alerts:
          - exp_labels: {severity: critical, service: web}
            exp_annotations: {summary: Service web lacks replicas. Run `swarmctl explain web`.}
      - eval_time: 20m
        alertname: SwarmdServiceRestarting
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations: {summary: Service web restarts often. Run `swarmctl explain web`.}
      - eval_time: 20m
        alertname: SwarmdTaskNearMemoryLimit
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations: {summary: A task of web uses 95% of its memory limit.}
      - eval_time: 20m
        alertname: SwarmdStoreNearQuota
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: The store uses 80% of its quota.}
      - eval_time: 20m
        alertname: SwarmdAlertsUndelivered
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The webhook or command does not accept alerts. Run `swarmctl alert ls`.

  - name: the only manager is lost
    interval: 1m
    input_series:
      - {series: 'swarm_manager_leader{instance="a"}', values: 1x5 stale}
    alert_rule_test:
      - {eval_time: 5m, alertname: SwarmdNoLeader}
      - {eval_time: 9m, alertname: SwarmdNoLeader, exp_alerts: *no-leader}

  - name: a job that has never succeeded is overdue unless it is new
    interval: 5m
    input_series:
      - {series: 'swarm_job_last_success_timestamp_seconds{service="broken"}', values: 0x330}
      - {series: 'swarm_job_last_success_timestamp_seconds{service="good"}', values: 0+300x330}
      - {series: 'swarm_job_last_success_timestamp_seconds{service="new"}', values: _x300 0x30}
    alert_rule_test:
      - eval_time: 27h
        alertname: SwarmdJobOverdue
        exp_alerts:
          - exp_labels: {severity: warning, service: broken}
            exp_annotations:
              summary: Job broken has not succeeded for 26 hours. Run `swarmctl explain broken`.
