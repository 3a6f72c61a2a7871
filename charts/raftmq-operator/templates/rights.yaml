{{- /*
With watchNamespaces, the operator's Role and RoleBinding would go with a namespace before the operator has removed its
finalizers there. Each binding checks the deletion against every resource of one kind in that namespace.
*/}}
{{- if and .Values.deletionProtection .Values.rbac.create .Values.watchNamespaces }}
{{- $role := include "raftmq-operator.fullname" . }}
{{- range $kind := list "RaftGroup" "RaftTopic" "RaftUser" }}
{{- $name := printf "%s.%s.%ss" $.Release.Namespace $role (lower $kind) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "raftmq-operator.labels" $ | nindent 4 }}
spec:
  # Without the definition there is nothing to wait for.
  failurePolicy: Ignore
  paramKind: {apiVersion: raftmq.io/v1alpha1, kind: {{ $kind }}}
  matchConstraints:
    resourceRules:
      - apiGroups: [rbac.authorization.k8s.io]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [rolebindings, roles]
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson $.Values.watchNamespaces }}}
  validations:
    - expression: >-
        oldObject.metadata.name != '{{ $role }}' || namespaceObject.status.phase != 'Terminating' ||
        !has(params.metadata.finalizers) || !('raftmq.io/delete-at-brokers' in params.metadata.finalizers)
      message: the operator needs this right until it has finished with each {{ $kind }} here; their status says what they wait for
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "raftmq-operator.labels" $ | nindent 4 }}
spec:
  policyName: {{ $name | quote }}
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
{{- end }}
{{- end }}
