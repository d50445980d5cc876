//! Copies history to external systems and reads it back.
//!
//! Each node's embedded store acts as the queue. An export keeps only its position in that store,
//! so it resumes after an outage of any length, in order.

mod archive;
mod config;
mod cursor;
mod exporter;
mod federate;
mod imported;
mod position;
mod readers;
mod remote_read;
mod remote_write;

pub use imported::{AppliedRemoteWrites, ApplyRemoteWrites, RemoteWrite};

use archive::Archive;
use config::{Export, Exports};
use exporter::Exporter;
use exporter::merged::Sender;
use futures_util::future::join_all;
use imported::Stored;
use peermon_relabel::{SITE_LABELS, SiteLabels};
use peermon_runtime::{Context, Feature};

/// External stores and writers, and Prometheus's federation, remote read and remote write.
pub const FEATURE: Feature = Feature {
    name: "export",
    options: &[&[config::EXPORTS], remote_write::Receiver::OPTIONS],
    start,
};

fn start(cx: &Context) {
    let archive = Archive::register(cx);
    federate::register(cx);
    remote_read::register(cx);
    remote_write::register(cx);
    cx.router.call(cx, imported::apply);
    let positions = position::Positions::register(cx);
    cx.supervise("export", cx, move |cx| {
        run(cx, archive.clone(), positions.clone())
    });
}

fn site_labels(cx: &Context) -> SiteLabels {
    cx.settings
        .watch()
        .borrow()
        .get(SITE_LABELS, "")
        .unwrap_or_default()
}

/// Runs the configured exports, and restarts them when their configuration changes.
async fn run(cx: Context, archive: Archive, positions: position::Positions) {
    let mut config = cx.host.config();
    let mut settings = cx.settings.watch();
    loop {
        let current = config.borrow().get("export").cloned();
        let Exports(tables) = cx.config("export");
        let build = |options| Export::new(options).expect("tables are validated");
        let exports: Vec<_> = tables.into_iter().map(build).collect();
        archive.set_store(exports.iter().find_map(|export| export.store.clone()));

        let stored = Stored::list(&cx);
        let local = exports
            .into_iter()
            .filter(|export| !export.options.read_only);
        let mut writing = Vec::from_iter(local.map(|export| (export, None)));
        for one in &stored {
            if let Some((mut export, senders, imported)) = one.start(&cx) {
                let replica = positions
                    .open(&cx, &export.name, senders, export.writer)
                    .await;
                export.writer = replica.clone();
                writing.push((export, Some(Sender::new(replica, imported))));
            }
        }
        let exporters = async {
            join_all(
                writing
                    .into_iter()
                    .map(|(export, sender)| Exporter::new(&cx, export).run(sender)),
            )
            .await;
            std::future::pending::<()>().await;
        };
        let changed = async {
            config
                .wait_for(|new| new.get("export") != current.as_ref())
                .await
                .is_ok()
        };
        let edited = async {
            while settings.changed().await.is_ok() {
                if Stored::list(&cx) != stored {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            () = exporters => {}
            true = changed => {}
            true = edited => {}
        }
    }
}
