# Alerts for a Prometheus whose job "watertable-sink" scrapes the `--metrics` address of every sink, standbys included. Load them
# with `rule_files`, beside alerts.yaml, whose WatertableSinkNotReading also notices a sink that is no longer a target.
groups:
  - name: watertable-sinks
    rules:
      - alert: WatertableSinkDown
        expr: up{job="watertable-sink"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the sink at {{ $labels.instance }} does not answer"
          description: "Its last output says why it has stopped. `watertable cluster status` shows whether a standby has taken over."
      - alert: WatertableSinkBehind
        expr: watertable_sink_lag_seconds > 5 * 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the sink at {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "Its output says whether it copies, catches up or waits."
      # A sink does not count as waiting while it tries the destination again.
      - alert: WatertableSinkWaiting
        expr: avg_over_time(watertable_sink_waiting[5m]) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the sink at {{ $labels.instance }} waits for its cluster or its destination"
          description: "Its output and `watertable cluster status` give the cause. See docs/sinks.md, When something goes wrong."
      - alert: WatertableSinkItemsRefused
        expr: increase(watertable_sink_refused_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "the destination of the sink at {{ $labels.instance }} has refused items of {{ $labels.table }}"
          description: "The failure table has the errors. Once their cause is fixed, run `watertable sink retry`."
