//! Who did or asked something.

use crate::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The party that made a request, produced a series, raised an alert or wrote a setting.
///
/// Roles and quotas are looked up from it. It is stored and sent as text, such as `token:ci`, and
/// any text is a principal: one without a known prefix names a local user.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Principal {
    /// The host's collectors.
    Host,
    /// The daemon itself.
    Daemon,
    /// A source that reads what an administrator has chosen: a URL, device, file or command.
    Source(Arc<str>),
    /// A source that accepts samples from anyone who can reach its port.
    Listener(Arc<str>),
    /// An alerting or recording rule.
    Rule(Arc<str>),
    /// A recording rule, for the results that a listener's samples may have changed.
    UntrustedRule(Arc<str>),
    /// A module that an administrator has deployed.
    Module(Arc<str>),
    /// A local user on the Unix socket, by name or, failing that, by numeric ID.
    User(Arc<str>),
    /// The holder of the API token with this name.
    Token(Arc<str>),
    /// A user that a reverse proxy has authenticated.
    ProxyUser(Arc<str>),
    /// A person with an administrator key.
    Administrator(Arc<str>),
    /// A client or peer without credentials. All on this machine are one guest, without an address.
    Guest(Option<IpAddr>),
    /// Another member.
    Peer(NodeId),
    /// A client of another member, as that member names it. Its share is within the member's.
    Remote(NodeId, Arc<Principal>),
}

const REMOTE_WRITE_OF: &str = "remote write of ";
/// The length of the text by which a member names its client.
const REMOTE_NAME_BYTES_MAX: usize = 200;

impl Principal {
    /// A client on this machine without credentials.
    pub const ANONYMOUS: Principal = Principal::Guest(None);

    /// Returns the guest at `address`. A local user can connect from any loopback address.
    pub fn guest(address: IpAddr) -> Principal {
        let address = address.to_canonical();
        Principal::Guest((!address.is_loopback()).then_some(address))
    }

    /// Returns the member `node`, or the client that it claims to act for.
    pub fn through(node: NodeId, client: Option<Principal>) -> Principal {
        match client {
            Some(Principal::Remote(_, client)) => Principal::Remote(node, client),
            Some(client) if client.is_client() => Principal::Remote(node, Arc::new(client)),
            _ => Principal::Peer(node),
        }
    }

    /// Returns the member on whose connection a request arrived.
    pub fn peer(&self) -> Option<NodeId> {
        match self {
            Principal::Peer(node) | Principal::Remote(node, _) => Some(*node),
            _ => None,
        }
    }

    /// Returns the client of the API that is behind a request, on this or another member.
    pub fn client(&self) -> Option<&Principal> {
        match self {
            Principal::Remote(_, client) => Some(client),
            _ => self.is_client().then_some(self),
        }
    }

    /// Returns whether it is part of peermon, so that no other principal may crowd it out.
    pub fn is_built_in(&self) -> bool {
        matches!(self, Principal::Host | Principal::Daemon)
    }

    /// Returns whether it is a client of this node's API.
    pub fn is_client(&self) -> bool {
        use Principal::{Administrator, Guest, ProxyUser, Token, User};
        matches!(
            self,
            User(_) | Token(_) | ProxyUser(_) | Administrator(_) | Guest(_)
        )
    }

    /// Returns the producer of the series of a `client` whose remote write counts as scraped.
    pub fn remote_writer(client: &Principal) -> Principal {
        Principal::Source(format!("{REMOTE_WRITE_OF}{client}").into())
    }

    /// Returns whether it is a [`Principal::remote_writer`].
    pub fn is_remote_writer(&self) -> bool {
        matches!(self, Principal::Source(name) if name.starts_with(REMOTE_WRITE_OF))
    }

    /// Returns whether its samples are sent to a node, instead of being polled or computed there.
    pub fn pushes(&self) -> bool {
        matches!(self, Principal::Listener(_)) || self.is_client()
    }

    /// Returns whether anyone who can reach a port may have chosen its samples.
    pub fn is_untrusted(&self) -> bool {
        matches!(self, Principal::Listener(_) | Principal::UntrustedRule(_))
    }

    /// Returns the source or rule that an untrusted principal is part of, or else itself.
    pub fn owner(&self) -> Principal {
        match self {
            Principal::Listener(name) => Principal::Source(Arc::clone(name)),
            Principal::UntrustedRule(name) => Principal::Rule(Arc::clone(name)),
            other => other.clone(),
        }
    }

    /// Returns words for a message, such as `user ann` or `the host`.
    pub fn describe(&self) -> String {
        match self {
            Principal::Host => "the host".into(),
            Principal::Daemon => "the daemon".into(),
            Principal::Source(name) | Principal::Listener(name) => format!("source {name}"),
            Principal::Rule(name) | Principal::UntrustedRule(name) => format!("rule {name}"),
            Principal::Module(name) => format!("the module {name}"),
            Principal::Peer(node) => format!("the node {}", node.short()),
            Principal::Remote(node, client) => {
                format!("{} on the node {}", client.describe(), node.short())
            }
            client => format!("user {client}"),
        }
    }

    fn parse_remote(text: &str) -> Option<Principal> {
        let Some((node, client)) = text.split_once('/') else {
            return text.parse().ok().map(Principal::Peer);
        };
        // The bound also limits the depth of the recursion.
        let client = &client[..client.floor_char_boundary(REMOTE_NAME_BYTES_MAX)];
        Some(Principal::through(node.parse().ok()?, Some(client.into())))
    }
}

impl From<&str> for Principal {
    fn from(text: &str) -> Principal {
        let known = match text.split_once(':') {
            None if text == "(host)" => Some(Principal::Host),
            None if text == "(daemon)" => Some(Principal::Daemon),
            None if text == "(anonymous)" => Some(Principal::ANONYMOUS),
            Some(("source", name)) => Some(Principal::Source(name.into())),
            Some(("listener", name)) => Some(Principal::Listener(name.into())),
            Some(("rule", name)) => Some(Principal::Rule(name.into())),
            Some(("untrusted-rule", name)) => Some(Principal::UntrustedRule(name.into())),
            Some(("module", name)) => Some(Principal::Module(name.into())),
            Some(("token", name)) => Some(Principal::Token(name.into())),
            Some(("proxy", name)) => Some(Principal::ProxyUser(name.into())),
            Some(("admin", name)) => Some(Principal::Administrator(name.into())),
            Some(("guest", address)) => address.parse().ok().map(Principal::guest),
            Some(("node", rest)) => Principal::parse_remote(rest),
            _ => None,
        };
        known.unwrap_or_else(|| Principal::User(text.into()))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Principal::Host => f.write_str("(host)"),
            Principal::Daemon => f.write_str("(daemon)"),
            Principal::Source(name) => write!(f, "source:{name}"),
            Principal::Listener(name) => write!(f, "listener:{name}"),
            Principal::Rule(name) => write!(f, "rule:{name}"),
            Principal::UntrustedRule(name) => write!(f, "untrusted-rule:{name}"),
            Principal::Module(name) => write!(f, "module:{name}"),
            Principal::User(name) => f.write_str(name),
            Principal::Token(name) => write!(f, "token:{name}"),
            Principal::ProxyUser(name) => write!(f, "proxy:{name}"),
            Principal::Administrator(name) => write!(f, "admin:{name}"),
            Principal::Guest(None) => f.write_str("(anonymous)"),
            Principal::Guest(Some(address)) => write!(f, "guest:{address}"),
            Principal::Peer(node) => write!(f, "node:{node}"),
            Principal::Remote(node, client) => write!(f, "node:{node}/{client}"),
        }
    }
}

/// Stands for the author of a record that names none.
impl Default for Principal {
    fn default() -> Self {
        Principal::ANONYMOUS
    }
}

impl Serialize for Principal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Principal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(String::deserialize(deserializer)?.as_str().into())
    }
}

impl utoipa::PartialSchema for Principal {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        let description = "A local user's name, or a kind and a name, such as `token:ci`.";
        let text = utoipa::openapi::ObjectBuilder::new().schema_type(utoipa::openapi::Type::String);
        text.description(Some(description)).into()
    }
}

impl utoipa::ToSchema for Principal {}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([7; 32]);

    #[test]
    fn text_names_the_same_principal() {
        let ann = Principal::User("ann".into());
        for principal in [
            Principal::Host,
            Principal::Daemon,
            Principal::Source("a:b".into()),
            Principal::Listener("a".into()),
            Principal::Rule("a".into()),
            Principal::UntrustedRule("a".into()),
            Principal::Module("a".into()),
            Principal::Token("a".into()),
            Principal::ProxyUser("ann@example.org".into()),
            Principal::Administrator("a".into()),
            Principal::ANONYMOUS,
            Principal::guest("fd00::1".parse().expect("an address")),
            Principal::Peer(NODE),
            Principal::through(NODE, Some(ann.clone())),
            ann,
        ] {
            assert_eq!(Principal::from(&*principal.to_string()), principal);
        }
    }

    #[test]
    fn member_can_claim_only_to_act_for_a_client() {
        for claim in ["(host)", "(daemon)", "source:a"] {
            let principal = Principal::through(NODE, Some(claim.into()));
            assert_eq!(principal, Principal::Peer(NODE));
        }
        let nested = format!("node:{}/", NodeId([8; 32])).repeat(10_000) + "ann";
        let principal = Principal::through(NODE, Some(nested.as_str().into()));
        assert_eq!(principal.peer(), Some(NODE));
    }

    #[test]
    fn loopback_addresses_are_one_guest() {
        let guest = Principal::guest([127, 8, 8, 8].into());
        assert_eq!(guest, Principal::ANONYMOUS);
    }
}
