# The leader's controller keeps the list of members and their join tokens here.
apiVersion: v1
kind: Secret
metadata:
  {{- include "evergate.metadata" (list . "-membership") | nindent 2 }}
---
# Members must find each other before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "evergate.metadata" (list . "-members") | nindent 2 }}
    app.kubernetes.io/component: member
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "evergate.voterLabels" . | nindent 4 }}
  ports:
    - {name: cluster, protocol: TCP, port: {{ .Values.ports.cluster }}}
    {{- if .Values.metrics.enabled }}
    # By name, which leaves the arbiter out.
    - {name: metrics, protocol: TCP, port: {{ .Values.ports.metrics }}, targetPort: metrics}
    - {name: controller, protocol: TCP, port: {{ .Values.ports.controllerMetrics }}, targetPort: controller}
    {{- end }}
