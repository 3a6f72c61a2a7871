//! Topics and subscription groups.
