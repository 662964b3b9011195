# The first address of all clients. It leads to the Pods that serve.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{- include "quipu.nodeLabels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7001, targetPort: grpc }
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: http, port: 7101, targetPort: http, appProtocol: {{ ternary "https" "http" .Values.tls.enabled }} }
---
# The names of the Pods. The nodes need them to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "quipu.nodeLabels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quipu.nodeLabels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7001, targetPort: grpc }
    - { name: metrics, port: 7201, targetPort: metrics }
{{- $outside := .Values.kafka.outside }}
{{- if $outside.advertise }}
{{- range $node := untilStep 1 (add1 .Values.replicas | int) 1 }}
---
# One of Kafka's clients outside has to reach each node by itself.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $node }}-outside
  annotations: {{ toJson $outside.annotations | replace "{node}" (toString $node) }}
spec:
  type: {{ $outside.type }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ $node }}
  ports:
    - name: outside
      port: 9094
      targetPort: outside
      {{- if eq $outside.type "NodePort" }}
      nodePort: {{ add $outside.nodePortBase $node }}
      {{- end }}
{{- end }}
{{- end }}
{{- $ingress := .Values.console.ingress }}
{{- if $ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ .Release.Name }}
  {{- $protocol := dict "nginx.ingress.kubernetes.io/backend-protocol" (ternary "HTTPS" "HTTP" .Values.tls.enabled) }}
  annotations: {{ mergeOverwrite $protocol $ingress.annotations | toJson }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $ingress.host }}]
      secretName: {{ required "console.ingress.tlsSecret is missing: users send their secrets to the console" $ingress.tlsSecret }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: {{ .Release.Name }}, port: { name: http } } } }
{{- end }}
