//! Copies pages of history from nodes to one destination.

use crate::config::Export;
use crate::cursor::{Cursor, Cursors};
use futures_util::future::join_all;
use peermon_api::archive::{LogPage, ReadLog};
use peermon_backends::Error;
use peermon_model::NodeId;
use peermon_runtime::{CLOCK_LEAD_MAX, Context, is_live, now};
use std::time::Duration;

/// Nodes whose pages are read concurrently and held in memory.
const PAGES_MAX: usize = 16;
/// Ends a write to a server that accepted the connection and then stopped responding.
const WRITE_TIMEOUT: Duration = Duration::from_mins(1);

/// One running export.
pub(crate) struct Exporter {
    cx: Context,
    export: Export,
    cursors: Cursors,
    /// The latest problem of the current round.
    problem: Option<String>,
}

impl Exporter {
    pub(crate) fn new(cx: &Context, export: Export) -> Exporter {
        let directory = cx.host.state_dir().join("export").join(&export.name);
        let cursors = Cursors::new(directory, now() - export.options.backfill);
        Exporter {
            cx: cx.clone(),
            export,
            cursors,
            problem: None,
        }
    }

    /// Exports until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            let is_behind = self.round().await.unwrap_or_else(|error| {
                self.cx.count("export.failed_writes", 1);
                self.problem = Some(format!("cannot write, will retry: {error}"));
                false
            });
            self.cx.set_problem(&self.component(), self.problem.take());
            if !is_behind {
                tokio::time::sleep(self.export.options.interval).await;
            }
        }
    }

    /// Copies one page from each node. Returns whether any node has another page ready.
    async fn round(&mut self) -> Result<bool, Error> {
        let mut is_behind = false;
        for nodes in self.nodes().chunks(PAGES_MAX) {
            let mut pages = Vec::new();
            let results = join_all(nodes.iter().map(|(id, name)| self.read(*id, name))).await;
            for ((_, name), result) in nodes.iter().zip(results) {
                match result {
                    Ok(page) => pages.push((name.as_str(), page)),
                    Err(error) => {
                        self.problem = Some(format!("cannot read the history of {name}: {error}"));
                    }
                }
            }
            is_behind |= pages.iter().any(|(_, page)| page.more);

            // Stores prefer large writes. For others, one node's bad data must not affect the rest.
            let size = if self.export.store.is_some() {
                PAGES_MAX
            } else {
                1
            };
            for batch in pages.chunks_mut(size) {
                self.write(batch).await?;
            }
        }
        Ok(is_behind)
    }

    fn nodes(&mut self) -> Vec<(NodeId, String)> {
        let Some(selector) = &self.export.options.nodes else {
            return vec![(self.cx.host.id(), self.cx.host.name())];
        };
        let table = self.cx.host.table();
        let nodes = selector
            .require(&table)
            .inspect_err(|error| self.problem = Some(error.to_string()));
        let live = nodes.into_iter().flatten().filter(|node| is_live(node));
        live.map(|node| (node.record.id, node.record.name.to_string()))
            .collect()
    }

    async fn read(&self, id: NodeId, name: &str) -> Result<LogPage, peermon_api::Error> {
        let cursor = self.cursors.get(name).await;
        let request = ReadLog {
            selectors: self.export.options.metrics.clone(),
            from: cursor.from,
        };
        let mut page = self.cx.peer_call(id, &request).await?;
        // The position never moves back, and would outlast the node that set it.
        if page.next > now() + CLOCK_LEAD_MAX {
            return Err(peermon_api::Error::Unavailable(
                "its clock is more than a day ahead; correct it".into(),
            ));
        }
        if page.next <= cursor.from {
            (page.next, page.more) = (cursor.from, false);
        }
        cursor.limit(&mut page);
        Ok(page)
    }

    /// Writes the pages together, and advances their cursors unless the write must be retried.
    async fn write(&mut self, pages: &mut [(&str, LogPage)]) -> Result<(), Error> {
        let mut merged = LogPage::default();
        for (node, page) in &mut *pages {
            merged.series.append(&mut page.series);
            merged.events.append(&mut page.events);
            let from = self.cursors.get(node).await.from;
            self.save(
                node,
                Cursor {
                    from,
                    pending: Some(page.next),
                },
            )
            .await;
        }

        let samples = merged
            .series
            .iter()
            .map(|series| series.points.len() as u64)
            .sum();
        if samples > 0 || !merged.events.is_empty() {
            match tokio::time::timeout(WRITE_TIMEOUT, self.export.writer.write(&merged)).await {
                Ok(Ok(())) => self.cx.count("export.samples", samples),
                Ok(Err(Error::Invalid(reason))) => {
                    self.cx.count("export.dropped.rejected", samples);
                    self.problem = Some(format!("skipped a batch of {samples} samples: {reason}"));
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(Error::Unavailable("timed out".into())),
            }
        }

        for (node, page) in pages {
            self.save(
                node,
                Cursor {
                    from: page.next,
                    pending: None,
                },
            )
            .await;
        }
        Ok(())
    }

    async fn save(&mut self, node: &str, cursor: Cursor) {
        if let Err(error) = self.cursors.set(node, cursor).await {
            self.problem = Some(format!(
                "cannot save the position in the state directory: {error}"
            ));
        }
    }

    fn component(&self) -> String {
        format!("export.{}", self.export.name)
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.cx.set_problem(&self.component(), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn node_cannot_move_its_position_far_into_the_future() {
        let cluster = Cluster::new(2, &[]);
        let cx = cluster.node(0);
        let peer = cluster.node(1);
        peer.router.peer_call(&(), |(), _, _: ReadLog| async {
            Ok(LogPage {
                next: now() + CLOCK_LEAD_MAX * 2,
                ..LogPage::default()
            })
        });

        let options = serde_json::from_str(r#"{"command": ["true"]}"#).expect("valid options");
        let export = Export::new(options, cx.bus.builtin()).expect("a valid export");
        let page = Exporter::new(&cx, export).read(peer.host.id(), "n1").await;
        assert!(page.is_err_and(|error| error.to_string().contains("ahead")));
    }
}
