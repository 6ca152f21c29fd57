{{- if eq .Values.certificates.provider "cert-manager" }}
{{- $full := include "evergate.fullname" . }}
{{- if not .Values.certificates.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "evergate.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "evergate.metadata" (list . "-ca") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $full }} members
  secretName: {{ $full }}-ca
  duration: 175200h
  # With a new key, members with renewed certificates would not trust the others.
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $full }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "evergate.metadata" (list . "-ca") | nindent 2 }}
spec:
  ca: {secretName: {{ $full }}-ca}
{{- end }}
{{- /* One for each member that there can be, so that scaling does not change the pods. */}}
{{- $ends := list "0" "1" "2" "3" "4" "5" "6" }}
{{- range include "evergate.hasArbiter" . | empty | ternary $ends (append $ends "arbiter") }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "evergate.metadata" (list $ (print "-member-" .)) | nindent 2 }}
spec:
  {{- if eq . "arbiter" }}
  dnsNames: [{{ $full }}-arbiter-0]
  uris: ["urn:evergate:arbiter"]
  {{- else }}
  dnsNames: [{{ $full }}-{{ . }}, {{ include "evergate.apiName" $ }}]
  {{- end }}
  secretName: {{ $full }}-member-{{ . }}
  # Renewed after two thirds of a year, long before members warn of the end.
  duration: 8760h
  usages: [digital signature, server auth, client auth]
  # A running pod sees a new certificate, but not a new key, which is mounted as a single file.
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never}
  issuerRef: {{ $.Values.certificates.issuerRef | default (dict "kind" "Issuer" "name" (print $full "-ca")) | toJson }}
{{- end }}
{{- end }}
