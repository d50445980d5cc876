# The kinds of rule that public collections have for hosts. On every tenth target, a unit has failed and a sensor is hot.
groups:
  - name: site
    rules:
      - record: instance:cpus:count
        expr: count without (cpu, mode) (node_cpu_seconds_total{job="site",mode="idle"})
      - record: instance:cpu_busy:rate5m
        expr: 1 - avg without (cpu, mode) (rate(node_cpu_seconds_total{job="site",mode="idle"}[5m]))
      - record: instance:memory_available:ratio
        expr: node_memory_MemAvailable_bytes{job="site"} / node_memory_MemTotal_bytes
      - record: job:received_bytes:rate5m
        expr: sum by (job) (rate(node_network_receive_bytes_total{job="site"}[5m]))
      - alert: UnitFailed
        expr: site_unit_failed{job="site"} == 1
        for: 30s
        annotations: {summary: "{{ $labels.unit }} has failed on {{ $labels.instance }}"}
      - alert: SensorHot
        expr: site_sensor_celsius{job="site"} * on (instance) group_left (nodename) node_uname_info > 85
        for: 30s
        annotations: {summary: "{{ $labels.nodename }} is at {{ $value | humanize }} degrees"}
      - alert: TargetDown
        expr: up{job="site"} == 0
        for: 5m
      - alert: ManyTargetsDown
        expr: avg by (job) (up{job="site"}) < 0.9
        for: 5m
      - alert: JobMissing
        expr: absent(up{job="site"})
        for: 5m
      - alert: CpuBusy
        expr: instance:cpu_busy:rate5m{job="site"} * on (instance) group_left (nodename) node_uname_info > 0.95
        for: 1h
      - alert: CpuWaiting
        expr: avg without (cpu) (rate(node_cpu_seconds_total{job="site",mode=~"iowait|steal"}[5m])) > 0.5
        for: 1h
      - alert: LoadHigh
        expr: avg_over_time(node_load5{job="site"}[15m]) / instance:cpus:count > 20
        for: 1h
      - alert: MemoryLow
        expr: instance:memory_available:ratio{job="site"} < 0.05
        for: 1h
      - alert: MemoryUnused
        expr: min_over_time(node_memory_MemFree_bytes{job="site"}[1d]) > node_memory_MemTotal_bytes * 0.99
        for: 1h
      - alert: FileSystemFull
        expr: >-
          node_filesystem_avail_bytes{job="site"} / node_filesystem_size_bytes < 0.01
          and on (instance, mountpoint) node_filesystem_readonly == 0
        for: 1h
      - alert: FileSystemFilling
        expr: predict_linear(node_filesystem_avail_bytes{job="site"}[3h], 14400) < 0
        for: 1h
      - alert: DiskBusy
        expr: rate(node_disk_io_time_seconds_total{job="site"}[5m]) > 0.95
        for: 1h
      - alert: PacketsDropped
        expr: increase(node_network_transmit_drop_total{job="site"}[10m]) > 100
        for: 1h
      - alert: ContextSwitchesHigh
        expr: rate(node_context_switches_total{job="site"}[15m]) > 3 * rate(node_context_switches_total{job="site"}[1d])
        for: 1h
      - alert: Rebooted
        expr: changes(node_boot_time_seconds{job="site"}[30m]) > 0
        for: 1h
