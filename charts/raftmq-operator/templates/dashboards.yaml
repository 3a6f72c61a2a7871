{{- $dashboards := .Values.metrics.dashboards }}
{{- if $dashboards.enabled }}
{{- range $path, $_ := .Files.Glob "files/monitoring/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "raftmq-operator.fullname" $ }}-dashboard-{{ base $path | trimSuffix ".json" }}
  namespace: {{ default $.Release.Namespace $dashboards.namespace | quote }}
  labels:
    {{- toYaml (merge (dict) $dashboards.labels (include "raftmq-operator.labels" $ | fromYaml)) | nindent 4 }}
  {{- with $dashboards.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  raftmq-{{ base $path }}: |-
    {{- $.Files.Get $path | nindent 4 }}
{{- end }}
{{- end }}
