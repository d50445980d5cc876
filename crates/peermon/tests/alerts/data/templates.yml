groups:
  - name: templates
    rules:
      - alert: Queue
        expr: queue > 0
        labels:
          team: '{{ with printf "owner{instance=%q} == 1" $labels.instance | query }}{{ . | first | label "team" }}{{ end }}'
        annotations:
          list: '{{ range query "owner" | sortByLabel "team" }}{{ .Labels.team }}={{ .Value }};{{ end }}'
          nested: '{{ range query "owner == 1" }}{{ printf "sum(size{team=%q})" .Labels.team | query | first | value }}{{ end }}'
          empty: '{{ with query "none @ 0" }}some{{ else }}none{{ end }} {{ query "1.5" | first | value }}'
          time: '{{ with toTime $value }}{{ .Format "2006-01-02" }} {{ .Weekday }} {{ printf "%02d" .Month }} {{ (.Add 90e9).Minute }}{{ end }}'
          print: '{{ printf "%v" $value }} {{ print $value 1 "a" }} {{ $externalURL }}'
