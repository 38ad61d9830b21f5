# Rules for Prometheus: name this file in rule_files. Scrape each system under a job name of its own.
# Severities: page, an operator has to act now; ticket, soon; info, it may be intended.
groups:
- name: daos
  rules:
  - alert: DaosEngineMissing
    expr: sum by (job) (engine_system_engines{state="missing"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: '{{ $value }} engines do not answer'
      description: Look at their nodes and logs. dmg system events says since when. They join again by themselves.
  # When all engines of a system are down, only their last metrics, or this alert itself, say that the job is one of DAOS.
  - alert: DaosNobodyLeads
    expr: group by (job) (up) and on (job) (present_over_time(engine_release[1d]) or present_over_time(ALERTS{alertname="DaosNobodyLeads"}[1d])) unless on (job) engine_system_leads > 0 or on () absent(engine_release)
    for: 1m
    labels: { severity: page }
    annotations:
      summary: No engine leads the services
      description: Most engines that keep the metadata have to run and reach each other. Nothing can be opened until then.
  - alert: DaosDamagedData
    expr: sum by (job, instance) (engine_scrub_damaged_pools) > 0
    labels: { severity: page }
    annotations:
      summary: The scrubber has found damaged data on {{ $labels.instance }}
      description: The engine's log names pool, container and place. Check the device.
  - alert: DaosDamagedMetadata
    expr: sum by (job, instance) (increase(engine_cache_damaged_pages_total[1h])) > 0
    labels: { severity: page }
    annotations:
      summary: '{{ $labels.instance }} has read a damaged page of metadata, and has no sound copy of it'
      description: What lies on that page cannot be read. Check the device. ddb names what is lost.
  - alert: DaosEncodedDataDegraded
    expr: sum by (job) (engine_system_encoded_bytes{state="degraded"}) > 0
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
      description: Remove something, keep less history, or run dmg pool resize. History goes by itself when a pool is full, except for 1.6 % of the pool.
  - alert: DaosCallsFail
    expr: sum by (job, instance, module) (rate(engine_operations_failed_total[5m])) / sum by (job, instance, module) (rate(engine_operations_seconds_count[5m])) > 0.1
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: A tenth of the {{ $labels.module }} calls to {{ $labels.instance }} fail
      description: The engine's log and dmg telemetry metrics --filter failed say more.
  - alert: DaosSlowCalls
    expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(engine_operations_seconds_bucket{module="object"}[5m]))) > 0.5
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
  - alert: DaosDataLost
    expr: sum by (job) (engine_system_findings{kind="data_lost"}) > 0
    labels: { severity: page }
    annotations:
      summary: '{{ $value }} pools have lost a vpool'
      description: dmg system check names them. daos filesystem verify lists the files.
  - alert: DaosDataUnavailable
    expr: sum by (job) (engine_system_findings{kind="data_unavailable"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: '{{ $value }} pools have a vpool that no engine serves'
      description: dmg system check names the engines that have its replicas. Start them.
  - alert: DaosPoolLacksReplicas
    expr: sum by (job) (engine_system_findings{kind="lacks_replicas"}) > 0
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: '{{ $value }} pools lack replicas'
      description: They survive fewer failures than their rd_fac. dmg pool rebuild status says how far the repair is.
  - alert: DaosRepairWaits
    expr: sum by (job) (engine_system_findings{kind="repair_waits"}) > 0
    for: 10m
    labels: { severity: page }
    annotations:
      summary: 'The repair or drain of {{ $value }} pools stands still'
      description: It is stopped, or no engine has room. dmg system check says which.
  - alert: DaosRebuildStopped
    expr: sum by (job) (engine_system_findings{kind="rebuild_stopped"}) > 0
    for: 1h
    labels: { severity: info }
    annotations:
      summary: 'Repairs and moves of {{ $value }} pools are stopped'
      description: dmg pool rebuild start ends that.
  - alert: DaosSharedFaultDomain
    expr: sum by (job) (engine_system_findings{kind="shared_domain"}) > 0
    for: 30m
    labels: { severity: ticket }
    annotations:
      summary: '{{ $value }} pools have replicas that share a fault domain'
      description: They need room in further fault domains. Add engines there with dmg pool extend.
  - alert: DaosNoRoomForRepair
    expr: sum by (job) (engine_system_findings{kind="no_repair_room"}) > 0
    for: 30m
    labels: { severity: info }
    annotations:
      summary: '{{ $value }} pools have no room to repair a further failure'
      description: Add an engine with dmg pool extend.
  - alert: DaosDataWentBack
    expr: sum by (job) (engine_system_findings{kind="went_back"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: A pool has gone back, is forked, or was reverted
      description: Acknowledged writes may be missing. dmg system check says what to do.
  - alert: DaosWritesInDoubt
    expr: sum by (job) (engine_system_findings{kind="writes_in_doubt"}) > 0
    for: 30m
    labels: { severity: info }
    annotations:
      summary: A pool has lost writes, which was accepted, or an absent engine may have further ones
      description: dmg system check names the pool.
  - alert: DaosPoolDoesNotOpen
    expr: sum by (job) (engine_system_findings{kind="unopened_pool"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: A pool does not open
      description: dmg system check says why.
  - alert: DaosUnknownPool
    expr: sum by (job) (engine_system_findings{kind="unknown_pool"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: 'Engines keep the files of {{ $value }} pools that the metadata has forgotten'
      description: They may hold acknowledged writes. dmg system check says what to do.
  - alert: DaosDrainWaits
    expr: sum by (job) (engine_system_findings{kind="drain_waits"}) > 0
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: A drain waits for a pool that cannot move
      description: dmg system check names the pool, and the property to set.
  - alert: DaosOpenAccessList
    expr: sum by (job) (engine_system_findings{kind="access"}) > 0
    for: 1h
    labels: { severity: info }
    annotations:
      summary: Users of a pool may destroy the containers of others
      description: If they do not trust each other, run the command that dmg system check shows.
  - alert: DaosWeakEncoding
    expr: sum by (job) (engine_system_findings{kind="weak_encoding"}) > 0
    for: 30m
    labels: { severity: ticket }
    annotations:
      summary: Encoded data survives fewer failures than its rd_fac
      description: Its class has too little parity, or its cells share fault domains. dmg system check says which.
  - alert: DaosDataStaysCopied
    expr: sum by (job) (engine_system_findings{kind="unencoded"}) > 0
    for: 30m
    labels: { severity: info }
    annotations:
      summary: Data stays copied that should be encoded
      description: Its class needs more engines or fault domains. It takes more space until then.
  - alert: DaosEncodedDataUnreadable
    expr: sum by (job) (engine_system_encoded_bytes{state="unreadable"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: '{{ $value | humanize1024 }}B of encoded data cannot be read'
      description: Start the engines that are away. daos filesystem verify lists the files.
  - alert: DaosEngineOut
    expr: sum by (job) (engine_system_findings{kind="engine_out"}) > 0
    for: 15m
    labels: { severity: ticket }
    annotations:
      summary: '{{ $value }} engines do not serve'
      description: They are away, excluded, given up or still starting. dmg system query says which, and daos_engine --check what a machine lacks.
  - alert: DaosEnginesDiffer
    expr: sum by (job) (engine_system_findings{kind="engines_differ"}) > 0
    for: 1d
    labels: { severity: info }
    annotations:
      summary: Engines differ in their number of targets, or in their feature level
      description: dmg system check shows the differences.
  - alert: DaosVersionsDiffer
    expr: count by (job) (count by (job, version) (engine_release)) > 1
    for: 1d
    labels: { severity: info }
    annotations:
      summary: 'The engines have {{ $value }} different versions'
      description: Finish the upgrade.
  - alert: DaosDiskFails
    expr: sum by (job) (engine_system_findings{kind="disk"}) > 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: 'The disks of {{ $value }} engines are full, or fail'
      description: dmg system check names them. Their writes are refused meanwhile.
  - alert: DaosEngineSlow
    expr: sum by (job) (engine_system_findings{kind="slow_engine"}) > 0
    for: 2m
    labels: { severity: page }
    annotations:
      summary: 'The links of {{ $value }} engines are slow'
      description: dmg system check names them. All clients that use such an engine wait for it.
  - alert: DaosDriveSlow
    expr: sum by (job) (engine_system_findings{kind="slow_drive"}) > 0
    for: 2m
    labels: { severity: page }
    annotations:
      summary: '{{ $value }} drives are much slower than the others'
      description: dmg system check names them. All clients that use such a drive wait for it.
  - alert: DaosOverloaded
    expr: sum by (job) (engine_system_findings{kind="overloaded"}) > 0
    for: 10m
    labels: { severity: info }
    annotations:
      summary: '{{ $value }} links or drives are slow because of their load'
      description: dmg system check names them, and dmg system top their load.
  - alert: DaosMetadataReplicaFails
    expr: sum by (job) (engine_system_findings{kind="metadata"}) > 0
    for: 5m
    labels: { severity: page }
    annotations:
      summary: A metadata replica is forked or takes no part, or another system runs at the address of an engine
      description: dmg system check names the engine.
  - alert: DaosMetadataMoveWaits
    expr: sum by (job) (engine_system_findings{kind="metadata_moves"}) > 0
    for: 30m
    labels: { severity: ticket }
    annotations:
      summary: A move of the metadata replicas does not end
      description: dmg system check says what it waits for.
  - alert: DaosClockApart
    expr: sum by (job) (engine_system_findings{kind="clock"}) > 0
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: A clock differs from the time of the system
      description: dmg system check names the engine. Set its clock.
  - alert: DaosClockJumped
    expr: sum by (job) (engine_system_findings{kind="clock_jumped"}) > 0
    labels: { severity: ticket }
    annotations:
      summary: The clocks of the system have jumped
      description: When they are right, dmg system set-time ends this warning.
  - alert: DaosClockOff
    expr: abs(engine_clock_milliseconds / 1000 - timestamp(engine_clock_milliseconds)) > 2.5
    for: 15m
    labels: { severity: info }
    annotations:
      summary: 'The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} from that of Prometheus'
      description: Let chrony or systemd-timesyncd set both.
  - alert: DaosClockFarOff
    expr: abs(engine_clock_milliseconds / 1000 - timestamp(engine_clock_milliseconds)) > 30
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: 'The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} from that of Prometheus'
      description: Keys may be refused. Let chrony or systemd-timesyncd set both.
  - alert: DaosUnchecked
    expr: sum by (job) (engine_system_findings{kind="unchecked"}) > 0
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: The leader cannot check the system, so other alerts may be missing
      description: Run dmg system check, and see the log of the leader.
  - alert: DaosVpoolNearlyFull
    expr: engine_space_fullest_percent >= 90
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: 'A vpool on target {{ $labels.target }} of engine {{ $labels.rank }} is {{ $value }} % full'
      description: dmg system check names its pool. Remove something, or run dmg pool resize.
  - alert: DaosDriveErrors
    expr: increase(engine_drive_errors_total[1h]) > 0
    labels: { severity: ticket }
    annotations:
      summary: 'Drive {{ $labels.drive }} of {{ $labels.instance }} has had errors'
      description: See the log of the kernel.
  - alert: DaosDriveUnused
    expr: engine_drive_findings{kind="unused"} > 0
    for: 1h
    labels: { severity: info }
    annotations:
      summary: '{{ $labels.instance }} lists a drive that it does not use'
      description: dmg storage add takes it in. If it was removed, take it out of the server file.
  - alert: DaosDriveEmulated
    expr: engine_drive_findings{kind="emulated"} > 0
    for: 1h
    labels: { severity: info }
    annotations:
      summary: '{{ $labels.instance }} uses emulated persistent memory'
      description: It is not durable. Use a DAX file system for data that must survive a reboot.
  - alert: DaosDriveChanges
    expr: engine_drive_findings{kind="changing"} > 0
    for: 1d
    labels: { severity: info }
    annotations:
      summary: 'A drive of {{ $labels.instance }} is still being emptied, or was enlarged'
      description: dmg storage query list-devices says which. dmg storage grow takes the new space.
  - alert: DaosDriveRemovalBlocked
    expr: engine_drive_findings{kind="blocked"} > 0
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: 'A drive of {{ $labels.instance }} cannot be emptied'
      description: dmg system check says why.
