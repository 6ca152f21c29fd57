{{- if .Values.admin.enabled }}
# Any member answers for the whole cluster.
apiVersion: v1
kind: Service
metadata:
  {{- include "evergate.metadata" (list . "-admin") | nindent 2 }}
    app.kubernetes.io/component: admin
  {{- with .Values.admin.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.admin.service }}
  type: {{ .type }}
  {{- if and (eq .type "LoadBalancer") .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson .loadBalancerSourceRanges }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "evergate.memberLabels" . | nindent 4 }}
  ports:
    - {name: admin, protocol: TCP, port: {{ .Values.ports.admin }}, targetPort: admin}
{{- end }}
