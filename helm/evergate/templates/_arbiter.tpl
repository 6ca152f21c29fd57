{{/*
The StatefulSet of the third voter of two replicas. Its pod is on the pods' network in every mode,
and has no capability, no cluster key and no policy.
*/}}
{{- define "evergate.arbiter" -}}
{{- $full := include "evergate.fullname" . -}}
{{- $labels := include "evergate.arbiterLabels" . | fromYaml -}}
{{- $placed := set (pick . "Values" "Release" "Chart") "placement" .Values.arbiter -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "evergate.metadata" (list . "-arbiter") | nindent 2 }}
spec:
  replicas: {{ if .Values.recoverFrom }}0{{ else }}1{{ end }}
  serviceName: {{ $full }}-members
  podManagementPolicy: Parallel
  selector: {{ dict "matchLabels" $labels | toJson }}
  {{- include "evergate.claims" . | nindent 2 }}
  template:
    metadata:
      labels:
        {{- merge dict $labels (include "evergate.voterLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ toJson .Values.config.cluster | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "evergate.pod" $placed | nindent 6 }}
      serviceAccountName: {{ $full }}-arbiter
      automountServiceAccountToken: false
      {{- with include "evergate.priorityClass" . }}
      priorityClassName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: 120
      securityContext:
        {{- include "evergate.podSecurity" . | nindent 8 }}
      {{- include "evergate.spread" $placed | nindent 6 }}
      containers:
        {{- include "evergate.arbiterContainer" . | nindent 8 }}
      volumes:
        {{- include "evergate.arbiterVolumes" . | nindent 8 }}
{{- end }}

{{- define "evergate.arbiterContainer" -}}
- name: arbiter
  image: {{ include "evergate.image" . | quote }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command: [evergate-kubernetes, arbiter, start, --, run, --config=/run/evergate/evergate.toml, --log-format={{ .Values.log.format }}]
  env:
    {{- include "evergate.podEnv" . | nindent 4 }}
  ports:
    - {name: cluster, protocol: TCP, containerPort: {{ .Values.ports.cluster }}}
  # An arbiter has no health checks. It listens once it has a token or its state.
  readinessProbe:
    tcpSocket: {port: cluster}
    periodSeconds: 2
    timeoutSeconds: 2
  # Restarts an arbiter that was removed, and is invited again.
  livenessProbe:
    exec:
      command: [evergate-kubernetes, arbiter, probe]
    periodSeconds: 10
    timeoutSeconds: 10
    failureThreshold: 2
  # Keeps the vote while a member is away, or until the cluster has removed the arbiter.
  lifecycle:
    preStop:
      exec:
        command: [evergate-kubernetes, arbiter, stop]
  {{- include "evergate.unprivileged" . | nindent 2 }}
  resources: {{ toJson .Values.arbiter.resources }}
  terminationMessagePolicy: FallbackToLogsOnError
  volumeMounts:
    - {name: state, mountPath: /var/lib/evergate}
    - {name: run, mountPath: /run/evergate}
    - {name: config, mountPath: /etc/evergate/config, readOnly: true}
    - {name: members, mountPath: /etc/evergate/members, readOnly: true}
    - {name: members, mountPath: /etc/evergate/member.key, subPath: member.key, readOnly: true}
    - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}

{{- define "evergate.arbiterVolumes" -}}
{{- $full := include "evergate.fullname" . -}}
{{- $own := print $full "-arbiter-0" -}}
# Also holds the copy of evergated that has no file capabilities.
- name: run
  emptyDir: {medium: Memory, sizeLimit: 256Mi}
- name: config
  configMap: {name: {{ $full }}, items: [{key: member.toml, path: member.toml}]}
- name: members
  projected:
    defaultMode: 288 # 0440
    sources:
      {{- if eq .Values.certificates.provider "job" }}
      - secret:
          name: {{ $full }}-members
          items:
            - {key: ca.crt, path: ca.crt}
            - {key: ca.crl, path: ca.crl}
            - {key: {{ $own }}.crt, path: {{ $own }}.crt}
            - {key: {{ $own }}.key, path: member.key}
      {{- else }}
      - secret:
          name: {{ $full }}-member-arbiter
          items:
            - {key: ca.crt, path: ca.crt}
            - {key: tls.crt, path: {{ $own }}.crt}
            - {key: tls.key, path: member.key}
      - secret: {name: {{ $full }}-members-crl, optional: true, items: [{key: ca.crl, path: ca.crl}]}
      {{- end }}
{{ include "evergate.tokenVolume" . }}
{{- end }}
