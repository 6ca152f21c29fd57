{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "evergate.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "evergate.voterLabels" . | nindent 6 }}
{{- end }}
{{- if and .Values.priorityClass.create (not .Values.priorityClass.name) }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ include "evergate.priorityClass" . }}
  labels:
    {{- include "evergate.labels" . | nindent 4 }}
value: {{ int .Values.priorityClass.value }}
description: Members of a VPN gateway, on which other workloads' connections depend.
{{- end }}
