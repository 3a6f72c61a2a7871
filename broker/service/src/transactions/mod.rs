//! Transactional messages.
