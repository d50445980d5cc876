//! A gzip (RFC 1952) encoder, shared with the build script.

use miniz_oxide::deflate::compress_to_vec;

/// Compresses `bytes` into a single gzip member. `level` ranges from 0 (none) to 10 (smallest).
pub(crate) fn gzip(bytes: &[u8], level: u8) -> Vec<u8> {
    // Header: deflate, no file name, no timestamp, unknown OS.
    let mut output = vec![0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
    output.extend(compress_to_vec(bytes, level));
    output.extend(crc(bytes).to_le_bytes());
    // ISIZE is the input length modulo 2^32.
    output.extend((bytes.len() as u32).to_le_bytes());
    output
}

/// Computes the ISO 3309 CRC-32 for the gzip trailer.
fn crc(bytes: &[u8]) -> u32 {
    !bytes
        .iter()
        .fold(!0, |crc, b| TABLE[usize::from(crc as u8 ^ b)] ^ (crc >> 8))
}

static TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut n = 0;
    while n < 256 {
        let mut c = n as u32;
        let mut bit = 0;
        while bit < 8 {
            c = if c & 1 == 1 {
                0xedb8_8320 ^ (c >> 1)
            } else {
                c >> 1
            };
            bit += 1;
        }
        table[n] = c;
        n += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::*;
    use miniz_oxide::inflate::decompress_to_vec;

    #[test]
    fn crc_matches_the_standard_check_value() {
        assert_eq!((crc(b"123456789"), crc(b"")), (0xcbf4_3926, 0));
    }

    #[test]
    fn compression_round_trips() {
        for bytes in [&b""[..], b"x", &b"abc".repeat(10_000)] {
            for level in [1, 9] {
                let output = gzip(bytes, level);
                let (body, trailer) = output[10..].split_at(output.len() - 18);
                assert_eq!(decompress_to_vec(body).expect("deflate"), bytes);
                assert_eq!(
                    trailer,
                    [crc(bytes).to_le_bytes(), (bytes.len() as u32).to_le_bytes()].concat()
                );
            }
        }
    }
}
