# Alerts for a Prometheus whose job "watertable" scrapes `/metrics` of every node. Load them with `rule_files`.
groups:
  - name: watertable
    rules:
      - alert: WatertableNodeDown
        expr: up{job="watertable"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its partitions run on the other replicas. A second node that is lost stops those that are on both."
      # A pod that is not scheduled is no target, so it has no `up`.
      - alert: WatertableNodeMissing
        expr: min(watertable_cluster_nodes) > count(up{job="watertable"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the cluster has {{ $value }} members, and Prometheus finds fewer"
          description: "`watertable cluster status` says which are down. Look for a pod that is Pending, or a member to remove."
      - alert: WatertablePartitionsWithoutLeader
        expr: min(watertable_cluster_partitions_leaderless) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions take no writes"
          description: "`watertable cluster status` says which nodes they lack."
      - alert: WatertablePartitionsUnderreplicated
        expr: min(watertable_cluster_partitions_underreplicated) > 0 and min(watertable_cluster_nodes) >= 3
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions have had fewer than three live replicas for an hour"
          description: "`watertable cluster plan` says whether they are being rebuilt, or why not."
      - alert: WatertableMoveStuck
        expr: max(watertable_cluster_move_age_seconds) > 6 * 3600
        labels: { severity: warning }
        annotations:
          summary: "a replica has been moving for {{ $value | humanizeDuration }}"
          description: "`watertable cluster plan` shows which, and its size. Look at its nodes, and at move_rate_mib."
      - alert: WatertableSplitStuck
        expr: max(watertable_cluster_splits) > 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "for six hours, some partition has always been in a split"
          description: "`watertable cluster plan` shows which. A split waits for moves, index builds and a majority."
      - alert: WatertablePlannerPaused
        expr: max(watertable_planner_paused) == 1
        for: 24h
        labels: { severity: warning }
        annotations:
          summary: "the planner has been paused for a day, and replaces no lost node"
          description: "Resume it with `watertable cluster plan --resume`."
      - alert: WatertableDiskFilling
        expr: predict_linear(watertable_disk_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full within four hours"
      - alert: WatertableDiskFull
        expr: watertable_log_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full"
          description: "Reads go on, and nothing acknowledged is lost. See docs/recovery.md, A full disk."
      - alert: WatertableDiskStalled
        expr: watertable_log_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the disk of {{ $labels.instance }} hangs or is slow"
          description: "Other nodes take over where they can. See docs/recovery.md, A slow or hung disk."
      - alert: WatertableErasureBehind
        expr: watertable_log_erasure_backlog_seconds > 600 or watertable_storage_erasure_backlog_seconds > 600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is behind with erasing trimmed records or deleted values"
          description: "The node's log gives the cause. See docs/guarantees.md, Erasure."
      - alert: WatertableItemsDamaged
        expr: watertable_storage_damaged == 1
        labels: { severity: warning }
        annotations:
          summary: "the item store of {{ $labels.instance }} is damaged"
          description: "The node repairs it from other replicas. Check the disk. See docs/recovery.md, Corruption."
      - alert: WatertableItemsNotRepaired
        expr: watertable_storage_damaged == 1
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "the item store of {{ $labels.instance }} has been damaged for an hour"
          description: "`watertable cluster status` says what the repair waits for. See docs/recovery.md, Corruption."
      - alert: WatertableLogDamaged
        expr: watertable_log_damaged == 1
        labels: { severity: warning }
        annotations:
          summary: "the log of {{ $labels.instance }} has entries that cannot be read"
          description: "Other replicas serve them. Check the disk. See docs/recovery.md, Corruption."
      - alert: WatertableLogNotRepaired
        expr: watertable_log_damaged == 1
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "the log of {{ $labels.instance }} has been damaged for an hour"
          description: "`watertable cluster status` says what the repair waits for. See docs/recovery.md, Corruption."
      # The time of the last complete pass. Before the first pass, the time at which this rule first saw the node.
      - record: instance:scrub_awaited_since:timestamp_seconds
        expr: >-
          watertable_scrub_last_pass_timestamp_seconds > 0
          or (last_over_time(instance:scrub_awaited_since:timestamp_seconds[1d]) and watertable_scrub_interval_seconds > 0)
          or (watertable_scrub_interval_seconds > 0) * 0 + time()
      - alert: WatertableScrubOverdue
        expr: time() - instance:scrub_awaited_since:timestamp_seconds > 2 * (watertable_scrub_interval_seconds > 0)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has completed no scrub for {{ $value | humanizeDuration }}"
          description: "Damage may go unnoticed. `watertable cluster scrub` runs a pass now, and shows its progress."
      - alert: WatertableScrubFoundProblems
        expr: watertable_scrub_last_pass_problems > 0
        labels: { severity: warning }
        annotations:
          summary: "the last scrub of {{ $labels.instance }} found {{ $value }} problems"
          description: "Check the disk. After the repair, a pass of `watertable cluster scrub` that finds nothing ends this alert."
      - alert: WatertableCertificateExpiring
        expr: (watertable_tls_certificate_expiry_timestamp_seconds - time() > 0) < 14 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the file of --tls. If you have, the node's log says why it keeps the old one."
      - alert: WatertableCertificateExpired
        expr: (watertable_tls_certificate_expiry_timestamp_seconds > 0) <= time()
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.instance }} has expired: clients cannot connect"
          description: "Replace the file of --tls. The node needs no restart."
      - alert: WatertableLinkCut
        expr: watertable_cluster_links_cut > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches another node only through a third one"
          description: "`watertable cluster status` names both. Check the network between them."
      - alert: WatertableWritesUnavailable
        expr: rate(watertable_node_writes_unavailable_total[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} writes a second"
          description: "No leader, overload or a full disk. Short peaks at failovers are normal."
      - alert: WatertableThrottling
        expr: rate(watertable_node_throttled_total[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} throttles {{ $value | humanize }} requests a second"
          description: "Lower the load, add nodes, or split the busy table."
      - alert: WatertableWritesUnknown
        expr: increase(watertable_node_writes_unknown_total[15m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "writes at {{ $labels.instance }} end with an unknown outcome"
          description: "Leaders are lost with writes on their way, again and again: look for a node that comes and goes."
      - alert: WatertableSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(watertable_log_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one sync in a hundred at {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: "A write waits for the syncs of two nodes."
      - alert: WatertableReplicaBehind
        expr: max by (instance) (watertable_stream_lag_entries) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not get on with what it has logged"
      - alert: WatertableTriggerBehind
        expr: max by (trigger, table) (watertable_trigger_lag_seconds) > 15 * 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "trigger {{ $labels.trigger }} of {{ $labels.table }} is a quarter of an hour behind"
          description: "`watertable trigger logs {{ $labels.trigger }}` says what its function answers, unless it is paused."
      - alert: WatertableTriggerAtRisk
        expr: max by (trigger, table) (watertable_trigger_lag_seconds) > 12 * 60 * 60
        labels: { severity: critical }
        annotations:
          summary: "trigger {{ $labels.trigger }} of {{ $labels.table }} is half a day behind"
          description: "Its unread records are kept for 7 days, unless the table says otherwise or a disk needs the room."
      - alert: WatertableTriggerLoss
        expr: max by (trigger, table) (watertable_trigger_loss) > 0
        labels: { severity: critical }
        annotations:
          summary: "trigger {{ $labels.trigger }} of {{ $labels.table }} has lost or dropped records"
          description: "`watertable cluster status` says which. `watertable trigger dismiss {{ $labels.trigger }}` ends this alert."
      - alert: WatertableTriggerFailing
        expr: max by (trigger, table) (watertable_trigger_failing_seconds) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the function of trigger {{ $labels.trigger }} of {{ $labels.table }} keeps failing"
          description: "`watertable trigger logs {{ $labels.trigger }}` says what the function answers."
      - alert: WatertableTriggerOrphaned
        expr: max by (trigger, table) (watertable_trigger_orphaned) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "trigger {{ $labels.trigger }} gets no changes: its table {{ $labels.table }} is deleted"
          description: "A new table of that name does not feed it. Create the trigger again, or delete it."
      - alert: WatertableConsumerAtRisk
        expr: max by (consumer, table) (watertable_consumer_lag_seconds) > 12 * 60 * 60
        labels: { severity: critical }
        annotations:
          summary: "consumer {{ $labels.consumer }} of {{ $labels.table }} is half a day behind"
          description: "Its unread records are kept for 7 days, unless the table says otherwise or a disk needs the room. `watertable consumer describe` says who reads."
      - alert: WatertableConsumerLoss
        expr: max by (consumer, table) (watertable_consumer_loss) > 0
        labels: { severity: critical }
        annotations:
          summary: "consumer {{ $labels.consumer }} of {{ $labels.table }} has lost records"
          description: "They were trimmed before it read them. `watertable consumer dismiss` ends this alert."
      - alert: WatertableBacklogFillsDisk
        expr: watertable_stream_backlog_bytes > watertable_stream_backlog_room_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "unread records have used half of their room on {{ $labels.instance }}"
          description: "When the room is used up, the oldest are deleted. Let the readers catch up, delete unused consumers, or add disk space."
      # The nodes see this even if nobody scrapes the sink. sink-alerts.yaml has the alerts on a sink's own metrics.
      - alert: WatertableSinkNotReading
        expr: max by (consumer, table) (watertable_consumer_lag_seconds{consumer=~"sink-(postgres|nats|opensearch)-.*"}) > 5 * 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "a sink of {{ $labels.table }} has left changes unread for {{ $value | humanizeDuration }}"
          description: "`watertable cluster status` shows the sink of {{ $labels.consumer }}. If it is no longer needed, delete that consumer."
      - alert: WatertableRecordsGivenUp
        expr: increase(watertable_trigger_records_discarded_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} records were given up at {{ $labels.instance }}"
          description: "`watertable trigger failures` shows them, `watertable trigger redrive` delivers them again, if their trigger keeps them in a table."
      - alert: WatertableArchiveBehind
        expr: max by (table) (watertable_archive_lag_seconds) > 5 * 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the archive is {{ $value | humanizeDuration }} behind on {{ $labels.table }}"
          description: "A disaster would lose the changes since then. `watertable cluster status` says why."
      - alert: WatertableArchiveFails
        expr: watertable_archive_failing == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive"
          description: "`watertable cluster status` shows the store's error."
      - alert: WatertableArchiveDamaged
        expr: max(watertable_archive_unrestorable) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} backups or windows cannot be restored whole"
          description: "`watertable cluster status` names them, and what they lack."
