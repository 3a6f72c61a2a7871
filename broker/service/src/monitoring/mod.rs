//! What tools, the console and metrics show about a broker.
