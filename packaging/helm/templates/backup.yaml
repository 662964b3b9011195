{{- with .Values.backup }}
{{- if .schedule }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-backup
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          {{- include "quipu.pod" $ | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- $args := list "backup" "create" "--store" (required "backup.store is missing" .store) }}
              {{- $mounts := ternary (list (dict "name" "backups" "mountPath" "/backups")) list (ne .claim "") }}
              {{- include "quipu.command" (dict "root" $ "args" $args "env" .env "mounts" $mounts) | nindent 14 }}
          volumes:
            - {{ include "quipu.certs" (dict "root" $ "holder" "admin") | fromYaml | toJson }}
            {{- with .claim }}
            - { name: backups, persistentVolumeClaim: { claimName: {{ . }} } }
            {{- end }}
{{- end }}
{{- end }}
