"""The admin service refuses calls with the status codes that its definition promises."""

import grpc
import pytest

pytestmark = pytest.mark.e2e


def refusal(call, request):
    with pytest.raises(grpc.RpcError) as raised:
        call(request, timeout=30)
    return raised.value


def test_a_follower_changes_nothing_and_names_the_leader(brokers, admin, admin_pb):
    stubs = {name: admin(node["httpAddress"]) for name, node in brokers.nodes().items()}
    leader = stubs.pop(brokers.await_leader())
    leader_id = leader.GetStatus(admin_pb.GetStatusRequest()).node_id
    leader.PutTopic(admin_pb.PutTopicRequest(topic="orders", config={"read_queue_nums": 3}))

    for follower in stubs.values():
        for call, request in [
            (follower.PutTopic, admin_pb.PutTopicRequest(topic="orders", config={"read_queue_nums": 1})),
            (follower.DeleteTopic, admin_pb.DeleteTopicRequest(topic="orders")),
            (follower.TransferLeader, admin_pb.TransferLeaderRequest()),
            (follower.SetDrain, admin_pb.SetDrainRequest(drain=True)),
        ]:
            error = refusal(call, request)
            assert error.code() == grpc.StatusCode.FAILED_PRECONDITION, type(request)
            assert dict(error.trailing_metadata()).get("raftmq-leader-id") == str(leader_id), type(request)

    assert leader.GetTopic(admin_pb.GetTopicRequest(topic="orders")).config.read_queue_nums == 3


def test_the_leader_tells_bad_arguments_from_a_wrong_state(brokers, admin, admin_pb):
    leader = admin(brokers.nodes()[brokers.await_leader()]["httpAddress"])
    voters = leader.GetStatus(admin_pb.GetStatusRequest()).voters
    ids = [voter.id for voter in voters]

    for call, request in [
        (leader.PutTopic, admin_pb.PutTopicRequest(topic="no blanks", config={})),
        (leader.ChangeMembership, admin_pb.ChangeMembershipRequest(voters=[])),
        (leader.RemoveLearner, admin_pb.RemoveLearnerRequest(id=0)),
        (leader.Promote, admin_pb.PromoteRequest()),
    ]:
        assert refusal(call, request).code() == grpc.StatusCode.INVALID_ARGUMENT, type(request)
    for call, request in [
        (leader.RemoveLearner, admin_pb.RemoveLearnerRequest(id=ids[0])),
        (leader.ChangeMembership, admin_pb.ChangeMembershipRequest(voters=ids[:2], expected_voters=ids[1:])),
    ]:
        assert refusal(call, request).code() == grpc.StatusCode.FAILED_PRECONDITION, type(request)

    assert leader.GetStatus(admin_pb.GetStatusRequest()).voters == voters
