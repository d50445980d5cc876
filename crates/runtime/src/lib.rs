//! The interface between the daemon and its features.
//!
//! A [`Feature`] receives a [`Context`], which provides the cluster table, peer connections,
//! cluster settings and the sample [`Bus`]. Features do not depend on each other or on the agent,
//! so [`testing`] can run them without sockets.
//!
//! All features share one single-threaded tokio runtime. Work that can block belongs on another
//! thread.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod alias;
mod bus;
mod clock;
mod context;
mod download;
mod feature;
mod file_server;
mod host;
mod intake;
mod local_names;
mod node_problems;
mod nodes;
mod offload;
pub mod panic;
mod position;
mod problems;
mod pull;
mod readers;
mod requester;
mod router;
#[cfg(feature = "samples")]
pub mod samples;
mod settings;
mod slots;
mod table;
mod targets;
mod task;
pub mod testing;
mod tick;
mod tolerant;

pub use alias::{Alias, Aliases};
pub use bus::{
    Batch, BatchReceiver, Bus, Demand, DemandGuard, FastRound, FastSampling, Frame, SeriesSpec,
    Share,
};
pub use clock::{now, system_time};
pub use context::{CLOCK_LEAD_MAX, Context, FINISH_TIMEOUT, ReceiverReach};
pub use download::{Download, DownloadError};
pub use feature::Feature;
pub use file_server::FileKind;
pub use host::Host;
pub use intake::MakeRoom;
pub use local_names::{LocalName, LocalTable, missing_local_names, serve_local_names};
pub use node_problems::serve_problems;
pub use nodes::{NodeSelector, Selection, allowed_nodes, is_live, live_peers};
pub use peermon_localfile::{rename_durably, write_durably, write_durably_with};
pub use peermon_model::memory::Reservation;
pub use peermon_settings::{Authority, Draft, Edit, SilencePlace, secrets};
pub use position::Position;
pub use pull::{Pulled, Puller, Source as PullSource};
pub use readers::Readers;
pub use requester::requester;
pub use router::{Encoded, Router};
pub use settings::{Change, EditFn, Setting, Settings, SettingsMap};
pub use slots::{Slot, Slots};
pub use table::serve_table;
pub use targets::{FirstPoll, TargetState, TargetWriter, Targets};
pub use task::{blocking, on_runtime};
pub use tick::{Rounds, Ticker};
pub use tolerant::decode_tolerantly;
