//! Decodes samples in the Native format, which a server writes much faster than any format of rows.
//!
//! A response is a sequence of blocks. Each has the numbers of its columns and rows, and then the name, type and values
//! of each column.

use crate::backend::SampleVisitor;
use peermon_api::archive::RecorderId;
use peermon_model::{Timestamp, float};

/// Visits the samples of the first block, and returns its size in bytes.
///
/// The columns must be the ID, the time, the value, whether that is an end marker, and the recorder. Returns `None` if
/// `data` does not begin with a whole such block.
pub(super) fn read_block(data: &[u8], visit: &mut SampleVisitor<'_>) -> Option<usize> {
    let mut rest = data;
    number(&mut rest).filter(|columns| *columns == 5)?;
    let rows = number(&mut rest)?;
    let ids = column(&mut rest, "Int64", rows)?;
    let times = column(&mut rest, "Int64", rows)?;
    let values = column(&mut rest, "Float64", rows)?;
    let are_ends = column(&mut rest, "UInt8", rows)?;
    let recorders = column(&mut rest, "UInt32", rows)?;

    for row in 0..rows {
        let value = match are_ends[row] {
            [0] => f64::from_le_bytes(values[row]),
            _ => float::STALE,
        };
        visit(
            i64::from_le_bytes(ids[row]),
            Timestamp(i64::from_le_bytes(times[row])),
            value,
            RecorderId(u32::from_le_bytes(recorders[row])),
        );
    }
    Some(data.len() - rest.len())
}

fn column<'a, const BYTES: usize>(
    data: &mut &'a [u8],
    kind: &str,
    rows: usize,
) -> Option<&'a [[u8; BYTES]]> {
    let _name = string(data)?;
    string(data).filter(|found| *found == kind.as_bytes())?;
    Some(data.split_off(..rows.checked_mul(BYTES)?)?.as_chunks().0)
}

fn string<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = number(data)?;
    data.split_off(..length)
}

fn number(data: &mut &[u8]) -> Option<usize> {
    prost::decode_length_delimiter(data).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_block_is_read() {
        let block = [
            &b"\x05\x01\x01a\x05Int64"[..],
            &7_i64.to_le_bytes(),
            b"\x01b\x05Int64",
            &9_i64.to_le_bytes(),
            b"\x01c\x07Float64",
            &0.5_f64.to_le_bytes(),
            b"\x01d\x05UInt8\x00\x01e\x06UInt32",
            &3_u32.to_le_bytes(),
        ]
        .concat();
        let mut samples = Vec::new();
        let mut visit = |id, time, value, recorder| samples.push((id, time, value, recorder));
        for length in 0..block.len() {
            assert_eq!(read_block(&block[..length], &mut visit), None);
        }
        assert_eq!(read_block(b"Code: 159. DB::Exception", &mut visit), None);
        assert_eq!(read_block(&block, &mut visit), Some(block.len()));
        assert_eq!(samples, [(7, Timestamp(9), 0.5, RecorderId(3))]);
    }
}
