{{- define "raftmq-operator.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "raftmq-operator.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" }}
{{- else if contains (include "raftmq-operator.name" .) .Release.Name }}
{{- .Release.Name | trunc 63 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name (include "raftmq-operator.name" .) | trunc 63 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "raftmq-operator.selector" -}}
app.kubernetes.io/name: {{ include "raftmq-operator.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- /* Turns a version into the value of a label, which has no "+", and at most 63 characters. */}}
{{- define "raftmq-operator.labelValue" -}}
{{- . | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{- /* Labels of every object, each key once. commonLabels replace all but those of the selector. */}}
{{- define "raftmq-operator.labels" -}}
{{- $labels := dict
  "app.kubernetes.io/version" (include "raftmq-operator.labelValue" .Chart.AppVersion)
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (include "raftmq-operator.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version)) }}
{{- mergeOverwrite $labels (.Values.commonLabels | default dict) (include "raftmq-operator.selector" . | fromYaml) | toYaml }}
{{- end }}

{{- /* Labels of every pod. podLabels replace all but those of the selector. */}}
{{- define "raftmq-operator.podLabels" -}}
{{- $labels := include "raftmq-operator.labels" . | fromYaml }}
{{- mergeOverwrite $labels (.Values.podLabels | default dict) (include "raftmq-operator.selector" . | fromYaml) | toYaml }}
{{- end }}

{{- define "raftmq-operator.serviceAccount" -}}
{{- if .Values.serviceAccount.create }}
{{- default (include "raftmq-operator.fullname" .) .Values.serviceAccount.name }}
{{- else }}
{{- required "serviceAccount.name is needed when serviceAccount.create is false" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- /* Permissions of the operator. `raftmq-operator check` verifies the same rules. */}}
{{- define "raftmq-operator.rules" -}}
{{ .Files.Get "files/rules.yaml" | trim }}
{{- end }}

{{- /* Full name of an image, from a list of its values and the default tag. A digest takes precedence over a tag. */}}
{{- define "raftmq-operator.image" -}}
{{- $image := first . }}
{{- if $image.digest }}
{{- printf "%s@%s" $image.repository $image.digest }}
{{- else }}
{{- printf "%s:%s" $image.repository (default (last .) $image.tag) }}
{{- end }}
{{- end }}

{{- /* "true" if the platform assigns user ids to pods, as OpenShift does. */}}
{{- define "raftmq-operator.assignedUsers" -}}
{{- $wanted := toString .Values.openshift }}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
{{- print "true" }}
{{- end }}
{{- end }}

{{- /* Security context of the operator's pods. */}}
{{- define "raftmq-operator.podSecurityContext" -}}
{{- if include "raftmq-operator.assignedUsers" . }}
{{- omit (.Values.podSecurityContext | default dict) "runAsUser" "runAsGroup" "fsGroup" | toYaml }}
{{- else }}
{{- toYaml .Values.podSecurityContext }}
{{- end }}
{{- end }}
