rule_files: [templates.yml]
evaluation_interval: 1m

tests:
  - name: texts follow their queries while the value stays
    interval: 1m
    external_url: http://lab/prometheus
    input_series:
      - {series: 'queue{instance="n1"}', values: 1800000000x2}
      - {series: 'owner{instance="n1", team="web"}', values: 1 1 0}
      - {series: 'owner{instance="n1", team="db"}', values: 0 0 1}
      - {series: 'size{team="web"}', values: 3 4 5}
      - {series: 'size{team="db"}', values: 9x2}
    alert_rule_test:
      - eval_time: 1m
        alertname: Queue
        exp_alerts:
          - exp_labels: {instance: n1, team: web}
            exp_annotations:
              list: db=0;web=1;
              nested: '4'
              empty: none 1.5
              time: 2027-01-15 Friday 01 1
              print: 1.8e+09 1.8e+09 1a http://lab/prometheus
      - eval_time: 2m
        alertname: Queue
        exp_alerts:
          - exp_labels: {instance: n1, team: db}
            exp_annotations:
              list: db=1;web=0;
              nested: '9'
              empty: none 1.5
              time: 2027-01-15 Friday 01 1
              print: 1.8e+09 1.8e+09 1a http://lab/prometheus
