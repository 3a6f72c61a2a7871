{{- /* `helm test`: checks with the operators' own account whether they can work. */}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "raftmq-operator.fullname" . | trunc 57 | trimSuffix "-" }}-check
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- /* With the name of the operators, their Service and disruption budget would select this pod. */}}
    {{- $name := printf "%s-check" (include "raftmq-operator.name" . | trunc 57 | trimSuffix "-") }}
    {{- set (include "raftmq-operator.podLabels" . | fromYaml) "app.kubernetes.io/name" $name | toYaml | nindent 4 }}
  annotations:
    {{- /* A failed pod is kept for its log. */}}
    {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
    {{- merge $hook (.Values.podAnnotations | default dict) | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "raftmq-operator.serviceAccount" . | toYaml }}
  enableServiceLinks: false
  securityContext:
    {{- include "raftmq-operator.podSecurityContext" . | nindent 4 }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ . | quote }}
  {{- end }}
  containers:
    - name: check
      image: {{ include "raftmq-operator.image" (list .Values.image .Chart.AppVersion) | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - check
        - --lease-name={{ include "raftmq-operator.fullname" . }}
        - --lease-namespace={{ .Release.Namespace }}
        {{- with .Values.watchNamespaces }}
        - --namespaces={{ join "," . }}
        {{- end }}
      {{- with .Values.extraEnv }}
      env:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        {{- toYaml .Values.securityContext | nindent 8 }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with (.Values.affinity).nodeAffinity }}
  affinity:
    nodeAffinity:
      {{- toYaml . | nindent 6 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
