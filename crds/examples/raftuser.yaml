# A user of RaftCluster orders for an application that consumes order-events and sends invoices. Its credentials appear
# in the Secret billing.
#
#   kubectl apply -f raftuser.yaml
#   kubectl wait --for=condition=Ready raftuser/billing
apiVersion: raftmq.io/v1alpha1
kind: RaftUser
metadata:
  name: billing
spec:
  clusterRef:
    name: orders
  permissions:
    - topics: [order-events]
      groups: [billing]
      actions: [Sub]
    - topics: [invoice-*]
      actions: [Pub]

  # username: Billing_EU             # the access key, when the name of the resource will not do
  # secretName: billing-mq           # the same for the Secret
  # disabled: true                   # refuses the user at once
  # rotation:
  #   trigger: "2027-01"             # each new value replaces the secret key
  #   graceSeconds: 86400            # how long the old key stays valid
