//! Writes one page from several smaller or finer ones, in short steps.

use crate::error::Result;
use crate::head::Head;
use crate::page::key::metric_of;
use crate::page::{Author, NewFile, Page, PageWriter, Rows, Selection, is_smaller_as_minutes};
use crate::read::{Group, Snapshot, Walk, as_recorded, records_of};
use parking_lot::Mutex;
use peermon_page_log::{Choice, Content, Number, Numbers, PageInfo, Tier};
use peermon_platform::clock::instant;
use peermon_timeseries::{Bucket, Mode, Resampler};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

/// A merge in progress. Dropping it deletes its file.
#[derive(Debug)]
pub(crate) struct Merge {
    sources: Vec<Page>,
    input: Input,
    tier: Tier,
    numbers: Numbers,
    /// Whether the numbers of each source follow those of the one before, so that one source can be read at a time.
    is_in_order: bool,
    rows: Rows,
    writer: PageWriter,
    file: NewFile,
}

#[derive(Debug)]
enum Input {
    Series(Box<Walk>),
    Records(VecDeque<Choice<Page>>),
}

impl Merge {
    /// Starts to merge `pages`. If a `head` has their samples, it reads that instead.
    pub(crate) fn new(
        info: PageInfo,
        pages: Vec<Choice<Page>>,
        head: Option<Arc<Mutex<Head>>>,
        file: NewFile,
    ) -> Result<Merge> {
        let sources = Vec::from_iter(pages.iter().map(|choice| choice.page.clone()));
        let is_in_order =
            sources.is_sorted_by(|a, b| a.info().numbers.last() < b.info().numbers.first());
        let input = if info.content == Content::Samples {
            let snapshot = Snapshot {
                pages: if head.is_some() { Vec::new() } else { pages },
                head,
                ..Snapshot::default()
            };
            let walk = Walk::new(&snapshot, Some(&info.part), Selection::all(), i64::MIN)?;
            Input::Series(Box::new(walk))
        } else {
            Input::Records(pages.into())
        };
        Ok(Merge {
            sources,
            input,
            tier: info.tier(),
            is_in_order,
            numbers: info.numbers.clone(),
            rows: Rows::default(),
            writer: PageWriter::new(info),
            file,
        })
    }

    /// Returns the size of the file so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.file.body_bytes()
    }

    pub(crate) fn sources(&self) -> &[Page] {
        &self.sources
    }

    /// Merges until soon after `deadline`, and returns whether it is ready to finish.
    pub(crate) fn advance(&mut self, deadline: Instant) -> Result<bool> {
        loop {
            match &mut self.input {
                Input::Series(walk) => match walk.next()? {
                    Some(group) => self.add_series(&group)?,
                    None if walk.is_done() => return Ok(true),
                    None => {}
                },
                Input::Records(pages) => match pages.pop_front() {
                    Some(page) => records_of(&page, |record| self.writer.add_record(&record))?,
                    None => return Ok(true),
                },
            }
            let output = self.writer.take_output();
            if !output.is_empty() {
                self.file.write(&output)?;
            }
            if instant() >= deadline {
                return Ok(false);
            }
        }
    }

    /// Signs the page. See [`NewFile::finish`] for `is_durable`.
    pub(crate) fn finish(mut self, author: &Author, is_durable: bool) -> Result<Page> {
        // The next page follows the last end marker, which a rollup may leave out.
        if let Some(last) = self.sources.iter().map(|page| page.info().last).max() {
            self.writer.extend_to(last);
        }
        let (header, rest) = self.writer.finish(author);
        self.file.write(&rest)?;
        let signed = header.sign(&*author.keys);
        Ok(self.file.finish(header, &signed, is_durable)?)
    }

    /// Only one series is decoded at a time.
    fn add_series(&mut self, group: &Group) -> Result<()> {
        let series_type = group.series_type();
        let mode = Mode::rollup(metric_of(&group.key), series_type.kind);
        let mut rollups = Resampler::new(mode, self.tier.width(), i64::MIN..i64::MAX);
        let rows = &mut self.rows;
        rows.clear();
        let mut add = |number, bucket| match self.tier {
            Tier::Hour => add_to_rollups(&mut rollups, &mut rows.numbers, number, bucket),
            // A new head does not know the last sample of the one before it.
            _ if rows
                .buckets
                .last()
                .is_some_and(|last| is_repeat(last, &bucket)) => {}
            _ => rows.push(number, bucket),
        };
        // A large head becomes several pages.
        let is_wanted = |number| self.numbers.contains(number);
        if self.is_in_order {
            for hit in &group.hits {
                hit.rows(&(0..Number::MAX), |number, bucket| {
                    if is_wanted(number) {
                        add(number, bucket);
                    }
                })?;
            }
        } else {
            let all = as_recorded(&group.hits, |number, _| is_wanted(number))?;
            all.into_iter()
                .for_each(|(number, _, bucket)| add(number, bucket));
        }

        if self.tier == Tier::Minute && is_smaller_as_minutes(&rows.buckets) {
            let samples = std::mem::take(rows);
            for (number, bucket) in samples.numbers.into_iter().zip(samples.buckets) {
                add_to_rollups(&mut rollups, &mut rows.numbers, number, bucket);
            }
        }
        if rollups.bucket_count() > 0 {
            rows.buckets = rollups.finish();
        }
        self.writer.add_series(&group.key, &series_type, rows);
        Ok(())
    }
}

/// Adds a bucket, and makes `numbers` have that of each rollup's last sample.
fn add_to_rollups(
    rollups: &mut Resampler,
    numbers: &mut Vec<Number>,
    number: Number,
    bucket: Bucket,
) {
    rollups.push(bucket);
    numbers.truncate(rollups.bucket_count().saturating_sub(1));
    numbers.push(number);
}

fn is_repeat(previous: &Bucket, sample: &Bucket) -> bool {
    let previous = Some((previous.time, previous.last));
    peermon_timeseries::next_time(previous, sample.time, sample.last).is_none()
}
