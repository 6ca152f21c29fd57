{{/* The name of the StatefulSet, and the beginning of all other names. */}}
{{- define "evergate.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $joined := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) -}}
{{- .Values.fullnameOverride | default $joined -}}
{{- end }}

{{- define "evergate.instanceLabels" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the members, and not the pods of the job and the test. */}}
{{- define "evergate.memberLabels" -}}
{{ include "evergate.instanceLabels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* Selects the members and the arbiter. */}}
{{- define "evergate.voterLabels" -}}
{{ include "evergate.instanceLabels" . }}
evergate.io/voter: "true"
{{- end }}

{{- define "evergate.arbiterLabels" -}}
{{ include "evergate.instanceLabels" . }}
app.kubernetes.io/component: arbiter
{{- end }}

{{/* Not empty if the release has an arbiter. The controller goes by the same number. */}}
{{- define "evergate.hasArbiter" -}}
{{- if eq (int .Values.replicas) 2 }}true{{ end -}}
{{- end }}

{{/* The DNS name of the admin API's Service, which every member's certificate has. */}}
{{- define "evergate.apiName" -}}
{{ include "evergate.fullname" . }}-admin.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "evergate.labels" -}}
{{ include "evergate.instanceLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Name, namespace and labels, in this order. Takes the root and the end of the name. */}}
{{- define "evergate.metadata" -}}
{{- $root := first . -}}
name: {{ include "evergate.fullname" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "evergate.labels" $root | nindent 2 }}
{{- end }}

{{- define "evergate.image" -}}
{{- with .Values.image -}}
{{- if .digest }}{{ .repository }}@{{ .digest }}{{ else }}{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ end -}}
{{- end -}}
{{- end }}

{{/* The name of an object that belongs to no namespace includes ours. */}}
{{- define "evergate.globalName" -}}
{{ include "evergate.fullname" . }}.{{ .Release.Namespace }}
{{- end }}

{{- define "evergate.priorityClass" -}}
{{- if .Values.priorityClass.name -}}
{{ .Values.priorityClass.name }}
{{- else if .Values.priorityClass.create -}}
{{ include "evergate.globalName" . }}
{{- end -}}
{{- end }}

{{/*
The UDP ports of a pod to which a gateway's Service delivers, as JSON. Takes the gateway's name and
values. They depend on the name alone, so that adding a gateway does not move the others' ports.
*/}}
{{- define "evergate.forwardedPorts" -}}
{{- $gateway := last . -}}
{{- $offset := hasKey $gateway "portOffset" | ternary $gateway.portOffset (mod (adler32sum (first .)) 1000) -}}
{{- dict "ike" (add 10500 $offset) "nat" (add 14500 $offset) | toJson -}}
{{- end }}

{{/* Not empty if the controller gives each gateway a sibling for each further member. */}}
{{- define "evergate.sharesGateways" -}}
{{- if and (eq .Values.mode "service") .Values.service.shared }}true{{ end -}}
{{- end }}

{{/*
The names of a gateway and of the siblings that it can get, as JSON. Takes the root and its name.
They do not depend on `replicas`: siblings outlast the members that they were made for.
*/}}
{{- define "evergate.siblings" -}}
{{- $names := list (last .) -}}
{{- if include "evergate.sharesGateways" (first .) -}}
{{- range $number := untilStep 1 7 1 -}}
{{- $names = append $names (printf "%s.%d" (first $names) $number) -}}
{{- end -}}
{{- end -}}
{{- toJson $names -}}
{{- end }}

{{/* An address without its prefix length. */}}
{{- define "evergate.address" -}}
{{- splitList "/" . | first -}}
{{- end }}

{{- define "evergate.podSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* For containers that run evergate-kubernetes, and for the arbiter. */}}
{{- define "evergate.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
For containers that run evergate. Kubernetes passes capabilities to a user other than root only
through the program's file capabilities, and the kernel does not start a program without all of
those.
*/}}
{{- define "evergate.capable" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL], add: [NET_ADMIN, NET_RAW, NET_BIND_SERVICE{{ if .Values.realtimeCapabilities }}, SYS_NICE{{ end }}{{ if .Values.fastPathCapabilities }}, BPF{{ end }}{{ if or .Values.realtimeCapabilities .Values.fastPathCapabilities }}, IPC_LOCK{{ end }}]}
{{- end }}

{{/* The resources of a container that opens /dev/net/tun. Takes the root and its other resources. */}}
{{- define "evergate.resourcesWithTun" -}}
{{- $resources := deepCopy (last . | default dict) -}}
{{- with (first .).Values.tunResource }}{{ $_ := merge $resources (dict "limits" (dict . 1)) }}{{ end -}}
resources: {{ toJson $resources }}
{{- end }}

{{/* What all pods have in common. Takes the root, with `placement` for other nodes than members'. */}}
{{- define "evergate.pod" -}}
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" }}
{{- with get ($.placement | default $.Values) $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Keeps the voters apart. Takes the root as evergate.pod does. */}}
{{- define "evergate.spread" -}}
{{- $voters := dict "matchLabels" (include "evergate.voterLabels" . | fromYaml) | toJson -}}
affinity:
  {{- with (.placement | default .Values).nodeAffinity }}
  nodeAffinity: {{ toJson . }}
  {{- end }}
  podAntiAffinity:
    {{- if eq .Values.spread.nodes "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {{ $voters }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector: {{ $voters }}
    {{- end }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector: {{ $voters }}
{{- end }}

{{- define "evergate.claims" -}}
volumeClaimTemplates:
  - metadata:
      name: state
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.persistence.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ .Values.persistence.size | quote }}}
{{- end }}

{{- define "evergate.releaseEnv" -}}
- name: EVERGATE_CLUSTER
  value: {{ include "evergate.fullname" . }}
- name: EVERGATE_CLUSTER_DOMAIN
  value: {{ .Values.clusterDomain | quote }}
- name: EVERGATE_LOG
  value: {{ .Values.log.level | quote }}
- name: POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
{{- end }}

{{/* Takes the root, with `standsInFor` if the pod is to act as a member of another name. */}}
{{- define "evergate.podEnv" -}}
{{ include "evergate.releaseEnv" . }}
- name: EVERGATE_CLUSTER_PORT
  value: {{ int .Values.ports.cluster | quote }}
- name: POD_NAME
  {{- with .standsInFor }}
  value: {{ quote . }}
  {{- else }}
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- end }}
- name: POD_UID
  valueFrom: {fieldRef: {fieldPath: metadata.uid}}
- name: POD_IPS
  valueFrom: {fieldRef: {fieldPath: status.podIPs}}
- name: NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
- name: NODE_IP
  valueFrom: {fieldRef: {fieldPath: status.hostIP}}
- name: EVERGATE_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
