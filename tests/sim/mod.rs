//! Simulated network, disks and machines, for tests that control what fails and when, and an oracle
//! that checks the history recorded by their clients.

pub mod archive;
pub mod backlogs;
pub mod bucket;
pub mod classes;
pub mod client;
pub mod cluster;
mod damage;
pub mod delivery;
pub mod drain;
pub mod expiry;
pub mod history;
pub mod lanes;
pub mod ledger;
pub mod log;
pub mod master_slave;
pub mod membership;
mod names;
pub mod nemesis;
pub mod net;
pub mod node;
pub mod oracle;
pub mod positions;
pub mod purges;
pub mod receipts;
pub mod releases;
pub mod replicas;
pub mod retention;
pub mod scenario;
pub mod trial;
pub mod vote_file;
pub mod workload;

pub use raftmq_simulated_disk::{cost, disk, faults, image, random};
