{{- /* Enforces spec.deletionProtection of RaftClusters, except while their whole namespace is being deleted. */}}
{{- if .Values.deletionProtection }}
{{- $name := printf "%s.%s" .Release.Namespace (include "raftmq-operator.fullname" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [raftmq.io]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [raftclusters]
  validations:
    - expression: >-
        namespaceObject.status.phase == 'Terminating' ||
        !has(oldObject.spec.deletionProtection) || !oldObject.spec.deletionProtection
      message: this RaftCluster is protected; set its spec.deletionProtection to false first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ $name | quote }}
  validationActions: [Deny]
{{- /*
Kubernetes deletes the resources of a deleted definition without admission, and a policy for a definition cannot read
the resources of all namespaces. So the definitions are protected whether or not any RaftCluster is. Those of the other
kinds too: users would lose their Secrets, and topics with deletionPolicy Delete their messages.
*/}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ printf "%s.definitions" $name | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [apiextensions.k8s.io]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [customresourcedefinitions]
  # Not resourceNames: the deletion of a collection has no name.
  matchConditions:
    - name: of-raftmq
      expression: oldObject.metadata.name.endsWith('.raftmq.io')
  validations:
    - expression: >-
        has(oldObject.metadata.annotations) && 'raftmq.io/allow-deletion' in oldObject.metadata.annotations &&
        oldObject.metadata.annotations['raftmq.io/allow-deletion'] == 'true'
      message: >-
        this would delete all resources of the kind in all namespaces, with their Secrets, regardless of
        spec.deletionProtection; if you mean that, annotate the definition with raftmq.io/allow-deletion=true first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ printf "%s.definitions" $name | quote }}
  labels:
    {{- include "raftmq-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ printf "%s.definitions" $name | quote }}
  validationActions: [Deny]
{{- end }}
