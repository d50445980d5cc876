# A running Compose stack: Prometheus, Alertmanager, two applications and a chat bridge.

configure_podman
# Podman sets up forwarding in this machine's own network namespace, and passes on its name servers.
mount -o remount,bind,rw /proc/sys
echo 'nameserver 127.0.0.1' >/etc/resolv.conf

# One image has all the programs.
programs=(/usr/bin/{busybox,prometheus,prometheus-alertmanager})
mapfile -t libraries < <(ldd "${programs[@]}" 2>/dev/null | grep -o '/lib[^ ]*' | sort -u)
tar -ch "${programs[@]}" "${libraries[@]}" /usr/share/prometheus/alertmanager/*.tmpl |
    podman import - localhost/site

mkdir -p prometheus/{rules,targets} alertmanager www/cgi-bin
echo shop_orders_total 7 >www/metrics.txt
cat >www/cgi-bin/hook <<'END'
#!/usr/bin/busybox sh
echo "$HTTP_USER_AGENT $(busybox head -c "$CONTENT_LENGTH")" >>/www/messages
printf 'Content-Type: text/plain\r\n\r\nok'
END
chmod +x www/cgi-bin/hook

cat >prometheus/prometheus.yml <<'END'
global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [/etc/prometheus/rules/*.yml]
alerting: {alertmanagers: [{static_configs: [{targets: ['alertmanager:9093']}]}]}
scrape_configs:
  - {job_name: shop, metrics_path: /metrics.txt, static_configs: [{targets: ['shop:8080']}]}
  - {job_name: outlet, metrics_path: /metrics.txt, file_sd_configs: [{files: [/etc/prometheus/targets/*.json]}]}
END
echo '[{"targets": ["outlet:8080"]}]' >prometheus/targets/outlet.json
cat >prometheus/rules/shop.yml <<'END'
groups: [{name: shop, rules: [{alert: ManyOrders, expr: shop_orders_total > 100}]}]
END
cat >alertmanager/alertmanager.yml <<'END'
templates: [/etc/alertmanager/*.tmpl]
route: {receiver: chat, group_by: [alertname, instance], group_wait: 1s}
receivers:
  - name: chat
    slack_configs: [{api_url: 'http://chat-bridge:8080/cgi-bin/hook', text: '{{ template "busy" . }}'}]
END
echo '{{ define "busy" }}{{ .CommonLabels.instance }} is busy{{ end }}' >alertmanager/site.tmpl

cat >compose.yaml <<'END'
volumes:
  peermon:
services:
  shop: &server
    image: localhost/site
    command: [busybox, sh, -c, "trap exit TERM; busybox httpd -f -p 8080 -h /www & wait"]
    volumes: ["./www:/www"]
  outlet: *server
  chat-bridge: *server
  prometheus:
    image: localhost/site
    command: [prometheus, --config.file=/etc/prometheus/prometheus.yml]
    volumes: ["./prometheus:/etc/prometheus:ro"]
  alertmanager:
    image: localhost/site
    command: [prometheus-alertmanager, --config.file=/etc/alertmanager/alertmanager.yml]
    volumes: ["./alertmanager:/etc/alertmanager:ro"]
END
podman-compose up -d
repeat_until '"2"' "podman exec guide_shop_1 busybox wget -qO- \
    'http://prometheus:9090/api/v1/query?query=count(shop_orders_total)'"
if getent hosts shop; then
    echo "error: the host can resolve the names of the services" >&2
    exit 1
fi

remove_old_services() {
    sed -i -E '/^  (prometheus|alertmanager):/,+3d' compose.yaml
}

# Makes the rule fire for both targets, and waits for peermon's messages with the site's template.
check_targets_and_receiver() {
    [ "$(podman ps --quiet | wc -l)" = 4 ]
    echo shop_orders_total 700 >www/metrics.txt
    local service
    for service in shop outlet; do
        repeat_until '^peermon/' "grep 'ManyOrders' www/messages | grep '$service:8080 is busy'"
    done
}

query_published_port() { # QUERY
    curl -fsSk -H "Authorization: Bearer $(cat viewer.token)" \
        "https://host:19443/prometheus/api/v1/query?query=$1"
}
