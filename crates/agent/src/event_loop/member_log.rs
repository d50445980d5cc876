//! Logs every membership change, combining bursts so that they cannot overflow the log queue.

use peermon_model::{MemberState, NodeId, NodeName};

/// Changes between two flushes that each get their own line.
const INDIVIDUAL_LINES_MAX: usize = 20;
/// Changes per combined line, which keeps the line below syslog's usual limit of 8 KiB.
const BATCH_MAX: usize = 100;

/// Writes membership changes to the log in the order in which they occur.
#[derive(Debug, Default)]
pub(super) struct MemberLog {
    individual_lines: usize,
    batch: Vec<String>,
}

impl MemberLog {
    /// Logs a change, immediately or by the next [`Self::flush`].
    pub(super) fn record(&mut self, name: &NodeName, id: NodeId, state: MemberState) {
        if self.individual_lines < INDIVIDUAL_LINES_MAX {
            self.individual_lines += 1;
            tracing::info!(%name, id = %id.short(), %state, "member state changed");
            return;
        }

        self.batch.push(format!("{name}={state}"));
        if self.batch.len() >= BATCH_MAX {
            self.write_batch();
        }
    }

    /// Writes the pending changes. Call about once a second and at shutdown.
    pub(super) fn flush(&mut self) {
        self.write_batch();
        self.individual_lines = 0;
    }

    fn write_batch(&mut self) {
        if !self.batch.is_empty() {
            tracing::info!(members = self.batch.join(" "), "member states changed");
            self.batch.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn every_simultaneous_failure_is_logged() {
        // With a single subscriber, `tracing` lets other test threads disable a call site.
        let _second = tracing::Dispatch::new(tracing_subscriber::registry());

        for (failures, lines) in [(2, 2), (2_000, 40)] {
            let dir = TempDir::new();
            let path = dir.path().join("log");
            let file = std::fs::File::create(&path).expect("create log file");
            let names: Vec<NodeName> = (0..failures)
                .map(|i| format!("node{i:04}").parse().expect("valid name"))
                .collect();

            let subscriber = tracing_subscriber::fmt().with_writer(file).finish();
            tracing::subscriber::with_default(subscriber, || {
                let mut log = MemberLog::default();
                for name in &names {
                    log.record(name, NodeId([0; 32]), MemberState::Down);
                }
                log.flush();
            });

            let text = std::fs::read_to_string(path).expect("read log file");
            assert!(names.iter().all(|name| text.contains(name.as_str())));
            assert_eq!(text.lines().count(), lines);
        }
    }
}
