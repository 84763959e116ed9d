//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Path tests: send no large message.
    SMALL_PATH_TESTS = "small-path-tests",
    /// Connections: neither side checks the addressee.
    IGNORE_SERVER_ID = "ignore-server-id",
    /// Connections: a hello of another cluster is accepted.
    HELLO_ANY_CLUSTER = "hello-any-cluster",
    /// Handshake: accepts a coordinator whose cluster runs at a version that this build does not speak.
    HELLO_ANY_CLUSTER_VERSION = "hello-any-cluster-version",
    /// Handshake: accepts a peer whose version this build does not speak.
    HELLO_ANY_VERSION = "hello-any-version",
    /// Connections: a link between servers is made though one side does not know its cluster.
    HELLO_UNKNOWN_CLUSTER = "hello-unknown-cluster",
    /// Connections: a connection that has broken is kept.
    KEEP_BROKEN_CONNECTION = "keep-broken-connection",
    /// Connections: callers are not notified that their connection has ended.
    FORGET_LOST_CALLS = "forget-lost-calls",
}
