{{- if .Values.rbac.create }}
{{- $name := include "raftmq-operator.fullname" . }}
{{- /* Name of cluster-scoped objects: several namespaces may have a release of the same name. */}}
{{- $clusterName := printf "%s:%s" .Release.Namespace $name }}
{{- $subject := dict "kind" "ServiceAccount" "name" (include "raftmq-operator.serviceAccount" .) "namespace" .Release.Namespace }}
{{- if .Values.watchNamespaces }}
{{- range .Values.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ . | quote }}
  labels:
    {{- include "raftmq-operator.labels" $ | nindent 4 }}
rules:
  {{- include "raftmq-operator.rules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ . | quote }}
  labels:
    {{- include "raftmq-operator.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - {{- toYaml $subject | nindent 4 }}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
rules:
  {{- include "raftmq-operator.rules" . | nindent 2 }}
  # Optional: tells whether any node is left that can reach the volume of an unscheduled broker.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterName | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $clusterName | quote }}
subjects:
  - {{- toYaml $subject | nindent 4 }}
{{- end }}
---
# The lease that lets one operator reconcile at a time. The create permission cannot be limited to one name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $name | quote }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-lease
subjects:
  - {{- toYaml $subject | nindent 4 }}
{{- if .Values.rbac.aggregateClusterRoles }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ printf "%s-edit" $clusterName | quote }}
  labels:
    {{- $into := dict "rbac.authorization.k8s.io/aggregate-to-admin" "true" "rbac.authorization.k8s.io/aggregate-to-edit" "true" }}
    {{- merge $into (include "raftmq-operator.labels" . | fromYaml) | toYaml | nindent 4 }}
rules:
  - apiGroups: [raftmq.io]
    resources: [raftbackups, raftclusters, raftclusters/scale, raftgroups, rafttopics, raftusers]
    verbs: [create, delete, deletecollection, get, list, patch, update, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ printf "%s-view" $clusterName | quote }}
  labels:
    {{- $into = dict "rbac.authorization.k8s.io/aggregate-to-view" "true" }}
    {{- merge $into (include "raftmq-operator.labels" . | fromYaml) | toYaml | nindent 4 }}
rules:
  - apiGroups: [raftmq.io]
    resources: [raftbackups, raftbackups/status, raftclusters, raftclusters/status, raftgroups, raftgroups/status,
      rafttopics, rafttopics/status, raftusers, raftusers/status]
    verbs: [get, list, watch]
{{- end }}
{{- end }}
