# Tests of the alerts about sinks, for `deploy/check alerts`. Each series has one sample a minute.
rule_files: [alerts.yaml, sink-alerts.yaml]
tests:
  - name: an idle sink, a restart and a short outage raise no alert
    interval: 1m
    input_series:
      - { series: 'up{job="watertable-sink", instance="a"}', values: 1x9 0 1x20 }
      - { series: 'watertable_sink_lag_seconds{instance="a"}', values: 30x10 90 150 30x18 }
      - { series: 'watertable_sink_waiting{instance="a"}', values: 0x10 1 1 0x18 }
      - { series: 'watertable_sink_refused_total{instance="a", table="orders"}', values: 3x9 _ 0x20 }
      - { series: 'watertable_consumer_lag_seconds{consumer="sink-postgres-1", table="orders"}', values: 0x10 60 120 0x18 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: [] }

  - name: a sink that is gone is named by Prometheus and by the nodes
    interval: 1m
    input_series:
      - { series: 'up{job="watertable-sink", instance="a"}', values: 1 0x20 }
      - { series: 'watertable_consumer_lag_seconds{consumer="sink-postgres-1", table="orders"}', values: 0+60x20 }
      - { series: 'watertable_consumer_lag_seconds{consumer="search-index", table="orders"}', values: 0+60x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="WatertableSinkDown"}', value: 1 }
          - { labels: '{alertname="WatertableSinkNotReading"}', value: 1 }

  - name: a sink waits and falls behind, although it keeps trying
    interval: 1m
    input_series:
      - { series: 'watertable_sink_lag_seconds{instance="a"}', values: 0+60x15 }
      - { series: 'watertable_sink_waiting{instance="a"}', values: 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="WatertableSinkBehind"}', value: 1 }
          - { labels: '{alertname="WatertableSinkWaiting"}', value: 1 }

  - name: one refused item is enough
    interval: 1m
    input_series:
      - { series: 'watertable_sink_refused_total{instance="a", table="orders"}', values: 0x5 1x5 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatertableSinkItemsRefused"}', value: 1 }
