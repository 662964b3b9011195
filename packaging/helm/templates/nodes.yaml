apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  quipu.toml: | {{- include "quipu.config" . | trim | nindent 4 }}
  definitions.toml: | {{- include "quipu.toml" (dict "table" .Values.definitions) | trim | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # A node's number is that of its Pod, and begins at 1.
  ordinals: { start: 1 }
  # No node is ready before it has found the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quipu.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quipu.nodeLabels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "quipu.config" . | sha256sum }}
    spec:
      {{- include "quipu.pod" . | nindent 6 }}
      # After its wait, a node needs some time to hand its leaderships over.
      terminationGracePeriodSeconds: {{ add .Values.stopWaitSeconds 30 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "quipu.nodeLabels" . | nindent 14 }}
      {{- $others := dict "matchLabels" (include "quipu.nodeLabels" . | fromYaml) }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $others }}
      affinity:
        podAntiAffinity:
          {{- if .Values.placement.separateMachines }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ toJson $apart }} }]
          {{- end }}
      containers:
        - name: quipu
          {{- include "quipu.container" . | nindent 10 }}
          args: [serve, --config, /config/quipu.toml]
          resources: {{ toJson .Values.resources }}
          env:
            - name: QUIPU_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: QUIPU_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: grpc, containerPort: 7001 }
            - { name: http, containerPort: 7101 }
            - { name: metrics, containerPort: 7201 }
            - { name: kafka, containerPort: 9092 }
            - { name: outside, containerPort: 9094 }
          # After a crash, a node answers only once it has read the end of its journal.
          startupProbe: { httpGet: { path: /healthz, port: http }, periodSeconds: 1, failureThreshold: 3600 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /serving, port: http }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2 }
          lifecycle:
            preStop:
              exec:
                command:
                  - /quipu
                  - node
                  - may-stop
                  - --wait
                  - --at-most={{ .Values.stopWaitSeconds }}s
                  - --bootstrap=127.0.0.1:7001
                  {{- if .Values.tls.enabled }}
                  - --certs=/certs
                  {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quipu }
            - { name: config, mountPath: /config, readOnly: true }
            - { name: certs, mountPath: /certs, readOnly: true }
      volumes:
        - { name: config, configMap: { name: {{ .Release.Name }} } }
        - {{ include "quipu.certs" (dict "root" . "holder" "nodes") | nindent 10 | trim }}
  # Kubernetes keeps these claims when the release shrinks or is uninstalled.
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quipu.nodeLabels" . | nindent 6 }}
