# A series that was not there a quarter of an hour ago has no `increase`: its first value counts instead.
groups:
  - name: narun
    rules:
      - alert: NarunNotScraped
        expr: absent(narun_nodes)
        for: 5m
        annotations: { summary: "No node tells its metrics" }
      - alert: NarunNodeNotScraped
        expr: up{job="narun"} == 0
        for: 5m
        annotations: { summary: "{{ $labels.narun_node }} does not tell its metrics" }
      - alert: NarunNodeDown
        expr: max(narun_nodes{status="down"}) > 0
        for: 2m
        annotations: { summary: "{{ $value }} of the nodes are down; `narun node list` names them" }
      - alert: NarunLedgerWithoutLeader
        expr: max(narun_ledger_has_leader) == 0
        for: 1m
        annotations: { summary: "No slot is fired and no job taken: a majority of the ledger's voters is missing" }
      - alert: NarunServiceShort
        expr: max by (service) (narun_service_instances_desired) > max by (service) (narun_service_instances_ready)
        for: 5m
        annotations: { summary: "{{ $labels.service }} wants {{ $value }} instances, and has fewer; `narun why {{ $labels.service }}`" }
      - alert: NarunInstancesRestart
        expr: sum by (service) (increase(narun_instance_restarts_total[15m])) > 5
        annotations: { summary: "Instances of {{ $labels.service }} end again and again" }
      - alert: NarunOutOfMemory
        expr: >-
          sum by (service) ((narun_instance_out_of_memory_total unless narun_instance_out_of_memory_total offset 15m)
          or increase(narun_instance_out_of_memory_total[15m])) > 0
        annotations: { summary: "Instances of {{ $labels.service }} need more memory than they may have" }
      - alert: NarunRunFailed
        expr: >-
          sum by (schedule) ((narun_schedule_runs_total{state=~"failed|timed-out|lost|dead"}
          unless narun_schedule_runs_total offset 15m)
          or increase(narun_schedule_runs_total{state=~"failed|timed-out|lost|dead"}[15m])) > 0
        annotations: { summary: "A run of {{ $labels.schedule }} has not succeeded; `narun cron history {{ $labels.schedule }}`" }
      - alert: NarunSlotMissed
        expr: >-
          sum by (schedule) ((narun_schedule_slots_passed_total{reason="missed"}
          unless narun_schedule_slots_passed_total offset 15m)
          or increase(narun_schedule_slots_passed_total{reason="missed"}[15m])) > 0
        annotations: { summary: "{{ $labels.schedule }} was due, and nobody could run it" }
      - alert: NarunJobsWait
        expr: max by (queue) (narun_queue_jobs{state="queued"}) > 0 and max by (queue) (narun_queue_jobs{state="running"}) == 0
        for: 15m
        annotations: { summary: "Jobs of the queue {{ $labels.queue }} wait, and none runs" }
