{{- $full := include "evergate.fullname" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "evergate.metadata" (list . "") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "evergate.metadata" (list . "") | nindent 2 }}
rules:
  # Membership follows the number of replicas, and a node is opened after an uninstallation.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $full }}]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $full }}-membership]
    verbs: [update]
  # The policy, the Secrets that it names, and what came of applying it.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  {{- if .Values.customResources }}
  - apiGroups: [evergate.io]
    resources: [vpnconnections, vpnauthorities, vpnpools, vpnusers]
    verbs: [list, watch]
  - apiGroups: [evergate.io]
    resources: [vpnconnections/status, vpnauthorities/status, vpnpools/status, vpnusers/status]
    verbs: [patch]
  {{- end }}
  {{- if eq .Values.mode "service" }}
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames:
      {{- range $name, $_ := .Values.gateways }}
      {{- range include "evergate.siblings" (list $ $name) | fromJsonArray }}
      - {{ $full }}-{{ . }}
      {{- end }}
      {{- end }}
    verbs: [get, update]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "evergate.metadata" (list . "") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $full }}}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}, namespace: {{ .Release.Namespace | quote }}}
---
# Exists with any number of replicas: the arbiter's pod still needs it after Helm has deleted its
# StatefulSet.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "evergate.metadata" (list . "-arbiter") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "evergate.metadata" (list . "-arbiter") | nindent 2 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $full }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $full }}-membership]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "evergate.metadata" (list . "-arbiter") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $full }}-arbiter}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-arbiter, namespace: {{ .Release.Namespace | quote }}}
{{- if .Values.spread.readZones }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "evergate.globalName" . }}
  labels:
    {{- include "evergate.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "evergate.globalName" . }}
  labels:
    {{- include "evergate.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "evergate.globalName" . }}}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
