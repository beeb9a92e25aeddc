rule_files: [../../../config/prometheus-rules.yml]
tests:
  - name: everything is fine for 30 minutes, and then breaks
    interval: 1m
    input_series:
      - { series: 'nomad_nomad_alerts_active{kind="node-lost", severity="critical"}', values: 0x30 1x30 }
      - { series: nomad_raft_is_leader, values: 1x30 0x30 }
      - { series: 'up{job="nomadpy"}', values: 1x30 0x30 }
      - { series: nomad_nomad_state_check_differing, values: 0x30 1x30 }
      - { series: 'nomad_client_ingress_requests{service="web"}', values: 0+1000x61 }
      - { series: 'nomad_client_ingress_errors{service="web"}', values: 0+5x30 170+20x30 }
      - { series: 'nomad_client_ingress_latency_seconds{service="web"}', values: 0+500x30 17000+2000x30 }
      - { series: 'nomad_nomad_host_volume_backup_age_seconds{volume="db"}', values: 170400+60x61 }
      - { series: 'nomad_nomad_ingress_certificate_expiration_seconds{source="uploaded"}', values: 1816800-60x61 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 30m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="NomadpyProblem"}', value: 1 }
          - { labels: '{alertname="NomadpyNoLeader"}', value: 1 }
          - { labels: '{alertname="NomadpyAgentUnreachable"}', value: 1 }
          - { labels: '{alertname="NomadpyServerStatesDiffer"}', value: 1 }
          - { labels: '{alertname="NomadpyIngressErrorRate"}', value: 1 }
          - { labels: '{alertname="NomadpyIngressLatency"}', value: 1 }
          - { labels: '{alertname="NomadpyVolumeBackupOld"}', value: 1 }
          - { labels: '{alertname="NomadpyUploadedCertificateExpiring"}', value: 1 }

  - name: a problem stays one alert through an election
    interval: 1m
    input_series:
      - { series: 'nomad_nomad_alerts_active{instance="a", kind="disk-full", subject="host/db1"}', values: 1 1 stale }
      - { series: 'nomad_nomad_alerts_active{instance="b", kind="disk-full", subject="host/db1"}', values: _ _ _ 1 1 }
    alert_rule_test:
      - eval_time: 2m
        alertname: NomadpyProblem
        exp_alerts:
          - exp_labels: { kind: disk-full, subject: host/db1 }
            exp_annotations: { summary: "disk-full: host/db1. Run `nomadpy alerts` for the cause." }
