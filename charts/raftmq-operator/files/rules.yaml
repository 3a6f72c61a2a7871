# Permissions of the operator for its resources and for the objects that it creates: the rules of its ClusterRole, or of
# a Role in each of `watchNamespaces`.
- apiGroups: [raftmq.io]
  resources: [raftbackups, raftclusters, raftgroups, rafttopics, raftusers]
  verbs: [get, list, watch]
- apiGroups: [raftmq.io]
  resources: [raftbackups/status, raftclusters/status, raftgroups/status, rafttopics/status, raftusers/status]
  verbs: [patch]
# Sets the finalizer of resources whose topic, group or user is deleted at the brokers too.
- apiGroups: [raftmq.io]
  resources: [raftgroups, rafttopics, raftusers]
  verbs: [patch]
- apiGroups: [""]
  resources: [configmaps, serviceaccounts, services]
  verbs: [get, list, watch, create, patch]
# Deletes ConfigMaps that no pod uses any more, Services of removed external listeners, and everything of removed
# groups. ServiceAccounts are included because OpenShift requires the delete permission for setting the owner of an
# object.
- apiGroups: [""]
  resources: [configmaps, serviceaccounts, services]
  verbs: [delete]
# Ready pods are evicted; unready ones and those of removed members are deleted. Patches set annotations: to mark lost
# members for replacement (replaceLostAfterMinutes), to make kubelets refresh new keys of config and new addresses of
# external listeners at once, to tell brokers the addresses of each other, and to remove the request for a promotion
# that is done.
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch, patch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
# Takes a pod whose broker has gone silent out of its Services, long before Kubernetes notices a dead node.
- apiGroups: [""]
  resources: [pods/status]
  verbs: [patch]
# Resizes pods in place.
- apiGroups: [""]
  resources: [pods/resize]
  verbs: [patch]
# Requests larger volumes, and deletes those of replaced members and, depending on storage.whenScaled, of removed
# groups.
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [list, watch, patch, delete]
# Before a broker is stopped, dry runs and the quotas tell whether its new pod and claim will be admitted. RBAC has no
# verb for a dry run. The operator creates neither kind itself, and its StatefulSets can create any pod or claim anyway.
- apiGroups: [""]
  resources: [persistentvolumeclaims, pods]
  verbs: [create]
- apiGroups: [""]
  resources: [limitranges, resourcequotas]
  verbs: [list]
# Deleted without their pods and recreated when volumes grow; deleted with their pods when a group is removed.
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
# For RaftClusters with networkPolicy; deleted when that is removed.
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch, create, patch, delete]
# OpenShift requires this for publishing the addresses of pods.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
# For load balancer controllers that do not read the EndpointSlices of external listeners.
- apiGroups: [""]
  resources: [endpoints]
  verbs: [get, create, patch]
- apiGroups: [""]
  resources: [endpoints/restricted]
  verbs: [create]
# Reads whether another installation that manages a RaftCluster is still running.
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get]
# Reports Events, and reads those in which a StatefulSet says why it cannot create a pod.
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [list, create, patch]
