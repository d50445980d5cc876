//! Cluster membership and metric dissemination: the wave gossip protocol as a sans-IO state
//! machine.
//!
//! Every node holds the signed record and the latest row of vitals of every other node. All nodes
//! sample at the same instant of a shared cluster clock, so the rows of one period cross the
//! cluster together, as a *wave*. Each origin's rows follow their own spanning tree over an overlay
//! of hash rings. Ring neighbours also monitor each other for failures.
//!
//! [`Engine`] is the entry point. The caller supplies the time, a random seed and datagrams.
//! `docs/internals/gossip.md` describes the protocol and defines its terms.
//!
//! # Examples
//!
//! Two nodes form a cluster over an in-memory network:
//!
//! ```
//! use peermon_gossip::{Config, Deadbands, Destination, Engine};
//! use peermon_model::{Instant, Record};
//! use peermon_trust::{ClusterKey, Keyring, NodeKey};
//! use std::{net::SocketAddr, time::Duration};
//!
//! let address = |n: u8| SocketAddr::from(([127, 0, 0, n], 19810));
//! let node = |n: u8, seeds: Vec<SocketAddr>| {
//!     let key = NodeKey::from_seed(&[n; 32]);
//!     let mut record = Record::new(key.id(), format!("node-{n}").parse().unwrap());
//!     record.addresses.push(address(n));
//!     let config = Config { seeds, discovery: false, ..Config::default() };
//!     let keyring = Keyring::new(1, ClusterKey::new([9; 32]));
//!     Engine::new(config, key, keyring, record, Deadbands::default(), [n; 32], Instant::ZERO)
//! };
//! let mut nodes = [(address(1), node(1, vec![])), (address(2), node(2, vec![address(1)]))];
//!
//! let mut now = Instant::ZERO;
//! while nodes[0].1.members_up() < 2 {
//!     now += Duration::from_millis(1);
//!     for i in 0..2 {
//!         nodes[i].1.handle_timeout(now);
//!         while let Some(mut datagram) = nodes[i].1.poll_transmit() {
//!             let from = nodes[i].0;
//!             let Destination::Peer(to) = datagram.to else { continue };
//!             let receiver = nodes.iter_mut().find(|n| n.0 == to).unwrap();
//!             receiver.1.handle_datagram(now, from, &mut datagram.payload);
//!         }
//!     }
//! }
//! assert!(now < Instant::from_millis(300));
//! ```

mod bitset;
mod clock;
mod config;
mod context;
mod counters;
mod engine;
mod ids;
mod keys;
mod link;
mod members;
mod outbox;
mod overlay;
mod pace;
mod prefetch;
mod protocol;
mod rng;
#[cfg(test)]
mod testing;
mod time;
mod waves;
mod wire;
mod zones;

pub use config::{Config, PERIODS};
pub use counters::Counters;
pub use engine::{ClockInfo, Engine, LinkInfo, LinkRole, MemberRef, TableStamp};
pub use members::SignedRecord;
pub use outbox::{Destination, Event, SendError, Transmit};
pub use pace::PaceInfo;
pub use protocol::{claims::ClaimError, publisher::Deadbands, records::SharedRecords};
pub use time::{ClusterTime, Version};
pub use wire::packet::{VERSION as PROTOCOL_VERSION, datagram_version};
pub use wire::record::EXTENSION_BYTES_MAX;
