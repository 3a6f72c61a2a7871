//! Reads and changes a broker's configuration.
