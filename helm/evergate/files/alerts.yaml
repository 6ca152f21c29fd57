# Prometheus alerting rules. A cluster is what shares the labels namespace and job.
# docs/troubleshoot/runbooks.md has a section for each alert, and cluster-tests/tests/alerts a test.
# Each runbook_url begins with the address at which `mdbook serve` shows the manual. Replace it by
# that of your copy; the chart does so with metrics.prometheusRule.manualUrl.
groups:
  - name: evergate
    rules:
      - alert: EvergateMemberDown
        expr: up == 0 and on (job, instance) max_over_time(evergate_build_info[1h])
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Member {{ $labels.instance }} cannot be scraped."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatememberdown
      - alert: EvergateMemberUnreachable
        expr: min by (namespace, job, member) (evergate_raft_member_reachable) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The leader does not hear from member {{ $labels.member }}."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatememberunreachable
      - alert: EvergateMemberFailed
        expr: evergate_healthy == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.instance }} has stopped serving."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatememberfailed
      - alert: EvergateNoMajority
        expr: max by (namespace, job) (evergate_has_majority) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No member is in touch with a majority, so no tunnel is set up, rekeyed or taken over."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatenomajority
      - alert: EvergateGatewayNotServed
        expr: max by (namespace, job, gateway) (evergate_gateway_served) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No member serves gateway {{ $labels.gateway }}."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergategatewaynotserved
      - alert: EvergateAlertRaised
        expr: sum by (namespace, job, name) (evergate_alerts) > 0
        labels:
          severity: critical
        annotations:
          summary: "A member raises the alert {{ $labels.name }}."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatealertraised
      - alert: EvergateTunnelDown
        expr: max by (namespace, job, connection, child) (evergate_child_up{start_action="start"}) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Child {{ $labels.child }} of connection {{ $labels.connection }} is down."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatetunneldown
      - alert: EvergateHandshakesFailing
        expr: |
          sum by (namespace, job, reason) (
            rate(evergate_ike_failures_total{reason!~"version|no_connection|no_ike_proposal|invalid_message|ticket|other"}[10m])
          )
          > on (namespace, job) group_left
          sum by (namespace, job) (rate(evergate_handshakes_total[10m])) + 3 / 600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "More exchanges fail with {{ $labels.reason }} than handshakes succeed."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatehandshakesfailing
      - alert: EvergatePoolNearlyExhausted
        expr: min by (namespace, job, pool) (evergate_pool_free_addresses / evergate_pool_addresses) < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Pool {{ $labels.pool }} has less than a tenth of its addresses left."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatepoolnearlyexhausted
      - alert: EvergateCertificateExpiring
        expr: min by (namespace, job, kind, name) (evergate_certificate_overdue_timestamp_seconds) < time()
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.kind }} certificate of {{ $labels.name }} expires soon, and has not been replaced."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatecertificateexpiring
      - alert: EvergateRadiusSilent
        expr: max by (namespace, job, server) (evergate_radius_server_silent) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "RADIUS server {{ $labels.server }} does not answer."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateradiussilent
      - alert: EvergateTakeover
        expr: sum by (namespace, job) (increase(evergate_takeover_phase_duration_seconds_count{phase="lease_expiry"}[10m])) > 0
        labels:
          severity: info
        annotations:
          summary: "A gateway was taken from a member that had fallen silent."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatetakeover
      - alert: EvergateLeaseHeadroomLow
        expr: |
          avg_over_time(evergate_lease_headroom_seconds[5m])
          < on (job, instance) group_left
          evergate_lease_duration_seconds / 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The lease of {{ $labels.instance }} for gateway {{ $labels.gateway }} is renewed late."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateleaseheadroomlow
      - alert: EvergateCommitsSlow
        expr: histogram_quantile(0.99, rate(evergate_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One commit in a hundred of {{ $labels.instance }} takes more than 250 ms."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatecommitsslow
      - alert: EvergateReplicationLag
        expr: max by (namespace, job, member) (evergate_raft_replication_lag_entries and evergate_raft_member_reachable == 1) > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Member {{ $labels.member }} is more than 1000 log entries behind."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatereplicationlag
      - alert: EvergatePacketsDropped
        expr: |
          sum by (namespace, job, instance, reason) (
            rate(evergate_packet_drops_total{reason=~"overrun|exhausted|send_failed|tun_failed|tcp_full|ike_queue_full|relay_full|relay_failed"}[5m])
          )
          > on (namespace, job, instance) group_left
          sum by (namespace, job, instance) (rate(evergate_esp_packets_total[5m])) / 1000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} drops more than one packet in a thousand as {{ $labels.reason }}."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatepacketsdropped
      - alert: EvergateStateNotReplicated
        expr: max by (namespace, job, kind) (evergate_streamed_problems) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Not all {{ $labels.kind }} are replicated: a takeover would lose the rest."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatestatenotreplicated
      - alert: EvergateRouteHookFailing
        expr: evergate_route_hook_up == 0 or evergate_controller_route_hook_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The route hook of {{ $labels.instance }} fails: a gateway's traffic may go to another host."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateroutehookfailing
      - alert: EvergateTracesLost
        expr: rate(evergate_trace_spans_total{result=~"failed|dropped"}[10m]) > 0
        for: 15m
        labels:
          severity: info
        annotations:
          summary: "The collector does not take the traces of {{ $labels.instance }}."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatetraceslost
      - alert: EvergateKubernetesApiDown
        expr: min by (namespace, job) (evergate_controller_api_up) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The Kubernetes API does not work for a controller: endpoints, policy and scaling stand still."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatekubernetesapidown
      - alert: EvergatePolicyInvalid
        expr: min by (namespace, job) (evergate_controller_policy_valid) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A ConfigMap or a custom resource of the policy is refused."
          runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatepolicyinvalid
