# A running Prometheus stack, with an application, a text file, a rule file and a Grafana dashboard.

start_mail_server
mkdir -p /etc/prometheus/rules
cat >/etc/prometheus/rules/hosts.yml <<'END'
groups:
  - name: hosts
    rules:
      - record: instance:node_cpus:count
        expr: count without (cpu, mode) (node_cpu_seconds_total{mode="idle"})
      - alert: InstanceDown
        expr: up{job="node"} == 0
        for: 20s
        labels: {severity: critical}
        annotations: {summary: '{{ $labels.instance }} is unreachable'}
      - alert: OutOfMemory
        expr: node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes < 0.01
        for: 2m
      - alert: BackupTooOld
        expr: time() - backup_last_success_timestamp_seconds > 86400
        labels: {severity: critical}
        annotations:
          summary: The last backup of {{ $labels.instance }} was {{ humanizeDuration $value }} ago
END
cat >/etc/prometheus/prometheus.yml <<'END'
global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [rules/*.yml]
alerting: {alertmanagers: [{static_configs: [{targets: ['localhost:9093']}]}]}
scrape_configs:
  - job_name: node
    static_configs: [{targets: ['node-1:9100', 'node-2:9100', 'node-3:9100', 'node-4:9100']}]
  - job_name: shop
    static_configs: [{targets: ['node-2:8080']}]
END
cat >/etc/prometheus/alertmanager.yml <<'END'
global: {smtp_smarthost: 'mail.example.org:25', smtp_from: alerts@example.org, smtp_require_tls: false}
route: {receiver: ops, group_by: [alertname], group_wait: 5s}
receivers: [{name: ops, email_configs: [{to: ops@example.org}]}]
END
promtool check config /etc/prometheus/prometheus.yml

cat >hosts.json <<'END'
{
  "title": "Hosts", "schemaVersion": 39, "time": {"from": "now-1h", "to": "now"},
  "templating": {"list": [{"name": "node", "type": "query", "multi": true, "includeAll": true,
    "query": "label_values(node_uname_info{job=\"node\"}, instance)"}]},
  "panels": [
    {"type": "timeseries", "title": "CPU", "gridPos": {"x": 0, "y": 0, "w": 12, "h": 8},
     "fieldConfig": {"defaults": {"unit": "percentunit"}},
     "targets": [{"refId": "A", "legendFormat": "{{mode}}",
       "expr": "avg by (mode) (rate(node_cpu_seconds_total{instance=~\"$node\"}[$__rate_interval]))"}]},
    {"type": "gauge", "title": "Memory", "gridPos": {"x": 12, "y": 0, "w": 12, "h": 8},
     "targets": [{"refId": "A",
       "expr": "1 - node_memory_MemAvailable_bytes{instance=~\"$node\"} / node_memory_MemTotal_bytes"}]},
    {"type": "bargauge", "title": "Free space", "gridPos": {"x": 0, "y": 8, "w": 12, "h": 8},
     "targets": [{"refId": "A", "expr": "node_filesystem_avail_bytes{job=\"node\", mountpoint=\"/\"}"}]},
    {"type": "stat", "title": "CPUs and orders", "gridPos": {"x": 12, "y": 8, "w": 12, "h": 8},
     "targets": [{"refId": "A", "expr": "sum(instance:node_cpus:count)"},
       {"refId": "B", "expr": "shop_orders_total{job=\"shop\", instance=\"node-2:8080\"}"}]}
  ]
}
END

ssh node-2 'mkdir /srv/shop && echo shop_orders_total 7 >/srv/shop/metrics &&
    systemd-run --quiet /usr/bin/python3 -m http.server --directory /srv/shop 8080'
ssh node-3 'echo backup_last_success_timestamp_seconds 1e9 >/var/lib/prometheus/node-exporter/backup.prom'
for node in "${nodes[@]}"; do
    ssh "$node" systemctl enable --now prometheus-node-exporter
done
# Its sandbox needs devices that these machines lack.
mkdir /etc/systemd/system/prometheus.service.d
printf '[Service]\nPrivateDevices=no\nPrivateUsers=no\n' >/etc/systemd/system/prometheus.service.d/devices.conf
systemctl enable --now prometheus prometheus-alertmanager
repeat_until '=> 4' "promtool query instant http://127.0.0.1:9090 'count(node_load1)'"
