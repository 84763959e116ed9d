//! The messages by which an operator stops a server or a coordinator.
