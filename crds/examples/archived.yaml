# A cluster that archives its log continuously. In a namespace without its volumes, the same manifest brings it back
# from the archive. operator/docs/backup.md shows how to create the two Secrets.
apiVersion: raftmq.io/v1alpha1
kind: RaftCluster
metadata:
  name: orders
spec:
  storage:
    size: 100Gi
  auth: {mode: Enforcing}       # restoreFrom needs a mode
  backup:
    url: s3://example-backups/raftmq?region=eu-central-1
    credentialsSecretName: bucket
    encryptionKeySecretName: archive-keys
    retentionHours: 168
  restoreFrom:
    ifPresent: true             # start empty on the first day, when the bucket has nothing
