//! The sections of a small page whose values are [frames](peermon_timeseries::frame).
//!
//! The page's list has a block of [`Expectations`] for each block of keys. A section has a *shape* for each of those
//! series, which names its timeline and counts its samples, and one frame with all values.
//!
//! The series of one target are sampled together, so they nearly always have the same shape. The page has the
//! usual shape of each target once, and a section has only the bits in which a series differs from that.

use super::key::target_of;
use super::{Block, SECTION_SERIES_MAX};
use crate::error::{Error, Result};
use foldhash::fast::RandomState;
use peermon_timeseries::Bucket;
use peermon_timeseries::chunk::{decode_integers, encode_integers};
use peermon_timeseries::frame::{Forecast, Frame};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The first byte of a section. It differs from that of any other block.
const FRAME: u8 = 3;
/// A section ends with the series that takes it beyond this many values.
const VALUES_MAX: usize = 4096;

/// What a list says about consecutive series, besides their keys.
#[derive(Debug, Default)]
pub(super) struct Expectations {
    /// The Unix millisecond from which the forecasts count.
    pub(super) origin: i64,
    pub(super) forecasts: Vec<Forecast>,
    /// The index of each series' target among those of the list.
    targets: Vec<u32>,
}

/// Numbers the targets of a list.
#[derive(Default)]
pub(super) struct Targets<'a>(HashMap<&'a [u8], u32, RandomState>);

/// The blocks that a section needs besides its own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context {
    /// In the list.
    pub(super) expectations: Block,
    /// The usual shape of each target.
    pub(super) shapes: Block,
}

/// Encodes the sections of one page.
#[derive(Debug, Default)]
pub(super) struct FrameWriter {
    /// The shape of each target's first series.
    usual: Vec<i64>,
    /// The open section.
    differences: Vec<i64>,
    frame: Frame,
}

/// A decoded section.
#[derive(Debug)]
pub(super) struct FrameBlock {
    pub(super) timelines: Vec<u32>,
    /// Where the values of each series start, and where those of the last end.
    pub(super) offsets: Vec<u32>,
    pub(super) frame: Frame,
}

#[derive(Serialize, Deserialize)]
struct EncodedExpectations<'a> {
    origin: i64,
    forecasts: &'a [u8],
    targets: &'a [u8],
}

#[derive(Serialize, Deserialize)]
struct EncodedSection<'a> {
    kind: u8,
    shapes: &'a [u8],
    frame: &'a [u8],
}

impl Expectations {
    pub(super) fn new(origin: i64) -> Expectations {
        Expectations {
            origin,
            ..Expectations::default()
        }
    }

    pub(super) fn push<'a>(&mut self, key: &'a [u8], forecast: Forecast, known: &mut Targets<'a>) {
        let next = known.0.len() as u32;
        self.targets
            .push(*known.0.entry(target_of(key)).or_insert(next));
        self.forecasts.push(forecast);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let targets = Vec::from_iter(self.targets.iter().copied().map(i64::from));
        let encoded = EncodedExpectations {
            origin: self.origin,
            forecasts: &Forecast::encode_all(&self.forecasts),
            targets: &encode_integers(&targets),
        };
        postcard::to_vec(&encoded).expect("a vector accepts all writes")
    }

    /// Also returns the memory of the result.
    pub(super) fn parse(bytes: &[u8]) -> Result<(Expectations, usize)> {
        let encoded: EncodedExpectations<'_> = postcard::from_bytes(bytes)?;
        let forecasts = Forecast::decode_all(encoded.forecasts).ok_or(Error::Malformed)?;
        let targets = decode_integers(encoded.targets).ok_or(Error::Malformed)?;
        if forecasts.len() != targets.len() || targets.len() > SECTION_SERIES_MAX {
            return Err(Error::Malformed);
        }
        let size = size_of_val(forecasts.as_slice()) + 4 * targets.len();
        let expectations = Expectations {
            origin: encoded.origin,
            forecasts,
            targets: targets.into_iter().map(|index| index as u32).collect(),
        };
        Ok((expectations, size))
    }
}

impl FrameWriter {
    /// Adds the series at a position of `expected`. Series must come in the order of the list.
    pub(super) fn add(
        &mut self,
        expected: &Expectations,
        position: usize,
        timeline: u32,
        samples: &[Bucket],
    ) {
        let shape = i64::from(timeline) << 32 | samples.len() as i64;
        let target = expected.targets[position] as usize;
        if target == self.usual.len() {
            self.usual.push(shape);
        }
        self.differences.push(shape ^ self.usual[target]);
        let samples = samples.iter().map(|one| (one.time, one.last));
        self.frame
            .push(expected.forecasts[position], expected.origin, samples);
    }

    pub(super) fn is_full(&self) -> bool {
        self.frame.len() >= VALUES_MAX
    }

    /// Ends the section. Returns its block and its number of series, unless it has no sample.
    pub(super) fn end_section(&mut self) -> Option<(Vec<u8>, usize)> {
        let differences = std::mem::take(&mut self.differences);
        let frame = Some(std::mem::take(&mut self.frame)).filter(|frame| !frame.is_empty())?;
        let encoded = EncodedSection {
            kind: FRAME,
            shapes: &encode_integers(&differences),
            frame: &frame.encode(),
        };
        let bytes = postcard::to_vec(&encoded).expect("a vector accepts all writes");
        Some((bytes, differences.len()))
    }

    /// Returns the block of [`Context::shapes`].
    pub(super) fn finish(self) -> Vec<u8> {
        encode_integers(&self.usual)
    }
}

impl FrameBlock {
    /// Decodes a section whose first series is at the position `start` of `expected`.
    pub(super) fn parse(
        bytes: &[u8],
        expected: &Expectations,
        start: usize,
        usual: &[i64],
    ) -> Option<FrameBlock> {
        let encoded: EncodedSection<'_> = postcard::from_bytes(bytes).ok()?;
        let differences = decode_integers(encoded.shapes).filter(|_| encoded.kind == FRAME)?;
        let targets = expected.targets.get(start..)?.get(..differences.len())?;
        let mut timelines = Vec::with_capacity(targets.len());
        let mut offsets = Vec::with_capacity(targets.len() + 1);
        let mut offset = 0_u32;
        offsets.push(offset);
        for (difference, target) in differences.into_iter().zip(targets) {
            let shape = difference ^ usual.get(*target as usize)?;
            timelines.push((shape >> 32) as u32);
            offset = offset.checked_add(shape as u32)?;
            offsets.push(offset);
        }
        let frame = Frame::decode(encoded.frame).filter(|frame| frame.len() == offset as usize)?;
        Some(FrameBlock {
            timelines,
            offsets,
            frame,
        })
    }
}

/// Decodes the block of [`Context::shapes`], and also returns its memory.
pub(super) fn parse_shapes(bytes: &[u8]) -> Result<(Vec<i64>, usize)> {
    let shapes = decode_integers(bytes).ok_or(Error::Malformed)?;
    let size = size_of_val(shapes.as_slice());
    Ok((shapes, size))
}
