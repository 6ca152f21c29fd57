{{/* A member's local configuration: what the mode needs, and over that the values of `config`. */}}
{{- define "evergate.memberToml" -}}
{{- $member := dict "hooks" "off" "health_listen" (printf "0.0.0.0:%d" (int .Values.ports.health)) -}}
{{- $dataplane := dict -}}
{{- $tables := dict "member" $member "dataplane" $dataplane -}}
{{- if .Values.metrics.enabled -}}
{{- $_ := set $tables "telemetry" (dict "metrics" (printf "0.0.0.0:%d" (int .Values.ports.metrics))) -}}
{{- end -}}
{{- if .Values.admin.enabled -}}
{{- $_ := set $tables "admin" (dict "listen" (printf "0.0.0.0:%d" (int .Values.ports.admin))) -}}
{{- end -}}
{{- if ne .Values.mode "hostNetwork" -}}
{{- $_ := merge $member (dict "outer_interface" "lo" "inner_interface" "lo") -}}
{{- end -}}
{{- if eq .Values.mode "service" -}}
{{- $_ := set $dataplane "masquerade" true -}}
{{- if eq .Values.service.externalTrafficPolicy "Cluster" -}}
{{- $_ := set $tables "limits" (dict "shared_addresses" (list "0.0.0.0/0" "::/0")) -}}
{{- end -}}
{{- end -}}
{{- $tables = mergeOverwrite $tables (deepCopy .Values.config) -}}
{{- if .Values.metrics.enabled -}}
{{- $ports := append ($tables.dataplane.management_ports | default list) (int .Values.ports.controllerMetrics) -}}
{{- $_ := set $tables.dataplane "management_ports" $ports -}}
{{- end -}}
{{- if include "evergate.hasConsoleService" . -}}
{{- $ports := append ($tables.dataplane.management_ports | default list) (int .Values.ports.console) -}}
{{- $_ := set $tables.dataplane "management_ports" $ports -}}
{{- end -}}
{{- /* toToml would write every number as a fraction. These values are the same in JSON. */ -}}
{{- range $table, $keys := $tables }}
{{- if $keys }}
[{{ $table }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{ end }}
{{- end }}
{{- end }}

{{/* Addresses as a TOML list. One without a prefix length stands alone in its network. */}}
{{- define "evergate.prefixes" -}}
{{- $all := list -}}
{{- range . -}}
{{- $all = append $all (contains "/" . | ternary . (printf "%s/%d" . (contains ":" . | ternary 128 32))) -}}
{{- end -}}
{{- toJson $all -}}
{{- end }}

{{- define "evergate.gatewaysToml" -}}
{{- range $name, $gateway := .Values.gateways }}
[gateways.{{ $name }}]
outer = {{ include "evergate.prefixes" $gateway.outer }}
{{- with $gateway.inner }}
inner = {{ include "evergate.prefixes" . }}
{{- end }}
{{- if eq $.Values.mode "service" }}
{{- $ports := include "evergate.forwardedPorts" (list $name $gateway) | fromJson }}
forwarded = { ike_port = {{ $ports.ike }}, nat_port = {{ $ports.nat }} }
{{- end }}
{{ end }}
{{- end }}
