//! Encodes the history of another system as pages. It needs no access to the store meanwhile.

use crate::error::{ImportError, Result};
use crate::page::key::encode_key;
use crate::page::{
    Author, NewFile, Page, PageWriter, Rows, SeriesType, digest, is_smaller_as_minutes,
};
use peermon_model::names::IMPORT_SOURCE;
use peermon_model::{Kind, Principal, SeriesKey, Unit};
use peermon_page_log::{
    Content, Encoding, ImportId, Level, Number, PageInfo, ROLLUP_PERCENT_MAX, Tier,
};
use peermon_timeseries::{Bucket, Mode, Resampler};
use std::ops::Range;

/// A page of imported samples that is being written. Dropping it deletes its file.
///
/// See [`Store::start_import`](crate::Store::start_import).
#[derive(Debug)]
pub struct ImportedPage {
    pub(crate) id: ImportId,
    pub(crate) seconds: Range<u32>,
    encoder: Encoder,
    file: NewFile,
}

/// Measures the space that imported series would take in each tier.
#[derive(Debug)]
pub struct ImportSizer([Encoder; Tier::ALL.len()]);

#[derive(Debug)]
struct Encoder {
    millis: Range<i64>,
    tier: Tier,
    writer: PageWriter,
    last_key: Box<[u8]>,
}

/// Returns the ID of the server that has this name or address.
pub fn import_id(origin: &str) -> ImportId {
    let mut hash = digest::start();
    hash.update(origin.as_bytes());
    let hash = digest::finish(hash);
    ImportId(u64::from_be_bytes(std::array::from_fn(|index| hash[index])))
}

/// Returns bytes that sort in the order in which an [`ImportedPage`] takes its series.
pub fn import_order(key: &SeriesKey) -> Box<[u8]> {
    encode_key(key, false)
}

impl ImportedPage {
    /// See [`PageInfo::follows`] for `follows`.
    pub(crate) fn new(
        id: ImportId,
        seconds: Range<u32>,
        follows: i64,
        file: NewFile,
    ) -> ImportedPage {
        ImportedPage {
            encoder: Encoder::new(id, &seconds, follows, Tier::Raw),
            id,
            seconds,
            file,
        }
    }

    /// Adds those samples and end markers of a series that are in the page's period, and returns
    /// their number. Their times are Unix milliseconds, and must ascend.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, or the series is not next in [`import_order`].
    pub fn add(&mut self, key: &SeriesKey, samples: &[(i64, f64)]) -> Result<usize> {
        let count = self.encoder.add(key, samples)?;
        self.file.write(&self.encoder.writer.take_output())?;
        Ok(count)
    }

    /// Signs the page and waits for the disk. Returns `None` if it has no sample.
    pub(crate) fn finish(mut self, author: &Author) -> Result<Option<Page>> {
        if self.encoder.writer.is_empty() {
            return Ok(None);
        }
        let (header, rest) = self.encoder.writer.finish(author);
        self.file.write(&rest)?;
        let signed = header.sign(&*author.keys);
        Ok(Some(self.file.finish(header, &signed, true)?))
    }
}

impl ImportSizer {
    /// Starts to measure a page for these Unix seconds.
    pub fn new(seconds: &Range<u32>) -> ImportSizer {
        ImportSizer(Tier::ALL.map(|tier| Encoder::new(ImportId(0), seconds, 0, tier)))
    }

    /// Adds a series like [`ImportedPage::add`].
    ///
    /// # Errors
    ///
    /// Fails if the series is not next in [`import_order`].
    pub fn add(&mut self, key: &SeriesKey, samples: &[(i64, f64)]) -> Result<usize> {
        self.0
            .iter_mut()
            .try_fold(0, |_, encoder| encoder.add(key, samples))
    }

    /// Returns the bytes of the samples, of what remains of them after their retention, and of their 1-hour rollups.
    pub fn finish(self) -> [u64; 3] {
        let author = Author::unsigned();
        let [samples, minutes, hours] = self.0.map(|encoder| encoder.writer.finish(&author).0.info);
        let remaining = match samples.encoding {
            Some(Encoding::Chunks { rollup_percent, .. })
                if rollup_percent > ROLLUP_PERCENT_MAX =>
            {
                &samples
            }
            _ => &minutes,
        };
        [samples.bytes, remaining.bytes, hours.bytes]
    }
}

impl Encoder {
    fn new(id: ImportId, seconds: &Range<u32>, follows: i64, tier: Tier) -> Encoder {
        let level: Level = *tier.levels().end();
        let info = PageInfo {
            part: id.part(),
            content: Content::Samples,
            level,
            numbers: (seconds.start.into()..seconds.end.into()).into(),
            first: 0,
            last: 0,
            created: seconds.start.into(),
            rows: 0,
            bytes: 0,
            follows,
            list: None,
            encoding: None,
        };
        Encoder {
            millis: i64::from(seconds.start) * 1000..i64::from(seconds.end) * 1000,
            tier,
            writer: PageWriter::new(info),
            last_key: Box::default(),
        }
    }

    fn add(&mut self, key: &SeriesKey, samples: &[(i64, f64)]) -> Result<usize> {
        let encoded = import_order(key);
        if encoded <= self.last_key {
            return Err(ImportError::Unordered.into());
        }
        // Prometheus stores no types.
        let kind = match key.metric.ends_with("_total") {
            true => Kind::Counter,
            false => Kind::Gauge,
        };

        let within = samples
            .iter()
            .filter(|(time, _)| self.millis.contains(time));
        let mut buckets = Vec::from_iter(within.map(|&(time, value)| Bucket::sample(time, value)));
        let count = buckets.len();
        if self.tier == Tier::Hour || (self.tier == Tier::Minute && is_smaller_as_minutes(&buckets))
        {
            let mut rollups =
                Resampler::new(Mode::Rollup(kind), self.tier.width(), self.millis.clone());
            buckets.into_iter().for_each(|bucket| rollups.push(bucket));
            buckets = rollups.finish();
        }

        let numbers = Vec::from_iter(buckets.iter().map(|bucket| (bucket.time / 1000) as Number));
        let series_type = SeriesType {
            unit: Unit::None,
            kind,
            producer: Some(Principal::Source(IMPORT_SOURCE.into())),
            flags: 0,
        };
        self.writer
            .add_series(&encoded, &series_type, &Rows { buckets, numbers });
        self.last_key = encoded;
        Ok(count)
    }
}
