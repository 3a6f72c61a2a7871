//! Counts a new connection in the lobby, and against the quota of its address.

use std::{net::IpAddr, sync::Arc};

use raftmq_host::lobby::Pass;
use raftmq_node::quotas::Seat;
use raftmq_peers::broker::Broker;

use crate::port_keeper;

/// Lives as long as its connection.
pub(super) struct Admission {
    /// `None` at a broker without authentication.
    pub(super) pass: Option<Arc<Pass>>,
    seat: Option<Seat<IpAddr>>,
}

impl Admission {
    /// Returns `None` if the connection is refused.
    pub(super) fn of(broker: &Broker, sender: IpAddr) -> Option<Self> {
        let pass = broker
            .services
            .auth
            .is_on()
            .then(|| broker.lobby.enter(sender));
        let mut admission = Self { pass, seat: None };
        // With port keepers, only the first bytes tell who the client is.
        let may_be_relayed = port_keeper::is_used(&broker.config());
        (may_be_relayed || admission.take_seat(broker, sender)).then_some(admission)
    }

    /// Returns whether the quota of the client's address has room for this connection, which it counts only once.
    pub(super) fn take_seat(&mut self, broker: &Broker, client: IpAddr) -> bool {
        if self.seat.is_none() {
            let make_room = || self.pass.as_ref().is_some_and(|pass| pass.displace(client));
            self.seat = broker.services.quotas.connect(client, make_room).ok();
        }
        self.seat.is_some()
    }
}
