# Unit tests of the alerts, for `promtool test rules`. Each alert is silent at first, beside series
# that must not fire it, and fires once for the trouble that begins after half an hour.
rule_files:
  - ../../../helm/evergate/files/alerts.yaml
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="vpn", instance="a"}'
        values: 1x30 0x30
      - series: 'evergate_build_info{job="vpn", instance="a"}'
        values: 1x30 stale
      - series: 'up{job="other", instance="b"}'
        values: 0x60
    alert_rule_test:
      - {alertname: EvergateMemberDown, eval_time: 29m}
      - alertname: EvergateMemberDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, instance: a}
            exp_annotations:
              summary: "Member a cannot be scraped."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatememberdown
  - interval: 1m
    input_series:
      - series: 'evergate_raft_member_reachable{job="vpn", instance="a", member="m2"}'
        values: 1x30 0x30
    alert_rule_test:
      - {alertname: EvergateMemberUnreachable, eval_time: 29m}
      - alertname: EvergateMemberUnreachable
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, member: m2}
            exp_annotations:
              summary: "The leader does not hear from member m2."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatememberunreachable
  - interval: 1m
    input_series:
      - series: 'evergate_healthy{job="vpn", instance="a"}'
        values: 1x30 0x30
    alert_rule_test:
      - {alertname: EvergateMemberFailed, eval_time: 29m}
      - alertname: EvergateMemberFailed
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: vpn, instance: a}
            exp_annotations:
              summary: "Member a has stopped serving."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatememberfailed
  - interval: 1m
    input_series:
      - series: 'evergate_has_majority{job="vpn", instance="a"}'
        values: 1x30 0x30
      - series: 'evergate_has_majority{job="vpn", instance="b"}'
        values: 0x60
    alert_rule_test:
      - {alertname: EvergateNoMajority, eval_time: 29m}
      - alertname: EvergateNoMajority
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: vpn}
            exp_annotations:
              summary: "No member is in touch with a majority, so no tunnel is set up, rekeyed or taken over."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatenomajority
  - interval: 1m
    input_series:
      - series: 'evergate_gateway_served{job="vpn", instance="a", gateway="g1"}'
        values: 1x30 0x30
      - series: 'evergate_gateway_served{job="vpn", instance="b", gateway="g1"}'
        values: 0x60
    alert_rule_test:
      - {alertname: EvergateGatewayNotServed, eval_time: 29m}
      - alertname: EvergateGatewayNotServed
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: vpn, gateway: g1}
            exp_annotations:
              summary: "No member serves gateway g1."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergategatewaynotserved
  - interval: 1m
    input_series:
      - series: 'evergate_alerts{job="vpn", instance="a", name="tunnel-outage"}'
        values: 0x30 1x30
    alert_rule_test:
      - {alertname: EvergateAlertRaised, eval_time: 29m}
      - alertname: EvergateAlertRaised
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: vpn, name: tunnel-outage}
            exp_annotations:
              summary: "A member raises the alert tunnel-outage."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatealertraised
  - interval: 1m
    input_series:
      - series: 'evergate_child_up{job="vpn", instance="a", connection="site", child="net", start_action="start"}'
        values: 1x30 0x30
      - series: 'evergate_child_up{job="vpn", instance="a", connection="road", child="net", start_action="none"}'
        values: 0x60
    alert_rule_test:
      - {alertname: EvergateTunnelDown, eval_time: 29m}
      - alertname: EvergateTunnelDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: vpn, connection: site, child: net}
            exp_annotations:
              summary: "Child net of connection site is down."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatetunneldown
  - interval: 1m
    input_series:
      - series: 'evergate_ike_failures_total{job="vpn", instance="a", reason="certificate"}'
        values: 0+1x30 40+10x30
      - series: 'evergate_ike_failures_total{job="vpn", instance="a", reason="no_connection"}'
        values: 0+100x60
      - series: 'evergate_handshakes_total{job="vpn", instance="a"}'
        values: 0+2x60
    alert_rule_test:
      - {alertname: EvergateHandshakesFailing, eval_time: 29m}
      - alertname: EvergateHandshakesFailing
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, reason: certificate}
            exp_annotations:
              summary: "More exchanges fail with certificate than handshakes succeed."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatehandshakesfailing
  - interval: 1m
    input_series:
      - series: 'evergate_pool_free_addresses{job="vpn", instance="a", pool="staff"}'
        values: 11x30 9x30
      - series: 'evergate_pool_addresses{job="vpn", instance="a", pool="staff"}'
        values: 100x60
    alert_rule_test:
      - {alertname: EvergatePoolNearlyExhausted, eval_time: 29m}
      - alertname: EvergatePoolNearlyExhausted
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, pool: staff}
            exp_annotations:
              summary: "Pool staff has less than a tenth of its addresses left."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatepoolnearlyexhausted
  - interval: 1m
    input_series:
      - series: 'evergate_certificate_overdue_timestamp_seconds{job="vpn", instance="a", kind="local", name="site"}'
        values: 1800x60
    alert_rule_test:
      - {alertname: EvergateCertificateExpiring, eval_time: 29m}
      - alertname: EvergateCertificateExpiring
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, kind: local, name: site}
            exp_annotations:
              summary: "The local certificate of site expires soon, and has not been replaced."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatecertificateexpiring
  - interval: 1m
    input_series:
      - series: 'evergate_radius_server_silent{job="vpn", instance="a", server="aaa:1812"}'
        values: 0x30 1x30
      - series: 'evergate_radius_server_silent{job="vpn", instance="b", server="aaa:1812"}'
        values: 0x60
    alert_rule_test:
      - {alertname: EvergateRadiusSilent, eval_time: 29m}
      - alertname: EvergateRadiusSilent
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, server: "aaa:1812"}
            exp_annotations:
              summary: "RADIUS server aaa:1812 does not answer."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateradiussilent
  - interval: 1m
    input_series:
      - series: 'evergate_takeover_phase_duration_seconds_count{job="vpn", instance="a", phase="lease_expiry"}'
        values: 0x55 1x5
      - series: 'evergate_takeover_phase_duration_seconds_count{job="vpn", instance="a", phase="install"}'
        values: 0+1x60
    alert_rule_test:
      - {alertname: EvergateTakeover, eval_time: 29m}
      - alertname: EvergateTakeover
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: info, job: vpn}
            exp_annotations:
              summary: "A gateway was taken from a member that had fallen silent."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatetakeover
  - interval: 1m
    input_series:
      - series: 'evergate_lease_headroom_seconds{job="vpn", instance="a", gateway="g1"}'
        values: 0.3x30 0.1x30
      - series: 'evergate_lease_duration_seconds{job="vpn", instance="a"}'
        values: 0.35x60
    alert_rule_test:
      - {alertname: EvergateLeaseHeadroomLow, eval_time: 29m}
      - alertname: EvergateLeaseHeadroomLow
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, instance: a, gateway: g1}
            exp_annotations:
              summary: "The lease of a for gateway g1 is renewed late."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateleaseheadroomlow
  - interval: 1m
    input_series:
      - series: 'evergate_commit_duration_seconds_bucket{job="vpn", instance="a", le="0.131072"}'
        values: 0+100x30 3050+50x30
      - series: 'evergate_commit_duration_seconds_bucket{job="vpn", instance="a", le="0.524288"}'
        values: 0+100x61
      - series: 'evergate_commit_duration_seconds_bucket{job="vpn", instance="a", le="+Inf"}'
        values: 0+100x61
    alert_rule_test:
      - {alertname: EvergateCommitsSlow, eval_time: 29m}
      - alertname: EvergateCommitsSlow
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, instance: a}
            exp_annotations:
              summary: "One commit in a hundred of a takes more than 250 ms."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatecommitsslow
  - interval: 1m
    input_series:
      - series: 'evergate_raft_replication_lag_entries{job="vpn", instance="a", member="m2"}'
        values: 3x30 5000x30
      - series: 'evergate_raft_member_reachable{job="vpn", instance="a", member="m2"}'
        values: 1x60
      - series: 'evergate_raft_replication_lag_entries{job="vpn", instance="a", member="m3"}'
        values: 5000x60
      - series: 'evergate_raft_member_reachable{job="vpn", instance="a", member="m3"}'
        values: 0x60
    alert_rule_test:
      - {alertname: EvergateReplicationLag, eval_time: 29m}
      - alertname: EvergateReplicationLag
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, member: m2}
            exp_annotations:
              summary: "Member m2 is more than 1000 log entries behind."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatereplicationlag
  - interval: 1m
    input_series:
      - series: 'evergate_packet_drops_total{job="vpn", instance="a", reason="overrun"}'
        values: 0+1x30 100+100x30
      - series: 'evergate_packet_drops_total{job="vpn", instance="a", reason="replay"}'
        values: 0+500x60
      - series: 'evergate_esp_packets_total{job="vpn", instance="a"}'
        values: 0+10000x60
    alert_rule_test:
      - {alertname: EvergatePacketsDropped, eval_time: 29m}
      - alertname: EvergatePacketsDropped
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, instance: a, reason: overrun}
            exp_annotations:
              summary: "a drops more than one packet in a thousand as overrun."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatepacketsdropped
  - interval: 1m
    input_series:
      - series: 'evergate_streamed_problems{job="vpn", instance="a", kind="flows"}'
        values: 0x30 1x30
      - series: 'evergate_streamed_problems{job="vpn", instance="b", kind="flows"}'
        values: 0x30 2x30
    alert_rule_test:
      - {alertname: EvergateStateNotReplicated, eval_time: 29m}
      - alertname: EvergateStateNotReplicated
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn, kind: flows}
            exp_annotations:
              summary: "Not all flows are replicated: a takeover would lose the rest."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatestatenotreplicated
  - interval: 1m
    input_series:
      - series: 'evergate_route_hook_up{job="vpn", instance="a", gateway="g"}'
        values: 1x30 0x30
      - series: 'evergate_controller_route_hook_up{job="vpn", instance="b"}'
        values: 1x30 0x30
    alert_rule_test:
      - {alertname: EvergateRouteHookFailing, eval_time: 29m}
      - alertname: EvergateRouteHookFailing
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, job: vpn, instance: a, gateway: g}
            exp_annotations:
              summary: "The route hook of a fails: a gateway's traffic may go to another host."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateroutehookfailing
          - exp_labels: {severity: critical, job: vpn, instance: b}
            exp_annotations:
              summary: "The route hook of b fails: a gateway's traffic may go to another host."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergateroutehookfailing
  - interval: 1m
    input_series:
      - series: 'evergate_trace_spans_total{job="vpn", instance="a", result="failed"}'
        values: 0x30 5+5x30
    alert_rule_test:
      - {alertname: EvergateTracesLost, eval_time: 29m}
      - alertname: EvergateTracesLost
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: info, job: vpn, instance: a, result: failed}
            exp_annotations:
              summary: "The collector does not take the traces of a."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatetraceslost
  - interval: 1m
    input_series:
      - series: 'evergate_controller_api_up{job="vpn", instance="a"}'
        values: 1x30 0x30
      - series: 'evergate_controller_api_up{job="vpn", instance="b"}'
        values: 1x30 0x30
    alert_rule_test:
      - {alertname: EvergateKubernetesApiDown, eval_time: 29m}
      - alertname: EvergateKubernetesApiDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn}
            exp_annotations:
              summary: "The Kubernetes API does not work for a controller: endpoints, policy and scaling stand still."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatekubernetesapidown
  - interval: 1m
    input_series:
      - series: 'evergate_controller_policy_valid{job="vpn", instance="a"}'
        values: 1x30 0x30
      - series: 'evergate_controller_policy_valid{job="vpn", instance="b"}'
        values: 1x60
    alert_rule_test:
      - {alertname: EvergatePolicyInvalid, eval_time: 29m}
      - alertname: EvergatePolicyInvalid
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: warning, job: vpn}
            exp_annotations:
              summary: "A ConfigMap or a custom resource of the policy is refused."
              runbook_url: http://localhost:3000/troubleshoot/runbooks.html#evergatepolicyinvalid
