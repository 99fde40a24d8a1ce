# `increase` misses the first value of a new series, so the rules on counters also match series younger than 15 minutes.
groups:
  - name: narun
    rules:
      - alert: NarunNotScraped
        expr: absent(narun_nodes)
        for: 5m
        annotations: { summary: "No narun node is being scraped" }
      - alert: NarunNodeNotScraped
        expr: up{job="narun", narun_instance=""} == 0
        for: 5m
        annotations: { summary: "{{ $labels.narun_node }} cannot be scraped" }
      - alert: NarunInstanceNotScraped
        expr: up{job="narun", narun_instance!=""} == 0 and on (narun_node) up{job="narun", narun_instance=""} == 1
        for: 5m
        annotations: { summary: "{{ $labels.narun_instance }} serves no metrics; check its field `metrics`" }
      - alert: NarunNodeDown
        expr: max(narun_nodes{status="down"}) > 0
        for: 2m
        annotations: { summary: "Nodes down: {{ $value }}; see `narun node list`" }
      - alert: NarunLedgerWithoutLeader
        expr: max(narun_ledger_has_leader) == 0
        for: 1m
        annotations: { summary: "Schedules and jobs cannot start: a majority of the ledger's voters is unreachable" }
      - alert: NarunServiceShort
        expr: max by (service) (narun_service_instances_desired) > max by (service) (narun_service_instances_ready)
        for: 5m
        annotations:
          summary: "{{ $labels.service }} has fewer than {{ $value }} ready instances; see `narun why`"
      - alert: NarunInstancesRestart
        expr: sum by (service) (increase(narun_instance_restarts_total[15m])) > 5
        annotations: { summary: "Instances of {{ $labels.service }} are restarting repeatedly" }
      - alert: NarunOutOfMemory
        expr: >-
          sum by (service) ((narun_instance_out_of_memory_total unless narun_instance_out_of_memory_total offset 15m)
          or increase(narun_instance_out_of_memory_total[15m])) > 0
        annotations: { summary: "Instances of {{ $labels.service }} exceeded their memory limit" }
      - alert: NarunRunFailed
        expr: >-
          sum by (schedule) ((narun_schedule_runs_total{state=~"failed|timed-out|lost|dead"}
          unless narun_schedule_runs_total offset 15m)
          or increase(narun_schedule_runs_total{state=~"failed|timed-out|lost|dead"}[15m])) > 0
        annotations: { summary: "A run of {{ $labels.schedule }} did not succeed; see `narun cron history`" }
      - alert: NarunSlotMissed
        expr: >-
          sum by (schedule) ((narun_schedule_slots_passed_total{reason="missed"}
          unless narun_schedule_slots_passed_total offset 15m)
          or increase(narun_schedule_slots_passed_total{reason="missed"}[15m])) > 0
        annotations: { summary: "{{ $labels.schedule }} missed a slot: no node could run it in time" }
      - alert: NarunJobsWait
        expr: >-
          max by (queue) (narun_queue_jobs{state="queued"}) > 0
          and max by (queue) (narun_queue_jobs{state="running"}) == 0
        for: 15m
        annotations: { summary: "Queue {{ $labels.queue }} has waiting jobs, but none is running" }
      - alert: NarunTrafficFailing
        expr: >-
          max by (subject, code)
          (narun_problem{code=~"route-failing|connect-failing|tunnel-unreachable|ingress-failing|no-ingress"}) > 0
        annotations: { summary: "{{ $labels.subject }}: {{ $labels.code }}; see `narun status`" }
      - alert: NarunRouteErrors
        expr: >-
          sum by (service, host, path) (rate(narun_route_responses_total{status="5xx"}[5m]))
          - (sum by (service, host, path) (rate(narun_route_failures_total{cause=~"maintenance|no-instance"}[5m]))
          or 0 * sum by (service, host, path) (narun_route_responses_total))
          > 0.05 * sum by (service, host, path) (rate(narun_route_responses_total[5m]))
        for: 10m
        annotations: { summary: "Over 5% of the requests for {{ $labels.host }}{{ $labels.path }} fail; see `narun why`" }
      - alert: NarunCertificateProblem
        expr: max by (subject, code) (narun_problem{kind="certificate"}) > 0
        for: 15m
        annotations: { summary: "{{ $labels.subject }}: {{ $labels.code }}; see `narun certificate list`" }
