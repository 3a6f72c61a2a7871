{{- /* An upgrade with --reuse-values may lack the key. */}}
{{- if and .Values.rbac.create (.Values.secrets).enabled }}
{{- $name := printf "%s-secrets" (include "raftmq-operator.fullname" .) }}
{{- /* The empty name stands for all namespaces. */}}
{{- range .Values.secrets.namespaces | default .Values.watchNamespaces | default (list "") }}
{{- $kind := empty . | ternary "ClusterRole" "Role" }}
{{- $role := empty . | ternary (printf "%s:%s" $.Release.Namespace $name) $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $role | quote }}
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels:
    {{- include "raftmq-operator.labels" $ | nindent 4 }}
rules:
  # Each by its name: the operator neither lists nor watches Secrets. It deletes none either, but OpenShift requires
  # that permission for giving the restored Secrets of a RaftUser their owner back.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, update, delete]
  # For spec.tls.issuerRef.
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $role | quote }}
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels:
    {{- include "raftmq-operator.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $role | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "raftmq-operator.serviceAccount" $ | quote }}
    namespace: {{ $.Release.Namespace | quote }}
{{- end }}
{{- end }}
