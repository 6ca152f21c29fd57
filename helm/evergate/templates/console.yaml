{{- if include "evergate.hasConsoleService" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "evergate.metadata" (list . "-console") | nindent 2 }}
    app.kubernetes.io/component: console
  {{- with .Values.console.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.console.service }}
  type: {{ .type }}
  {{- if and (eq .type "LoadBalancer") .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson .loadBalancerSourceRanges }}
  {{- end }}
  {{- end }}
  # A session is valid on every member, but a self-signed certificate is that of one pod.
  sessionAffinity: ClientIP
  # Without a majority no member is ready, and the console is needed most.
  publishNotReadyAddresses: true
  selector:
    {{- include "evergate.memberLabels" . | nindent 4 }}
  ports:
    - {name: https, protocol: TCP, port: {{ .Values.ports.console }}, targetPort: {{ .Values.ports.console }}}
{{- end }}
{{- if and (include "evergate.hasConsole" .) (.Values.console.tls).issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "evergate.metadata" (list . "-console") | nindent 2 }}
spec:
  {{- with .Values.console.tls }}
  dnsNames: {{ toJson .dnsNames }}
  secretName: {{ quote .secretName }}
  issuerRef: {{ toJson .issuerRef }}
  {{- end }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
{{- end }}
