//! How messages are read: pulls, pops with their acknowledgements, and the queries and traces of tools.

mod carried;
pub mod lanes;
pub mod messages;
pub mod pop;
pub mod pull;
