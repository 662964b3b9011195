{{- $name := .Release.Name }}
{{- $founds := and .Release.IsInstall .Values.found }}
{{- $scale := list "node" "scale" (toString .Values.replicas) "--timeout=10m" }}
{{- $certs := include "quipu.certs" (dict "root" . "holder" "admin") | fromYaml | toJson }}
# A rollback to the first revision runs that revision's Job again, which must not create a second cluster then. So the
# Job takes the decisive argument of `quipu init` from here. The installation grants it by a hook, which no rollback
# restores. Each upgrade adopts the object and withdraws the argument, even with --no-hooks.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-founding
  labels: { app.kubernetes.io/managed-by: {{ .Release.Service }} }
  annotations:
    meta.helm.sh/release-name: {{ $name }}
    meta.helm.sh/release-namespace: {{ .Release.Namespace }}
    helm.sh/resource-policy: keep
    {{- if $founds }}
    helm.sh/hook: pre-install
    {{- end }}
data:
  argument: {{ ternary (print "--nodes=" .Values.replicas) "--help" $founds | quote }}
---
# Creates the cluster, lets removed nodes return if it has grown, and applies the definitions.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-set-up-{{ print .Release.Revision (toJson .Values) | sha256sum | trunc 8 }}
  labels: { app.kubernetes.io/instance: {{ $name }}, app.kubernetes.io/component: set-up }
spec:
  template:
    spec:
      {{- include "quipu.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        {{- if $founds }}
        - name: init
          {{- $args := list "init" "--allow-existing" (print "--bootstrap=" $name "-1." (include "quipu.domain" .) ":7001") "$(FOUNDERS)" }}
          {{- $source := dict "configMapKeyRef" (dict "name" (print $name "-founding") "key" "argument") }}
          {{- include "quipu.command" (dict "root" . "args" $args "env" (list (dict "name" "FOUNDERS" "valueFrom" $source))) | nindent 10 }}
        {{- end }}
        - name: scale
          {{- include "quipu.command" (dict "root" . "args" $scale) | nindent 10 }}
        {{- if .Values.definitions }}
        - name: apply
          {{- $mounts := list (dict "name" "config" "mountPath" "/config") }}
          {{- include "quipu.command" (dict "root" . "args" (list "apply" "/config/definitions.toml" "--timeout=10m") "mounts" $mounts) | nindent 10 }}
        {{- end }}
        {{- range $number, $user := keys .Values.passwords | sortAlpha }}
        - name: password-{{ $number }}
          {{- $mounts := list (dict "name" (print "password-" $number) "mountPath" "/password") }}
          {{- $args := list "user" "rotate" $user "--password-file=/password/password" "--timeout=10m" }}
          {{- include "quipu.command" (dict "root" $ "args" $args "mounts" $mounts) | nindent 10 }}
        {{- end }}
      containers:
        - name: status
          {{- include "quipu.command" (dict "root" . "args" (list "status" "--timeout=10m")) | nindent 10 }}
      volumes:
        - {{ $certs }}
        - { name: config, configMap: { name: {{ $name }} } }
        {{- range $number, $user := keys .Values.passwords | sortAlpha }}
        - { name: password-{{ $number }}, secret: { secretName: {{ index $.Values.passwords $user }}, defaultMode: 0440 } }
        {{- end }}
---
# Drains and removes the surplus nodes before their Pods go. An upgrade that is known to keep all Pods leaves it out, so
# that it can also repair a cluster that does not answer.
{{- $present := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
{{- $keepsAll := and $present (le (int $present.replicas) (int .Values.replicas)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  annotations:
    helm.sh/hook: {{ if or $keepsAll $founds }}pre-rollback{{ else }}pre-upgrade,pre-rollback{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # A refusal, such as for a log with more replicas than nodes, ends the upgrade before any node is removed.
  backoffLimit: 0
  template:
    spec:
      {{- include "quipu.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale
          {{- include "quipu.command" (dict "root" . "args" $scale) | nindent 10 }}
      volumes: [{{ $certs }}]
