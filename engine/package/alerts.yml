# Rules for Prometheus: name this file in rule_files.
groups:
- name: daos
  rules:
  - alert: DaosEngineMissing
    expr: sum(engine_system_engines{state="missing"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: '{{ $value }} engines do not answer'
      description: Look at their nodes and logs. dmg system events says since when. They join again by themselves.
  - alert: DaosNobodyLeads
    expr: (sum(engine_system_leads) or vector(0)) < 1
    for: 1m
    labels: { severity: page }
    annotations:
      summary: No engine leads the services
      description: Most engines that keep the metadata have to run and reach each other. Nothing can be opened until then.
  - alert: DaosDamagedData
    expr: sum by (instance) (engine_scrub_damaged_pools) > 0
    labels: { severity: page }
    annotations:
      summary: The scrubber has found damaged data on {{ $labels.instance }}
      description: The engine's log names pool, container and place. Check the device.
  - alert: DaosDamagedMetadata
    expr: sum by (instance) (increase(engine_cache_damaged_pages_total[1h])) > 0
    labels: { severity: page }
    annotations:
      summary: '{{ $labels.instance }} has read a damaged page of metadata, and has no sound copy of it'
      description: What lies on that page cannot be read. Check the device. ddb names what is lost.
  - alert: DaosEncodedDataDegraded
    expr: sum(engine_system_encoded_bytes{state="degraded"}) > 0
    for: 30m
    labels: { severity: ticket }
    annotations:
      summary: '{{ $value | humanize1024 }}B of encoded data lack cells'
      description: dmg pool rebuild status says how far the repair is, and whether it lacks engines.
  - alert: DaosTargetNearlyFull
    expr: engine_space_used_bytes{tier!="log"} / engine_space_bytes{tier!="log"} > 0.9
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: The {{ $labels.tier }} tier of target {{ $labels.target }} of engine {{ $labels.rank }} is more than nine tenths full
      description: Remove something, keep less history, or run dmg pool resize. The oldest history goes by itself when a pool is full.
  - alert: DaosCallsFail
    expr: sum by (instance, module) (rate(engine_operations_failed_total[5m])) / sum by (instance, module) (rate(engine_operations_seconds_count[5m])) > 0.1
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: A tenth of the {{ $labels.module }} calls to {{ $labels.instance }} fail
      description: The engine's log and dmg telemetry metrics --filter failed say more.
  - alert: DaosSlowCalls
    expr: histogram_quantile(0.99, sum by (instance, le) (rate(engine_operations_seconds_bucket{module="object"}[5m]))) > 0.5
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: One of a hundred calls to {{ $labels.instance }} takes longer than half a second
      description: The engine's page lists the slowest calls. Look at its disk first.
  - alert: DaosFilesRunOut
    expr: engine_descriptors_open / engine_descriptors_limit > 0.9
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: '{{ $labels.instance }} has few open files left: new clients are refused soon'
      description: Raise LimitNOFILE= in the unit of the engine.
  - alert: DaosDriveOut
    expr: engine_drives_out > 0
    labels: { severity: page }
    annotations:
      summary: '{{ $labels.instance }} has a missing or faulty drive'
      description: dmg storage query list-devices names it, and dmg storage replace takes a new one in.
  - alert: DaosAuditLogFails
    expr: engine_audit_failing > 0
    for: 1m
    labels: { severity: ticket }
    annotations:
      summary: '{{ $labels.instance }} cannot write its audit log'
      description: Make room in the engine's folder before the engine stops. The lines wait in memory.
  - alert: DaosMirrorLags
    expr: engine_mirror_lag_seconds > 3 * engine_mirror_interval_seconds + 300
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: 'The copy {{ $labels.container }} is {{ $value | humanizeDuration }} behind its source'
      description: See whether its mirror runs, and what it prints. If the source is lost, daos container promote makes the copy writable.
