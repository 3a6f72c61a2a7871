//! The broker's remoting port: accepts connections, dispatches requests to handlers and writes responses.

mod access_port;
mod admission;
mod channel;
mod connection;
mod dispatch;
mod external;
mod farewell;
mod forwarded;
mod leaders_view;
mod logins;
mod misplaced;
mod opening;
mod origin;
mod ports;
mod remoting;
mod throttle;

pub use connection::Connection;
pub(crate) use connection::InFlight;
pub use dispatch::{call, call_leader};
pub use forwarded::ForwardedRequests;
pub use ports::serve as serve_further_ports;
pub use remoting::serve;
