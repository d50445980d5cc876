//! The recent samples of one query on a source.

use crate::Node;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_model::{Point, Selector, SeriesId, Timestamp};
use peermon_promql::{Buffer, Query};

#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) query: Query,
    pub(crate) buffer: Buffer,
    /// The selectors that have had no sample, as with a misspelled name.
    unmatched: Vec<Selector>,
}

impl Input {
    pub(crate) fn new(query: &Query, node: &Node, bytes_max: usize) -> Input {
        let mut buffer = Buffer::new(query, bytes_max).expect("the plan has checked the query");
        buffer.set_node(&node.name, &node.labels);
        buffer.set_host_targets(&node.host_targets);
        Input {
            query: query.clone(),
            unmatched: buffer.selectors(),
            buffer,
        }
    }

    /// Returns whether each selector has had a sample.
    pub(crate) fn is_matched(&self) -> bool {
        self.unmatched.is_empty()
    }

    /// Adds a sample, and returns whether the query selects it.
    pub(crate) fn push(&mut self, point: &Point) -> bool {
        let is_selected = self.buffer.push(point);
        if is_selected {
            self.unmatched
                .retain(|selector| !selector.matches(&point.series.key));
        }
        is_selected
    }

    /// Lists the requests that fill the windows, each with the index of its selector.
    pub(crate) fn windows(&self, time: Timestamp) -> impl Iterator<Item = (usize, ReadWindow)> {
        let reads = self.buffer.missing(time.as_millis()).into_iter();
        reads.map(|read| {
            let request = ReadWindow {
                samples_only_of: None,
                start: read.start,
                end: read.end,
                selector: read.selector,
            };
            (read.index, request)
        })
    }

    pub(crate) fn restore(&mut self, selector: usize, window: &WindowSeries) {
        self.buffer
            .restore(selector, &window.series, &window.rollups, &window.samples);
    }

    /// Ends the series that no longer exist, whose end markers may have been lost.
    pub(crate) fn end_missing(&mut self, time: Timestamp, exists: impl Fn(SeriesId) -> bool) {
        // A series that was only restored has no producer, and its ID is not one of the bus.
        let ends: Vec<_> = self
            .buffer
            .series()
            .filter(|series| series.producer.is_some() && !exists(series.id))
            .map(|series| Point::end(series.clone(), time))
            .collect();
        for end in &ends {
            self.buffer.push(end);
        }
    }
}
