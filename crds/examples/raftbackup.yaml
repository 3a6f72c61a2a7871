# A backup of the cluster in archived.yaml: one now, and one every night. `kubectl get raftbackups` shows the name of
# the newest, which `restoreFrom.backupName` takes.
apiVersion: raftmq.io/v1alpha1
kind: RaftBackup
metadata:
  name: nightly
spec:
  clusterRef:
    name: orders
  schedule: "30 2 * * *"        # in UTC; without it, there is only one backup
  keepHours: 720
