//! Access control for the pages.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::HOST;
use hyper::http::uri::Authority;
use ramkeep_rpc::Identity;

const ACCESS_DENIED: &str = "this process admits its own user on its own machine (not with --encrypt), and \
    HTTPS with a certificate of the cluster that is not blocked; --http-open admits everybody";
const FOREIGN_HOST: &str = "the request names a host that this process does not know: use its \
    IP address, or name that host in --http-host";

/// The access policy of a listener.
#[derive(Clone, Debug)]
pub struct Admission {
    /// The identity of the process, which admits the same peers as the cluster.
    pub identity: Identity,
    /// Whether unauthenticated peers are admitted too.
    pub is_open: bool,
    /// The names of this machine, beside `localhost` and IP addresses.
    pub hosts: Vec<String>,
}

/// The authentication state of a connection's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpPeer {
    Unauthenticated,
    /// Admitted without TLS.
    Plain,
    Certified,
}

impl Admission {
    pub(crate) fn plain(&self, remote: SocketAddr, local: SocketAddr) -> HttpPeer {
        if self.is_open || self.identity.allows_plaintext(remote, local) {
            HttpPeer::Plain
        } else {
            HttpPeer::Unauthenticated
        }
    }

    /// Authorizes a request, or returns the reason to refuse it.
    pub(crate) fn check(&self, peer: HttpPeer, headers: &HeaderMap) -> Result<(), &'static str> {
        let named = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        match peer {
            HttpPeer::Unauthenticated => Err(ACCESS_DENIED),
            HttpPeer::Plain if !named.is_some_and(|named| self.is_own(named.host())) => {
                Err(FOREIGN_HOST)
            }
            HttpPeer::Plain | HttpPeer::Certified => Ok(()),
        }
    }

    fn is_own(&self, host: &str) -> bool {
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

#[cfg(test)]
#[test]
fn only_addresses_and_known_names_are_hosts_and_only_local_users_are_plain() {
    let identity = Identity::new(None);
    let hosts = vec!["db1.example".to_owned()];
    let admission = Admission { identity, is_open: false, hosts };
    let check = |peer, host: &str| {
        let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
        admission.check(peer, &headers)
    };
    for own in ["127.0.0.1:80", "[::1]:80", "localhost", "DB1.example:9", "192.0.2.1"] {
        assert_eq!(check(HttpPeer::Plain, own), Ok(()), "{own}");
        assert_eq!(check(HttpPeer::Unauthenticated, own), Err(ACCESS_DENIED));
    }
    for foreign in ["", "other.example", "localhost.other.example", "127.0.0.1.other.example:80"] {
        assert_eq!(check(HttpPeer::Plain, foreign), Err(FOREIGN_HOST), "{foreign}");
        assert_eq!(check(HttpPeer::Certified, foreign), Ok(()));
    }
    let [remote, local] = ["192.0.2.1:1", "192.0.2.2:2"].map(|end| end.parse().unwrap());
    assert_eq!(admission.plain(remote, local), HttpPeer::Unauthenticated);
    let open = Admission { is_open: true, ..admission };
    assert_eq!(open.plain(remote, local), HttpPeer::Plain);
}
