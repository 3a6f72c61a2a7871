//! What this broker name knows of the others: from the name servers, and from the records of the catalog.

pub mod layout;
pub mod records;
pub mod registry;
