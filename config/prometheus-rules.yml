# Alert rules for a scrape job named "nomadpy" that covers every agent of one cluster.
# Aggregations drop the instance, so that an alert continues when another server becomes the leader.
groups:
  - name: nomadpy
    rules:
      # Everything that `nomadpy alerts` lists. Remove this rule if you use an alertmanager channel.
      - alert: NomadpyProblem
        expr: max by (kind, severity, namespace, subject, incident) (last_over_time(nomad_nomad_alerts_active[2m])) == 1
        annotations:
          summary: "{{ $labels.kind }}: {{ $labels.subject }}. Run `nomadpy alerts` for the cause."

      - alert: NomadpyNoLeader
        expr: absent(nomad_raft_is_leader == 1)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader, so it cannot report its own problems.

      - alert: NomadpyAgentUnreachable
        expr: up{job="nomadpy"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.

      - alert: NomadpyServerStatesDiffer
        expr: max(nomad_nomad_state_check_differing) > 0
        labels: { severity: critical }
        annotations:
          summary: The servers' states differ. Check their logs.

      # Adjust the remaining thresholds to your own objectives.
      - alert: NomadpyIngressErrorRate
        expr: |
          sum by (namespace, service) (rate(nomad_client_ingress_errors[5m]))
            / sum by (namespace, service) (rate(nomad_client_ingress_requests[5m])) > 0.01
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: More than 1% of requests to {{ $labels.service }} fail.

      - alert: NomadpyIngressLatency
        expr: |
          sum by (namespace, service) (rate(nomad_client_ingress_latency_seconds[5m]))
            / sum by (namespace, service) (rate(nomad_client_ingress_requests[5m])) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Requests to {{ $labels.service }} take more than a second on average.

      - alert: NomadpyVolumeBackupOld
        expr: max by (namespace, volume) (nomad_nomad_host_volume_backup_age_seconds) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: Volume {{ $labels.volume }} has not been backed up for two days.

      - alert: NomadpyUploadedCertificateExpiring
        expr: min by (namespace, name) (nomad_nomad_ingress_certificate_expiration_seconds{source="uploaded"}) < 21 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate for {{ $labels.name }} expires within three weeks.
