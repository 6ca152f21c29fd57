{{/* Not empty if members have a console. Values that are reused from 0.1.0 have no such key. */}}
{{- define "evergate.hasConsole" -}}
{{- if (.Values.console).enabled }}true{{ end -}}
{{- end }}

{{- define "evergate.hasConsoleService" -}}
{{- if and (include "evergate.hasConsole" .) (.Values.console.service).enabled }}true{{ end -}}
{{- end }}

{{/*
Nothing here may keep the member from starting or its pod from being ready. So there is no probe,
the command outlives the console, and the Secret is optional. No port is declared either: with the
host's network, the scheduler would keep the pod from nodes where another pod has that port.
*/}}
{{- define "evergate.consoleContainer" -}}
{{- $address := "127.0.0.1" -}}
{{- if include "evergate.hasConsoleService" . -}}
{{- /* On the host's network, 0.0.0.0 would include the gateways' public addresses. */ -}}
{{- $address = eq .Values.mode "service" | ternary "0.0.0.0" "$(POD_IP)" -}}
{{- end -}}
- name: console
  image: {{ include "evergate.image" . | quote }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command:
    - evergate-kubernetes
    - console
    - --address={{ $address }}
    - --port={{ .Values.ports.console }}
    - --program=/var/lib/evergate-console/evergate
    - --
    - --socket=/run/evergate-console/api.sock
    - --state=/var/lib/evergate-console
    {{- if (.Values.console.tls).secretName }}
    - --cert=/etc/evergate-console/tls.crt
    - --key=/etc/evergate-console/tls.key
    {{- end }}
  env:
    - name: EVERGATE_LOG
      value: {{ .Values.log.level | quote }}
    - name: POD_IP
      valueFrom: {fieldRef: {fieldPath: status.podIP}}
  {{- include "evergate.unprivileged" . | nindent 2 }}
    # It opens the member's socket by the pod's fsGroup.
    runAsUser: 65533
    runAsGroup: 65533
  resources: {{ toJson .Values.console.resources }}
  terminationMessagePolicy: FallbackToLogsOnError
  volumeMounts:
    - {name: console-socket, mountPath: /run/evergate-console, readOnly: true}
    - {name: console-state, mountPath: /var/lib/evergate-console}
    {{- if (.Values.console.tls).secretName }}
    - {name: console-tls, mountPath: /etc/evergate-console, readOnly: true}
    {{- end }}
{{- end }}

{{- define "evergate.consoleVolumes" -}}
- name: console-socket
  emptyDir: {medium: Memory, sizeLimit: 1Mi}
- name: console-state
  emptyDir: {medium: Memory, sizeLimit: 128Mi}
{{- with (.Values.console.tls).secretName }}
- name: console-tls
  secret: {secretName: {{ quote . }}, optional: true, defaultMode: 288} # 0440
{{- end }}
{{- end }}

{{- define "evergate.checkConsole" -}}
{{- if not .Values.ports.console -}}
{{- fail "The console has no port, because the values of an earlier release are reused. Upgrade with --reset-then-reuse-values." -}}
{{- end -}}
{{- with .Values.console.tls -}}
{{- if and .issuerRef (not (and .secretName .dnsNames)) -}}
{{- fail "cert-manager needs names for the console's certificate and for its Secret. Set console.tls.dnsNames and console.tls.secretName." -}}
{{- end -}}
{{- end -}}
{{- if and (include "evergate.hasConsoleService" .) (eq .Values.mode "service") (hasKey .Values.gateways "console") -}}
{{- fail "The Service of gateway console would have the name of the console's. Rename the gateway." -}}
{{- end -}}
{{- end }}
