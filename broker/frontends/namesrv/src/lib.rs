//! The name server role, and the broker's side of it.
//!
//! `route_table` and `kv_config` are values without I/O; `requests` parses a request and `state`
//! answers it from them; `server` owns the listener and the state. `registrar` keeps a broker
//! registered with name servers, those of this project or RocketMQ's: `announcement` has the
//! content, `contact` and `link` the connection, `told` what was confirmed. `routes` asks name
//! servers for the queues of topics, over the connections of `pool`.
//! `access` decides who may ask a name server for what.

mod access;
mod access_addresses;
mod announcement;
mod contact;
pub mod fuzzing;
mod kv_config;
mod layout_file;
mod link;
mod pool;
mod reconnect;
mod register_body;
mod registrar;
mod requests;
mod route_table;
mod routes;
mod server;
mod state;
mod told;
mod zones;

#[cfg(test)]
mod registrar_test;
#[cfg(test)]
mod server_test;

pub use access::{Attempt, Gate, Requirement, describe_change};
pub use access_addresses::{ACCESS_LISTENER, AccessAnswer};
pub use announcement::{Announcement, RegisteredRole, RegistrarInput};
pub use announcement::{Announcements, ReadTopics};
pub use reconnect::{RouteRefresh, Witness};
pub use registrar::{NamesrvStatus, Registrar};
pub use route_table::LEADER_BROKER_ID;
pub use routes::Routes;
pub use server::{NameServer, NamesrvError, serve};
pub use told::Told;
pub use zones::ZoneLimit;
