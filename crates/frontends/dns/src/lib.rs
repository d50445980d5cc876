//! The DNS frontend: an authoritative server for the cluster's zone, and a dynamic DNS updater.
//!
//! | Name | Records |
//! | --- | --- |
//! | `ZONE` | SOA, NS, and TXT with node counts |
//! | `best.ZONE`, `best-cpu.ZONE`, `best-mem.ZONE` | A, AAAA and TXT of the best nodes |
//! | `NODE.ZONE`, `ID.ZONE` | A, AAAA and TXT of a node, by name or ID prefix (8+ digits) |
//! | `_peermon._udp.ZONE`, `_peermon._tcp.ZONE` | SRV of the best nodes |
//! | `NAME.service.ZONE` | A, AAAA and SRV of a service's healthy instances |
//! | `_NAME._tcp.ZONE`, `_NAME._udp.ZONE` | SRV of the same instances |
//! | `ns.ZONE` | A and AAAA of this server, unless other name servers are configured |
//!
//! [`Responder`] builds responses from a [`peermon_api::ClusterTable`] without network I/O.
//! [`Server`] runs it on its own thread and enforces the [`limits`]. Recursion, zone transfers and
//! DNSSEC are not supported.
//!
//! The [`ddns`] module points a record on an external server at the best nodes.
//!
//! # Examples
//!
//! ```
//! use peermon_dns::Zone;
//!
//! let zone = Zone::new("cluster.example.org")?;
//! assert_eq!(zone.origin().to_string(), "cluster.example.org.");
//! assert!(Zone::new("a..b").is_err());
//! # Ok::<(), peermon_dns::StartError>(())
//! ```

mod cache;
mod counters;
pub mod ddns;
mod error;
pub mod limits;
mod names;
mod rate;
mod request;
mod responder;
mod server;
mod services;
mod zone;

pub use counters::Counters;
pub use error::StartError;
pub use responder::{Responder, Transport};
pub use server::{Config, Server};
pub use services::{ServiceLookup, ServiceTarget};
pub use zone::Zone;
