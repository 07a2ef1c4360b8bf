# Each alert fires while its cause lasts, and ends with it: `promtool test rules ops/alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="datad",instance="a"}', values: '1x3 0x10 1x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadNodeDown", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadNodeDown"}', eval_time: 20m }
  - interval: 1m
    input_series:
      - { series: 'datad_repairs_paused{job="datad",instance="a"}', values: '0 1x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadRepairsPaused", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadRepairsPaused"}', eval_time: 15m }
  - interval: 1m
    input_series:
      - { series: 'datad_awaiting_repair{job="datad",instance="a"}', values: '0 7x30 0x10' }
      - { series: 'datad_awaiting_repair{job="datad",instance="b"}', values: '0 7x30 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadUnderReplicated", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadUnderReplicated"}', eval_time: 40m }
  - interval: 1m
    input_series:
      - { series: 'datad_http_requests_total{job="datad",instance="a",kind="data",status="2xx"}', values: '0+100x60' }
      - { series: 'datad_http_requests_total{job="datad",instance="a",kind="data",status="5xx"}', values: '0+10x30 300x30' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadErrors", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadErrors"}', eval_time: 55m }
  - interval: 1m
    input_series:
      - { series: 'datad_full{job="datad",instance="a"}', values: '1x200' }
      - { series: 'datad_disk_used_bytes{job="datad",instance="a"}', values: '700+1x200' }
      - { series: 'datad_disk_total_bytes{job="datad",instance="a"}', values: '1000x200' }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 3h }
  - interval: 1m
    input_series:
      - { series: 'datad_source_requests_total{job="datad",instance="a",source="npm"}', values: '0+100x60' }
      - { series: 'datad_source_slow_total{job="datad",instance="a",source="npm"}', values: '0+20x30 600x30' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadSlowRequests", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadSlowRequests"}', eval_time: 55m }
  - interval: 1m
    input_series:
      - { series: 'datad_damage_found_total{job="datad",instance="a"}', values: '0x5 1x200' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadDamagedData", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadDamagedData"}', eval_time: 2h }
  - interval: 1m
    input_series:
      - { series: 'datad_waiting_for{job="datad",instance="a"}', values: '0 2x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadWaiting", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadWaiting"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_clocks_apart{job="datad",instance="a"}', values: '0 1x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadClocksApart", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadClocksApart"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_members{job="datad",instance="a",state="serving"}', values: '3 2x10 3x10' }
      - { series: 'datad_members{job="datad",instance="b",state="serving"}', values: '3x30' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadSplit", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadSplit"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_stuck_threads{job="datad",instance="a"}', values: '0 1x5 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadStuckThread", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadStuckThread"}', eval_time: 12m }
  - interval: 1m
    input_series:
      - { series: 'datad_settings_differ{job="datad",instance="a"}', values: '0 1x100 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadSettingsDiffer", alertstate="firing"})
        eval_time: 90m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadSettingsDiffer"}', eval_time: 105m }
  - interval: 1m
    input_series:
      - { series: 'datad_origin_fetches_total{job="datad",instance="a",origin="other"}', values: '0+10x90' }
      - { series: 'datad_origin_errors_total{job="datad",instance="a",origin="other"}', values: '0+8x40 320x50' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadOriginFails", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadOriginFails"}', eval_time: 70m }
  - interval: 1m
    input_series:
      - { series: 'datad_updates_oldest_seconds{job="datad",instance="a",state="waiting"}', values: '0+60x30 0x20' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadUpdatesWait", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadUpdatesWait"}', eval_time: 40m }
  - interval: 1m
    input_series:
      - { series: 'datad_peer_sent_packets_total{job="datad",instance="a",peer="b"}', values: '0+6000x90' }
      - { series: 'datad_peer_lost_packets_total{job="datad",instance="a",peer="b"}', values: '0+600x40 24000x50' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadLossyLink", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadLossyLink"}', eval_time: 70m }
  - interval: 1m
    input_series:
      - { series: 'datad_actor_restarts_total{job="datad",instance="a",actor="router"}', values: '0x5 1x200' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadActorFails", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadActorFails"}', eval_time: 2h }
  - interval: 1m
    input_series:
      - { series: 'datad_degraded{job="datad",instance="a"}', values: '0 1x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadDegraded", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadDegraded"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_origin_problems{job="datad",instance="a",kind="unreachable"}', values: '0 1x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadOriginProblem", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadOriginProblem"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_peers_unreachable{job="datad",instance="a"}', values: '0 1x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadPeerUnreachable", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadPeerUnreachable"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_keys_too_large{job="datad",instance="a"}', values: '0 1x10 0x10' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadDiskTooSmall", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadDiskTooSmall"}', eval_time: 18m }
  - interval: 1m
    input_series:
      - { series: 'datad_vanished_keys_total{job="datad",instance="a"}', values: '0 9x80' }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DatadVanishedData", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadVanishedData"}', eval_time: 70m }
  - interval: 1m
    input_series:
      - { series: 'datad_under_replicated{job="datad",instance="a"}', values: '7x60' }
      - { series: 'datad_awaiting_repair{job="datad",instance="a"}', values: '0x30 1x30' }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DatadUnderReplicated"}', eval_time: 25m }
      - expr: count(ALERTS{alertname="DatadUnderReplicated", alertstate="firing"})
        eval_time: 55m
        exp_samples: [{ labels: "{}", value: 1 }]
  - interval: 1m
    input_series:
      # Three weeks are left after ten minutes, and it is renewed after twenty.
      - { series: 'datad_certificate_expiry_timestamp_seconds{job="datad",instance="a",kind="https"}', values: '1815000x20 9000000x10' }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DatadCertificateExpires"}', eval_time: 9m }
      - expr: count(ALERTS{alertname="DatadCertificateExpires", alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: "{}", value: 1 }]
      - { expr: 'ALERTS{alertname="DatadCertificateExpires"}', eval_time: 25m }
