# Every field in the configuration references of Prometheus 3.17 and Alertmanager 0.35, and those
# that Prometheus 2 also had. `make reference` turns this into docs/reference/fields.md.
#
# `at` lists the places of a section. Each other row has names and a reason; see fields.rs.

- at: [prometheus]
  kept: global rule_files scrape_config_files scrape_configs alerting remote_write
  without_effect:
    - [runtime tracing, it is about the Prometheus process]
    - [storage, "the daemon's options under [history] set the retention"]
    - [otlp, a source of the kind otlp receives OpenTelemetry's metrics]
  refused:
    - [remote_read, "peermon does not query other servers; copy the samples with `peermon import --history`, and remove it"]

- at: [prometheus.global]
  kept: evaluation_interval external_labels
  without_effect:
    - [query_log_file, peermon does not log queries]
    - [query_max_series query_max_samples_read query_max_duration, a query has peermon's own limits]
  refused:
    - [rule_query_offset, "use `offset` in the rules that read late samples, and remove it"]

- at: [prometheus.global, "prometheus.scrape_configs[]"]
  kept: scrape_interval scrape_timeout scrape_protocols body_size_limit sample_limit target_limit
    label_limit label_name_length_limit label_value_length_limit metric_name_validation_scheme
    metric_name_escaping_scheme
  without_effect:
    - [scrape_failure_log_file, "`peermon source targets` shows the errors"]
    - [keep_dropped_targets, "up to 2,000 dropped targets are listed"]
    - [always_scrape_classic_histograms, classic histograms are always scraped]
  refused:
    - - scrape_native_histograms convert_classic_histograms_to_nhcb
      - peermon has no native histograms; query the _bucket series, and remove it
    - [extra_scrape_metrics, "peermon lacks these three series; remove it, and the rules that read them"]

- at: ["prometheus.scrape_configs[]"]
  kept: job_name scheme metrics_path params honor_labels honor_timestamps track_timestamps_staleness
    fallback_scrape_protocol enable_compression static_configs file_sd_configs dns_sd_configs
    http_sd_configs relabel_configs metric_relabel_configs follow_redirects
  without_effect:
    - - scrape_classic_histograms native_histogram_bucket_limit native_histogram_min_bucket_factor
      - only classic histograms are scraped
  refused:
    - - aws_sd_configs azure_sd_configs consul_sd_configs digitalocean_sd_configs docker_sd_configs
        dockerswarm_sd_configs ec2_sd_configs eureka_sd_configs gce_sd_configs hetzner_sd_configs
        ionos_sd_configs kubernetes_sd_configs kuma_sd_configs lightsail_sd_configs linode_sd_configs
        marathon_sd_configs nerve_sd_configs nomad_sd_configs oci_sd_configs openstack_sd_configs
        outscale_sd_configs ovhcloud_sd_configs puppetdb_sd_configs scaleway_sd_configs
        serverset_sd_configs stackit_sd_configs triton_sd_configs uyuni_sd_configs vultr_sd_configs
      - peermon has no such discovery; serve the targets as JSON and use http_sd_configs, or write
        them to a file for file_sd_configs

- at: ["prometheus.scrape_configs[].static_configs[]"]
  kept: targets labels

- at: ["prometheus.scrape_configs[].file_sd_configs[]"]
  kept: files
  without_effect:
    - [refresh_interval, the files are read every second]

- at: ["prometheus.scrape_configs[].dns_sd_configs[]"]
  kept: names type port refresh_interval

- at: ["prometheus.scrape_configs[].http_sd_configs[]"]
  kept: url refresh_interval follow_redirects

- title: Relabelling
  at:
    - prometheus.scrape_configs[].relabel_configs[]
    - prometheus.scrape_configs[].metric_relabel_configs[]
    - prometheus.alerting.alert_relabel_configs[]
    - prometheus.remote_write[].write_relabel_configs[]
  kept: source_labels separator target_label regex modulus replacement action

- at: [prometheus.alerting]
  kept: alert_relabel_configs
  without_effect:
    - [alertmanagers, alerts take the routes of the imported alertmanager.yml]

- at: ["prometheus.alerting.alertmanagers[]"]
  refused:
    - [alert_relabel_configs, all alerts take the same routes; move the rules to alerting.alert_relabel_configs]

- at: ["prometheus.remote_write[]"]
  kept: url name headers write_relabel_configs
  without_effect:
    - [queue_config round_robin_dns, each node's history is its queue]
    - [remote_timeout, a request can take 20 s]
    - [metadata_config send_exemplars send_native_histograms, only samples are sent]
    - [follow_redirects, a redirect is a failure]
  refused:
    - [protobuf_message=prometheus.WriteRequest, peermon sends version 1.0 of the protocol; remove it]
    - [mode=none, it is for version 2.0 of the protocol; remove it]
    - [sigv4 azuread google_iam, peermon cannot log in to a cloud provider; send through a proxy that does]

- at: [rules]
  kept: groups

- at: ["rules.groups[]"]
  kept: name interval limit labels rules
  refused:
    - [query_offset, "use `offset` in the query"]

- at: ["rules.groups[].rules[]"]
  kept: alert record expr for keep_firing_for labels annotations
  without_effect:
    - [metadata, Prometheus uses it only with an experimental feature]

- at: [alertmanager]
  kept: global templates route receivers inhibit_rules time_intervals mute_time_intervals
  without_effect:
    - [tracing, it is about the Alertmanager process]
  refused:
    - [event_recorder, "read `peermon events` or export them, and remove it"]

- at: [alertmanager.global]
  kept: http_config smtp_from smtp_smarthost smtp_hello smtp_auth_username smtp_auth_password
    smtp_auth_password_file smtp_auth_identity smtp_auth_secret smtp_auth_secret_file smtp_require_tls
    smtp_tls_config smtp_force_implicit_tls slack_api_url slack_api_url_file pagerduty_url
    telegram_api_url telegram_bot_token telegram_bot_token_file
  without_effect:
    - [resolve_timeout=5m, an alert that is posted without an end lasts five minutes]
    - - jira_api_url mattermost_webhook_url mattermost_webhook_url_file opsgenie_api_key
        opsgenie_api_key_file opsgenie_api_url rocketchat_api_url rocketchat_token rocketchat_token_file
        rocketchat_token_id rocketchat_token_id_file slack_app_url victorops_api_key victorops_api_key_file
        victorops_api_url webex_api_url wechat_api_url wechat_api_secret wechat_api_secret_file
        wechat_api_corp_id
      - it is a default for something that peermon refuses
  refused:
    - [slack_app_token slack_app_token_file, use an incoming webhook as slack_api_url]

- at: [alertmanager.route, "alertmanager.route.routes[]"]
  kept: receiver group_by continue match match_re matchers group_wait group_interval repeat_interval
    mute_time_intervals active_time_intervals routes labels

- at: ["alertmanager.inhibit_rules[]"]
  kept: target_match target_match_re target_matchers source_match source_match_re source_matchers equal
  without_effect:
    - [name, it only describes the rule]

- at: ["alertmanager.time_intervals[]", "alertmanager.mute_time_intervals[]"]
  kept: name time_intervals

- at: ["alertmanager.time_intervals[].time_intervals[]"]
  kept: times weekdays days_of_month months years location

- at: ["alertmanager.time_intervals[].time_intervals[].times[]"]
  kept: start_time end_time

- at: ["alertmanager.receivers[]"]
  kept: name discord_configs email_configs msteams_configs msteamsv2_configs pagerduty_configs
    slack_configs telegram_configs webhook_configs
  without_effect:
    - [labels, they only describe the receiver]
  refused:
    - - mattermost_configs rocketchat_configs
      - peermon lacks this integration; use slack_configs with an incoming webhook of the service
    - - incidentio_configs jira_configs opsgenie_configs pushover_configs sns_configs victorops_configs
        webex_configs wechat_configs
      - peermon lacks this integration; use webhook_configs or email_configs, or keep an Alertmanager
        for it with `peermon alert receiver add --alertmanager`

- at: ["alertmanager.receivers[].discord_configs[]"]
  kept: send_resolved webhook_url webhook_url_file title message content username avatar_url http_config

- at: ["alertmanager.receivers[].email_configs[]"]
  kept: send_resolved to from smarthost hello auth_username auth_password auth_password_file
    auth_identity auth_secret auth_secret_file require_tls force_implicit_tls tls_config html text headers
  remark: There is no CRAM-MD5, so `auth_secret` is refused without `auth_password`. So is an `auth_identity`
    that is not the user.
  refused:
    - [threading, peermon does not thread mail; remove it]

- at: ["alertmanager.receivers[].msteams_configs[]"]
  kept: send_resolved webhook_url webhook_url_file title summary text http_config

- at: ["alertmanager.receivers[].msteamsv2_configs[]"]
  kept: send_resolved webhook_url webhook_url_file title text http_config

- at: ["alertmanager.receivers[].pagerduty_configs[]"]
  kept: send_resolved routing_key routing_key_file service_key service_key_file url client client_url
    description severity source details images links component group class http_config
  without_effect:
    - &timeout [timeout, all receivers have the same time limit]

- at: ["alertmanager.receivers[].pagerduty_configs[].images[]"]
  kept: href src alt

- at: ["alertmanager.receivers[].pagerduty_configs[].links[]"]
  kept: href text

- at: ["alertmanager.receivers[].slack_configs[]"]
  kept: send_resolved api_url api_url_file channel icon_emoji icon_url link_names username actions
    callback_id color fallback fields footer mrkdwn_in pretext short_fields text title title_link
    image_url thumb_url http_config
  without_effect:
    - *timeout
    - [app_url, it applies only with app_token]
  refused:
    - [app_token app_token_file update_message post_updates_to_thread, "use an incoming webhook as api_url, and remove it"]
    - [message_text, peermon sends only the attachment; move the text to pretext]

- at: ["alertmanager.receivers[].slack_configs[].actions[]"]
  kept: text type url name value confirm style

- at: ["alertmanager.receivers[].slack_configs[].actions[].confirm"]
  kept: text dismiss_text ok_text title

- at: ["alertmanager.receivers[].slack_configs[].fields[]"]
  kept: title value short

- at: ["alertmanager.receivers[].telegram_configs[]"]
  kept: send_resolved api_url bot_token bot_token_file chat_id message_thread_id message
    disable_notifications parse_mode http_config
  without_effect:
    - *timeout
  refused:
    - [chat_id_file, write the number as chat_id]

- at: ["alertmanager.receivers[].webhook_configs[]"]
  kept: send_resolved url url_file max_alerts payload http_config
  without_effect:
    - *timeout

- at: ["alertmanager.receivers[].webhook_configs[].http_config"]
  title: The HTTP client of a receiver
  without_effect:
    - [follow_redirects, a redirect is a failure]

- title: Every HTTP client
  at:
    - prometheus.scrape_configs[]
    - prometheus.scrape_configs[].http_sd_configs[]
    - prometheus.remote_write[]
    - alertmanager.receivers[].webhook_configs[].http_config
  kept: basic_auth authorization bearer_token bearer_token_file oauth2 tls_config proxy_url no_proxy
    proxy_from_environment proxy_connect_header http_headers
  without_effect:
    - [enable_http2, requests use HTTP/1.1]

- title: "`basic_auth`"
  at:
    - prometheus.scrape_configs[].basic_auth
    - alertmanager.receivers[].webhook_configs[].http_config.basic_auth
  kept: username username_file password password_file
  refused:
    - [username_ref password_ref, &reference peermon has no secret manager; use the field that ends with _file]

- title: "`authorization`"
  at:
    - prometheus.scrape_configs[].authorization
    - alertmanager.receivers[].webhook_configs[].http_config.authorization
  kept: type credentials credentials_file
  refused:
    - [credentials_ref, *reference]

- title: "`oauth2`"
  at:
    - prometheus.scrape_configs[].oauth2
    - alertmanager.receivers[].webhook_configs[].http_config.oauth2
  kept: client_id client_secret client_secret_file grant_type scopes token_url endpoint_params tls_config
    proxy_url no_proxy proxy_from_environment proxy_connect_header
  refused:
    - [client_secret_ref, *reference]
    - - client_certificate_key client_certificate_key_file client_certificate_key_id signature_algorithm
        iss audience claims
      - peermon has only the grant client_credentials; give the client a secret

- title: "`tls_config`"
  at:
    - prometheus.scrape_configs[].tls_config
    - alertmanager.receivers[].email_configs[].tls_config
    - alertmanager.global.smtp_tls_config
  kept: ca ca_file cert cert_file key key_file server_name insecure_skip_verify min_version max_version
  refused:
    - [ca_ref cert_ref key_ref, *reference]

- title: A header in `http_headers`
  at: ["prometheus.scrape_configs[].http_headers.Name"]
  kept: values secrets files
