# `helm test` passes if all nodes are up, and have all their replicas.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations:
    helm.sh/hook: test
spec:
  {{- include "quipu.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: status
      {{- include "quipu.command" (dict "root" . "args" (list "status" "--check")) | nindent 6 }}
  volumes:
    - {{ include "quipu.certs" (dict "root" . "holder" "admin") | fromYaml | toJson }}
