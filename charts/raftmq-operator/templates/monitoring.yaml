{{- /* Resources of the Prometheus operator: created if the cluster has their definitions, or on request. */}}
{{- $prometheus := .Values.metrics.prometheus }}
{{- $versions := .Capabilities.APIVersions }}
{{- $known := and ($versions.Has "monitoring.coreos.com/v1/PodMonitor") ($versions.Has "monitoring.coreos.com/v1/PrometheusRule") }}
{{- $wanted := toString $prometheus.enabled }}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") $known) }}
{{- $name := include "raftmq-operator.fullname" . }}
{{- $labels := merge (dict) $prometheus.labels (include "raftmq-operator.labels" . | fromYaml) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-brokers
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/managed-by: raftmq-operator
      app.kubernetes.io/component: broker
  namespaceSelector:
    {{- if .Values.watchNamespaces }}
    matchNames:
      {{- toYaml .Values.watchNamespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  podMetricsEndpoints:
    - port: http
      interval: {{ $prometheus.interval }}
      # Rules and dashboards distinguish brokers by these labels.
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_raftmq_io_cluster]
          targetLabel: raftmq_cluster
        - sourceLabels: [__meta_kubernetes_pod_label_raftmq_io_group]
          targetLabel: broker
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
      {{- if $prometheus.dropClusterLabel }}
      # The only metric of brokers that has the label. An empty value removes it.
      metricRelabelings:
        - sourceLabels: [__name__]
          regex: raftmq_node_info
          targetLabel: cluster
          replacement: ""
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "raftmq-operator.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: {{ $prometheus.interval }}
      # The metrics have the namespace of each RaftCluster, which must not be replaced by that of the operator.
      honorLabels: true
      # Rules distinguish releases by this label.
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: raftmq_operator
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
      {{- if $prometheus.dropClusterLabel }}
      metricRelabelings:
        - action: labeldrop
          regex: cluster
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  groups:
    {{- range $path, $_ := .Files.Glob "files/monitoring/*.yaml" }}
    {{- $groups := ($.Files.Get $path | fromYaml).groups }}
    {{- range $group := $groups }}
    {{- range $rule := $group.rules }}
    {{- if and $rule.alert $prometheus.runbooks }}
    {{- $_ := set $rule.annotations "runbook_url" (printf "%s#%s" $prometheus.runbooks (lower $rule.alert)) }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- toYaml $groups | nindent 4 }}
    {{- end }}
{{- end }}
