{{- /* Two reserved DNS names identify the holders: node.quipu.internal all nodes, and admin.quipu.internal the administrator. */}}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecrets) }}
{{- $name := .Release.Name }}
{{- $service := print $name "." .Release.Namespace }}
{{- $ofNodes := list "node.quipu.internal" (print "*." (include "quipu.domain" .)) $name $service (print $service ".svc") }}
{{- $holders := dict "nodes" (concat $ofNodes .Values.tls.names) "admin" (list "admin.quipu.internal") }}

{{- if .Values.tls.issuerRef }}
{{- range $holder, $names := $holders }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $holder }}
spec:
  secretName: {{ $name }}-{{ $holder }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  privateKey: { rotationPolicy: Always }
  dnsNames: {{ toJson $names }}
  usages: [digital signature, key encipherment, server auth, client auth]
{{- end }}

{{- else }}
{{- /* The CA is made once, for ten years. Each upgrade renews the certificates, for five. */}}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- $ca := dict }}
{{- if $stored }}
{{- $ca = buildCustomCert (index $stored "tls.crt") (index $stored "tls.key") }}
{{- else }}
{{- $ca = genCA (print "Quipu " $service) 3650 }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  annotations:
    # Clients trust this CA, also after a new installation on the same volumes.
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- range $holder, $names := $holders }}
{{- $issued := genSignedCert $holder nil $names 1825 $ca }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $holder }}
type: kubernetes.io/tls
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $issued.Cert }}
  tls.key: {{ b64enc $issued.Key }}
{{- end }}
{{- end }}
{{- end }}
