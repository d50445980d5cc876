//! Generates `docs/differences.md` from the deliberate entries, and checks that it is up to date.

use crate::{Entry, Kind, List};
use std::fmt::Write;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/differences.md");

const INTRODUCTION: &str = "\
# Differences from Prometheus and Alertmanager

With one failure at a time, a peermon cluster is meant to behave like one Prometheus and one Alertmanager. This page
lists where it differs on purpose. Unless a node has failed, any other difference is a bug, and `dev/differences/known.toml` lists
the known ones. `make reference` generates this page from that file.

The [reference tests](../dev/docs/reference-tests.md) compare peermon with Prometheus 2.42 and
Alertmanager 0.25. Where Prometheus 3 differs from 2.42, peermon follows Prometheus 3.
";

fn render(list: &List) -> String {
    let mut page = String::from(INTRODUCTION);
    for entry in list.entries.iter().filter(|entry| concerns_users(entry)) {
        let Some(title) = &entry.title else {
            panic!("{} needs a title", entry.id);
        };
        let summary = entry.summary.trim();
        let reason = entry.reason.trim();
        write!(page, "\n## {title}\n\n{summary}\n\n**Why.** {reason}\n").unwrap();
    }
    page
}

/// The ageing tests find state that grows, which changes no answer or message.
fn concerns_users(entry: &Entry) -> bool {
    let is_growth = !entry.seen.is_empty() && entry.seen.iter().all(|seen| seen.suite == "ageing");
    entry.kind == Kind::Deliberate && !is_growth
}

#[test]
fn page_is_up_to_date() {
    let page = render(&List::known());
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(PATH, &page).unwrap();
    }
    let saved = std::fs::read_to_string(PATH).unwrap_or_default();
    assert!(saved == page, "{PATH} is out of date; run `make reference`");
}
