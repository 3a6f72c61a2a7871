//! Routes the requests that other members of the Raft group send on their own behalf.

use std::{future::ready, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use raftmq_node::access::Caller;
use raftmq_peers::{
    broker::Broker,
    peer::{clients, log, members, membership, offsets, pops, reply, report, trace, transactions},
};
use raftmq_remoting::{RemotingCommand, RequestCode};

/// Answers a request of another member, on any node. Returns `None` for a client's request that the member forwards.
pub fn answer_member<'a>(
    broker: &'a Arc<Broker>,
    member: &'a Caller,
    command: &'a RemotingCommand,
) -> Option<BoxFuture<'a, Option<RemotingCommand>>> {
    let group = &broker.services.membership;
    let at_once = |answer| ready(answer).boxed();
    Some(match RequestCode(command.code) {
        members::CHANGE_MEMBERS => members::answer(broker, member, command).map(Some).boxed(),
        membership::JOIN => membership::answer_join(group, member, command).boxed(),
        membership::CLOCK => at_once(membership::answer_clock(group, member, command)),
        membership::DIGEST => membership::answer_digest(group, member, command).boxed(),
        membership::TURN => at_once(membership::answer_turn(group, member, command)),
        membership::HAND_OVER => membership::answer_hand_over(group, member, command).boxed(),
        membership::MEMBER_REPORT => report::answer(broker, member, command).boxed(),
        reply::PUSH_REPLY => reply::answer(broker, member, command).boxed(),
        transactions::CHECK_TRANSACTIONS => transactions::answer(broker, member, command).boxed(),
        trace::SIGHTINGS => at_once(trace::answer(broker, member, command)),
        clients::MEMBER_CONSUMERS if command.ext_fields.contains(clients::IN_DETAIL) => {
            at_once(crate::client::answer_member(broker, member, command))
        }
        clients::MEMBER_CONSUMERS => at_once(clients::answer(broker, member, command)),
        clients::MEMBER_FILTERS => at_once(clients::answer_filters(broker, member, command)),
        clients::MEMBER_USED_GROUPS => {
            at_once(clients::answer_used_groups(broker, member, command))
        }
        offsets::HELD_OFFSETS => offsets::answer_held(broker, member, command).boxed(),
        RequestCode::GET_MIN_OFFSET => log::answer(broker, member, command).boxed(),
        log::LOG_START => at_once(Some(log::answer_start(broker, command))),
        log::STORE_PACK => log::answer_pack(broker, member, command).boxed(),
        pops::GIVE_BACK => pops::answer(broker, member, command).boxed(),
        _ => return None,
    })
}
