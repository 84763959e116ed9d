//! The result of authenticating a peer.

use ramkeep_wire::access::Holder;
use ramkeep_wire::{Party, Role};

/// The authenticated identity of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PeerPrincipal {
    /// The peer may claim any party: it runs as the same user on this machine, or has the shared
    /// key, or this process is insecure.
    #[default]
    Trusted,
    /// The peer has a certificate from one of the cluster's authorities.
    Certified {
        /// The role in the certificate.
        role: Role,
        /// The name in the certificate.
        name: String,
    },
}

impl PeerPrincipal {
    /// Whether the peer may claim this party. Any peer may claim to have no id yet.
    #[must_use]
    pub fn may_be(&self, party: Party) -> bool {
        match (self, party.role()) {
            (Self::Trusted, _) | (_, Role::Unknown) => true,
            (Self::Certified { role, .. }, Role::Client) => {
                matches!(role, Role::Client | Role::Operator)
            }
            (Self::Certified { role, .. }, claimed) => *role == claimed,
        }
    }

    /// The name in a client certificate. Only such peers are limited by rights on tables.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Certified { role: Role::Client, name } => Some(name),
            _ => None,
        }
    }

    /// The name under which this peer can be blocked. Coordinators decide on blocks, so they cannot
    /// be blocked.
    #[must_use]
    pub fn holder(&self) -> Option<Holder> {
        match self {
            Self::Certified { role: Role::Client | Role::Operator, name } => {
                Some(Holder::User(name.clone()))
            }
            Self::Certified { role: Role::Server, name } => Some(Holder::Server(name.clone())),
            _ => None,
        }
    }

    /// Whether the peer may act for a server whose certificate has this name.
    #[must_use]
    pub fn is_named(&self, server: Option<&str>) -> bool {
        match self {
            Self::Trusted => true,
            Self::Certified { role, name } => *role == Role::Server && server == Some(name),
        }
    }

    /// The role in the peer's certificate; for a trusted peer, the role of the `party` it claims.
    #[must_use]
    pub fn role(&self, party: Party) -> Role {
        match self {
            Self::Trusted => party.role(),
            Self::Certified { role, .. } => *role,
        }
    }
}

impl std::fmt::Display for PeerPrincipal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Trusted => f.write_str("a trusted process"),
            Self::Certified { role, name } => write!(f, "{role} {name:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ramkeep_wire::{ClientId, PeerId, ServerId};

    #[test]
    fn nobody_is_what_its_certificate_does_not_say() {
        let parties = [
            (Role::Server, Party::server(ServerId(1))),
            (Role::Client, Party::client(ClientId(1))),
            (Role::Coordinator, Party::coordinator(PeerId(1))),
        ];
        for role in [Role::Server, Role::Client, Role::Coordinator, Role::Operator] {
            let name = "one".to_owned();
            let principal = PeerPrincipal::Certified { role, name };
            assert!(principal.may_be(Party::NONE));
            assert_eq!(principal.is_named(Some("one")), role == Role::Server);
            assert!(!principal.is_named(Some("two")) && !principal.is_named(None));
            for (claimed, party) in parties {
                let operates = role == Role::Operator && claimed == Role::Client;
                assert_eq!(principal.may_be(party), role == claimed || operates);
                assert!(PeerPrincipal::Trusted.may_be(party));
            }
        }
    }
}
