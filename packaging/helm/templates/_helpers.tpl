{{/* The labels that select the nodes of this release. */}}
{{- define "quipu.nodeLabels" -}}
app.kubernetes.io/name: quipu
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: node
{{- end }}

{{/* The name of the headless Service, below which each Pod has its own name. */}}
{{- define "quipu.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Writes the map .table as TOML, with one dotted key on each line. */}}
{{- define "quipu.toml" -}}
{{- range $name, $value := .table }}
{{- $key := print ($.prefix | default "") (quote $name) }}
{{- if and (kindIs "map" $value) $value }}
{{- include "quipu.toml" (dict "table" $value "prefix" (print $key ".")) }}
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all Pods share. They meet the Pod Security Standard `restricted`. */}}
{{- define "quipu.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.placement.nodeSelector }}
tolerations: {{ toJson .Values.placement.tolerations }}
securityContext:
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
  {{- /* OpenShift assigns a user and a group of its own. */}}
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "quipu.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The name by which nodes and commands recognize this cluster, should an address be stale. */}}
{{- define "quipu.clusterName" -}}
{{ .Values.settings.cluster_name | default (print .Release.Name "." .Release.Namespace) }}
{{- end }}

{{/* A container that runs `quipu` with .args as the administrator. It may have further .env and .mounts. */}}
{{- define "quipu.command" -}}
{{ include "quipu.container" .root }}
args: {{ toJson .args }}
resources: { requests: { cpu: 50m, memory: 64Mi } }
env:
  - { name: QUIPU_BOOTSTRAP, value: "{{ .root.Release.Name }}:7001" }
  - { name: QUIPU_CLUSTER_NAME, value: {{ include "quipu.clusterName" .root | quote }} }
  {{- if .root.Values.tls.enabled }}
  - { name: QUIPU_CERTS, value: /certs }
  {{- end }}
  {{- range .env }}
  - {{ toJson . }}
  {{- end }}
volumeMounts:
  - { name: certs, mountPath: /certs, readOnly: true }
  {{- range .mounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* The volume with the certificates of .holder, which is "nodes" or "admin". It is empty without TLS. */}}
{{- define "quipu.certs" -}}
name: certs
{{- if .root.Values.tls.enabled }}
secret: { secretName: {{ .root.Release.Name }}-{{ .holder }}, defaultMode: 0440 }
{{- else }}
emptyDir: {}
{{- end }}
{{- end }}

{{/* The configuration of all nodes. It does not depend on their number, so that scaling restarts none. */}}
{{- define "quipu.config" -}}
{{- $domain := include "quipu.domain" . }}
{{- $kafka := dict "listen" (list "INSIDE://0.0.0.0:9092") }}
{{- with .Values.kafka.outside.advertise }}
{{- $kafka = dict "listen" (append $kafka.listen "OUTSIDE://0.0.0.0:9094") "advertise" (print "OUTSIDE://" .) }}
{{- end }}
{{- $config := dict "advertise" (print "{hostname}." $domain ":7001") "join" (print $domain ":7001") "kafka" $kafka }}
{{- $_ := set $config "cluster_name" (include "quipu.clusterName" .) }}
{{- $_ := set $config "raft" (dict "rejoin_after_removal" true) }}
{{- $_ := set $config "security" (ternary (dict "certs_dir" "/certs") (dict "insecure" true) .Values.tls.enabled) }}
{{- $service := print .Release.Name "." .Release.Namespace ".svc" }}
{{- $_ := set $config "server" (dict "console_hosts" (compact (list .Release.Name $service .Values.console.ingress.host))) }}
{{- if .Values.monitoring.enabled }}
{{- $_ := set $config "metrics" "0.0.0.0:7201" }}
{{- end }}
{{- include "quipu.toml" (dict "table" (mergeOverwrite $config (deepCopy .Values.settings))) }}
{{- end }}
