//! Consumption by queue and offset.

pub mod selectors;
