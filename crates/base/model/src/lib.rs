//! Data types shared by all peermon crates: nodes, metrics, samples, records and snapshots.
//!
//! This crate does no I/O, reads no clock and defines no packet formats.
//!
//! ```
//! use peermon_model::{Instant, vitals};
//! use std::time::Duration;
//!
//! let busy = vitals::find("cpu.busy").expect("a built-in vital");
//! let code = busy.quantiser.encode(0.4213, None);
//! assert!((busy.quantiser.decode(code, None).unwrap() - 0.42).abs() < 0.005);
//!
//! let start = Instant::ZERO;
//! assert_eq!((start + Duration::from_millis(1500)) - start, Duration::from_millis(1500));
//! ```

mod backoff;
mod bucket;
mod calendar;
mod claim;
pub mod columns;
mod contention;
pub mod duty;
pub mod escaping;
pub mod facts;
pub mod float;
mod host_targets;
mod id;
mod id_map;
pub mod input;
mod labels;
pub mod limits;
pub mod memory;
pub mod metric;
pub mod names;
mod node_refs;
mod pattern;
mod pollers;
mod prefix;
mod principal;
mod probe;
pub mod pull;
pub mod quantity;
mod record;
mod registry;
pub mod rendezvous;
mod roster;
mod sample;
mod secret;
mod selector;
mod series;
mod snapshot;
pub mod text;
mod time;
mod timestamp;
mod token_bucket;
pub mod units;
mod usage;
pub mod vitals;
mod zone;

pub use backoff::Backoff;
pub use bucket::Bucket;
pub use claim::{ClaimEntry, Resources};
pub use contention::{Contention, ContentionCodes};
pub use escaping::Escaping;
pub use facts::{Fact, Facts, Value};
pub use float::Float;
pub use host_targets::{HostTargets, NODE_EXPORTER_PREFIX};
pub use id::{Incarnation, NodeId, NodeName, ParseNodeIdError, ParseNodeNameError};
pub use id_map::{IdHasher, IdMap};
pub use labels::{LabelPairs, LabelSet, Labels, LabelsTooLarge, labels_bytes};
pub use metric::{Kind, Metric, MetricRef, Unit};
pub use node_refs::NodeRefs;
pub use pattern::{Captures, Pattern, PatternError};
pub use pollers::{InstanceAndJob, PolledTarget, PolledTargets};
pub use prefix::{AllowList, IpPrefix, ParsePrefixError};
pub use principal::Principal;
pub use probe::{Outcome, PeerFault, ProbeResult, Severity};
pub use quantity::Quantiser;
pub use record::{CustomVital, Extension, Finding, Notice, Record, Sequence};
pub use registry::Registry;
pub use roster::{
    FormerInstallation, FormerLabels, LabelChange, Members, PackedLabels, RosterEntry, Witness,
};
pub use sample::{CollectorReport, LabelValues, Sample, Samples};
pub use secret::Secret;
pub use selector::{
    MatchOperator, Matcher, Matchers, ParseMatcherError, ParseSelectorError, Selector, glob,
};
pub use series::{Aggregation, InvalidKey, Point, Series, SeriesId, SeriesKey};
pub use snapshot::{MemberState, NodeEntry, Snapshot, ZoneEntry, ZoneSummary};
pub use time::Instant;
pub use timestamp::Timestamp;
pub use token_bucket::TokenBucket;
pub use usage::{
    GpuUsage, ProcessPrivacy, ProcessUsage, Usage, UserUsage, Workload, WorkloadIndex, WorkloadKind,
};
pub use vitals::{Slot, Vital, Vitals};
pub use zone::{ParseZoneNameError, ZoneName};
