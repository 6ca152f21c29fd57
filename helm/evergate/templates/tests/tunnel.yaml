{{- /*
`helm test`: a standalone Evergate in a pod sets up a tunnel to every gateway, and deletes it again.
The cluster has the connection for it only while the test runs. Its selectors are from the range
for benchmarks (RFC 2544), so it gives access to nothing.
*/ -}}
{{- define "evergate.testMetadata" -}}
annotations:
  helm.sh/hook: test
  helm.sh/hook-weight: {{ first . | quote }}
  helm.sh/hook-delete-policy: {{ last . }}
{{- end }}

{{/* Takes the root, the container's name, and the arguments of `evergate ctl`. */}}
{{- define "evergate.testStep" -}}
- name: {{ index . 1 }}
  image: {{ include "evergate.image" (first .) | quote }}
  imagePullPolicy: {{ (first .).Values.image.pullPolicy }}
  command: {{ concat (list "evergate" "ctl" "--timeout=20") (slice . 2) | toJson }}
  {{- include "evergate.capable" (first .) | nindent 2 }}
  resources: {{ toJson (first .).Values.controller.resources }}
  terminationMessagePolicy: FallbackToLogsOnError
  volumeMounts:
    - {name: run, mountPath: /run/evergate}
{{- end }}

{{- $full := include "evergate.fullname" . }}
{{- $names := keys .Values.gateways | sortAlpha }}
{{- $always := "before-hook-creation,hook-succeeded,hook-failed" -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "evergate.metadata" (list . "-test") | nindent 2 }}
  {{- include "evergate.testMetadata" (list 0 $always) | nindent 2 }}
stringData:
  psk: {{ print "k" (randAlphaNum 43) }}
  cluster.key: {{ randBytes 32 | quote }}
  evergate.toml: |
    [member]
    name = "helm-test"
    state_dir = "/run/evergate/state"
    key_file = "/etc/evergate/cluster.key"
    workers = 1

    [dataplane]
    workers = 1

    [secrets.test]
    secret_file = "psk"
    {{- range $index, $name := $names }}
    {{- $address := include "evergate.address" ((get $.Values.gateways $name).outer | default (list "") | first) }}

    [connections.{{ $name }}]
    {{- if eq $.Values.mode "service" }}
    remote_addrs = ["{{ $full }}-{{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}"]
    {{- else }}
    remote_addrs = ["{{ $address }}"]
    remote_port = {{ ($.Values.config.member).ike_port | default 500 }}
    {{- end }}
    encap = true
    local = { id = "{{ $name }}.helm-test.invalid" }
    remote = { id = "helm-test.invalid" }
    children.test = { local_ts = ["198.19.254.{{ $index }}/32"], remote_ts = ["198.19.255.1/32"] }
    {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "evergate.metadata" (list . "-test") | nindent 2 }}
    evergate.io/cluster: {{ $full }}
  {{- include "evergate.testMetadata" (list 1 $always) | nindent 2 }}
data:
  test.toml: |
    [connections.helm-test]
    dpd_delay = "10s"
    local = { id = "helm-test.invalid" }
    remote = { id = "*.helm-test.invalid" }
    children.test = { local_ts = ["198.19.255.1/32"], remote_ts = ["198.19.254.0/24"] }

    [secrets.helm-test]
    ids = ["helm-test.invalid", "*.helm-test.invalid"]
    secret_file = "secrets/{{ $full }}-test/psk"
---
apiVersion: v1
kind: Pod
metadata:
  {{- include "evergate.metadata" (list . "-test") | nindent 2 }}
    app.kubernetes.io/component: test
  {{- include "evergate.testMetadata" (list 2 "before-hook-creation,hook-succeeded") | nindent 2 }}
spec:
  {{- include "evergate.pod" . | nindent 2 }}
  # A step that comes before the cluster has the connection is repeated.
  restartPolicy: OnFailure
  activeDeadlineSeconds: 180
  automountServiceAccountToken: false
  securityContext:
    {{- include "evergate.podSecurity" . | nindent 4 }}
  initContainers:
    - name: peer
      restartPolicy: Always
      image: {{ include "evergate.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [evergate, run]
      startupProbe:
        exec:
          command: [evergate, ctl, status]
        periodSeconds: 1
        timeoutSeconds: 5
        failureThreshold: 60
      {{- include "evergate.capable" . | nindent 6 }}
      {{- include "evergate.resourcesWithTun" (list . .Values.controller.resources) | nindent 6 }}
      volumeMounts:
        - {name: run, mountPath: /run/evergate}
        - {name: config, mountPath: /etc/evergate, readOnly: true}
        {{- if not .Values.tunResource }}
        - {name: tun, mountPath: /dev/net/tun}
        {{- end }}
    {{- range $names }}
    {{- include "evergate.testStep" (list $ (print "initiate-" .) "initiate" . "test") | nindent 4 }}
    {{- end }}
  containers:
    {{- range $names }}
    {{- include "evergate.testStep" (list $ (print "terminate-" .) "terminate" "--connection" .) | nindent 4 }}
    {{- end }}
  volumes:
    - name: run
      emptyDir: {medium: Memory}
    - name: config
      secret: {secretName: {{ $full }}-test, defaultMode: 288} # 0440
    {{- if not .Values.tunResource }}
    - name: tun
      hostPath: {path: /dev/net/tun, type: CharDevice}
    {{- end }}
