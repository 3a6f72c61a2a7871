"""The requests with which the interface is observed. The lines in `offered` quote them."""

from promises.deployment import HOST, NAME_SERVER

OFFLINE_COMMANDS = [
    "log dump data/n0",
    "log export data/n0",
    f"context set test --namesrv {NAME_SERVER}",
    "context use test",
    "context list",
    "context remove test",
    f"context set secured --namesrv {NAME_SERVER} --access-key user --secret-key-file archive.keys --tls-insecure",
    "context remove secured",
    "backup list -c n0.conf",
    "backup verify -c n0.conf",
]
# The unique key of the message "plain".
KEY = "00000000000000000000000089A21ACA"
ONLINE_COMMANDS = [
    "cluster diff",
    "cluster catalog",
    "cluster quota",
    "cluster balance",
    "topic usage raft_logged",
    "topic purge raft_logged",
    "topic resize raft_logged_ordered --queues 2",
    "group redrive raft_logged_redriven",
    f"message trace raft_logged {KEY}",
    "lane list",
    "transaction list --all",
    "topic list",
    "topic show raft_logged",
    "topic create new",
    "topic update raft_logged --queues 5",
    "topic delete raft_logged",
    "topic stats",
    "topic stats raft_logged",
    "group list",
    "group show raft_checkpointed",
    "group create new",
    "group update raft_logged --retries 1",
    "group delete raft_logged",
    "group lag",
    "group lag raft_logged",
    "group reset raft_logged raft_logged --to earliest",
    "group clone-offsets raft_logged new",
    "group delete-offsets raft_logged raft_logged",
    "group mode raft_logged raft_logged pull",
    "message find raft_logged --key first",
    f"message show raft_logged {KEY}",
    f"message resend raft_logged {KEY}",
    "produce raft_logged --body text",
    "consume raft_logged",
    "cluster list",
    "cluster status raft",
    "cluster replicas raft",
    "cluster producers",
    "cluster config raft",
    "cluster namesrv-config",
    "top",
    "health",
    "doctor -c n0.conf",
    f"bench produce -n {NAME_SERVER} -t raft_logged -m 4",
    f"bench consume -n {NAME_SERVER} -t raft_logged -m 1",
    f"bench pop -n {NAME_SERVER} -t raft_logged -m 1",
    "cluster copy raft pair",
    "user list",
    "user show raft_logged_user",
    "user create new",
    "user disable new",
    "user enable new",
    "user rotate new",
    "acl list",
    "acl grant new --producer --topic new",
    "acl deny new --actions Sub --topic new",
    "acl revoke new --topic new",
    "user delete new --yes",
    f"status --address {HOST}:8642",
    f"backup create new --keep 1d --address {HOST}:8642",
    f"restore -c n0.conf --topic raft_checkpointed --into restored -n {NAME_SERVER}",
]
# The data folder of this broker is empty.
RESTORE_COMMAND = "restore -c master.conf --backup pair_logged"
# Fields whose keys are data.
MAPS = {"properties", "attributes", "failures", "failed"}

HEARTBEAT = {
    "clientID": "client",
    "producerDataSet": [{"groupName": "producers"}],
    "consumerDataSet": [
        {
            "groupName": "raft_checkpointed",
            "consumeType": "CONSUME_PASSIVELY",
            "messageModel": "CLUSTERING",
            "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
            "subscriptionDataSet": [{"topic": "raft_checkpointed", "subString": "*", "expressionType": "TAG"}],
        }
    ],
}

OPERATOR_PATHS = ["/metrics", "/livez", "/readyz"]
# The pages of the console are for people, and the manual names only the first.
BROKER_PATHS = [*OPERATOR_PATHS, "/", "/leader", "/status"]

KUBECONFIG = """
clusters: [{name: test, cluster: {server: "http://%s:%d"}}]
contexts: [{name: test, context: {cluster: test}}]
current-context: test
"""
