//! DEFLATE with a preset dictionary of common facts, which halves the variable part of a record.

use super::{Malformed, put_fact};
use miniz_oxide::deflate::core::{
    CompressorOxide, TDEFLFlush, compress_to_output, create_comp_flags_from_zip_params,
    deflate_flags,
};
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::{DecompressorOxide, decompress, inflate_flags};
use peermon_model::Value;
use std::sync::LazyLock;

/// Maximum uncompressed size in bytes, as a defence against decompression bombs.
pub(crate) const UNCOMPRESSED_MAX: usize = 4_096;
/// Compression level (0 to 10) and window bits (negative for raw DEFLATE).
const DEFLATE_PARAMS: (i32, i32) = (9, -15);

/// Code, instance and value of typical facts. The most common come last, where back-references are
/// shortest.
///
/// **This list is part of the wire format.** Changing it requires a new record format number.
const COMMON_FACTS: &[(u8, &str, &str)] = &[
    (7, "", "AMD EPYC 7763 64-Core Processor"),
    (8, "", "Rocky Linux 9.5 (Blue Onyx)"),
    (8, "", "Red Hat Enterprise Linux 9.4 (Plow)"),
    (9, "", "5.14.0-503.el9_5.x86_64"),
    (15, "", "8"),
    (18, "", "NVIDIA A100-SXM4-80GB"),
    (18, "", "NVIDIA H100 80GB HBM3"),
    (18, "", "NVIDIA GeForce RTX 4090"),
    (30, "ib0", "200000000000"),
    (30, "enp65s0f0np0", "100000000000"),
    (30, "enp65s0f1np1", "25000000000"),
    (31, "enp65s0f0np0", "mlx5_core 5.14.0-"),
    (32, "enp65s0f0np0", "22.41.1000 (MT_0000000359)"),
    (33, "enp65s0f0np0", "9000"),
    (2, "", "16"),
    (3, "", "8"),
    (4, "", "1"),
    (7, "", "Intel(R) Core(TM) i7-12700 CPU @ 3.60GHz"),
    (7, "", "AMD Ryzen 9 5950X 16-Core Processor"),
    (8, "", "Ubuntu 22.04.5 LTS"),
    (8, "", "Ubuntu 24.04.1 LTS"),
    (9, "", "5.15.0-130-generic"),
    (9, "", "6.8.0-51-generic"),
    (10, "", "aarch64"),
    (30, "eth0", "1000000000"),
    (31, "eth0", "e1000e 6.8.0-51-generic"),
    (31, "eth0", "r8169 6.8.0-51-generic"),
    (31, "eth0", "igb 6.8.0-51-generic"),
    (31, "eth0", "virtio_net 1.0.0"),
    (31, "eth0", "ixgbe 6.8.0-51-generic"),
    (31, "eth0", "i40e 6.8.0-51-generic"),
    (7, "", "Intel(R) Xeon(R) Gold 6230 CPU @ 2.10GHz"),
    (8, "", "Debian GNU/Linux 13 (trixie)"),
    (8, "", "Debian GNU/Linux 12 (bookworm)"),
    (9, "", "6.1.0-30-amd64"),
    (10, "", "x86_64"),
    (11, "", "docker"),
    (11, "", "kvm"),
    (11, "", "none"),
    (14, "", "0.1.0"),
    (30, "eno1", "10000000000"),
    (30, "eno2", "10000000000"),
    (33, "eno1", "1500"),
    (33, "eno2", "1500"),
    (34, "eno1", "full"),
    (34, "eno2", "full"),
    (40, "", "bbr"),
    (40, "", "cubic"),
    (41, "", "4096 131072 6291456"),
    (42, "", "4096 16384 4194304"),
    (43, "", "212992"),
    (44, "", "212992"),
    (45, "", "fq_codel"),
    (46, "", "scaling timestamps sack"),
    (50, "", "10.0.0.1 192.168.1.1 172.17.0.1 fd00::1"),
];

/// [`COMMON_FACTS`] in record encoding.
static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::new();
    for (code, instance, text) in COMMON_FACTS {
        let value = text
            .parse()
            .map_or_else(|_| Value::text(text), Value::Number);
        put_fact(&mut out, *code, instance, &value);
    }
    out
});

/// Compresses the variable part of a record.
pub(crate) fn deflate(data: &[u8]) -> Vec<u8> {
    // A dynamic Huffman table costs more than it saves on such short input.
    let flags = create_comp_flags_from_zip_params(DEFLATE_PARAMS.0, DEFLATE_PARAMS.1, 0)
        | deflate_flags::TDEFL_FORCE_ALL_STATIC_BLOCKS;
    let mut compressor = CompressorOxide::new(flags);
    let mut out = Vec::with_capacity(data.len());

    compress_to_output(&mut compressor, &DICTIONARY, TDEFLFlush::Sync, |_| true);
    compress_to_output(&mut compressor, data, TDEFLFlush::Finish, |bytes| {
        out.extend_from_slice(bytes);
        true
    });
    out
}

/// Decompresses the output of [`deflate`].
pub(crate) fn inflate(compressed: &[u8]) -> Result<Vec<u8>, Malformed> {
    let dictionary = &*DICTIONARY;
    let mut out = vec![0; dictionary.len() + UNCOMPRESSED_MAX];
    out[..dictionary.len()].copy_from_slice(dictionary);

    let flags = inflate_flags::TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
    let (status, _, written) = decompress(
        &mut DecompressorOxide::new(),
        compressed,
        &mut out,
        dictionary.len(),
        flags,
    );
    if status != TINFLStatus::Done {
        return Err(Malformed("cannot decompress record"));
    }
    out.truncate(dictionary.len() + written);
    Ok(out.split_off(dictionary.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A changed dictionary breaks records from older nodes and requires a new `FORMAT`.
    #[test]
    fn dictionary_is_unchanged() {
        let checksum = DICTIONARY
            .iter()
            .fold(0_u64, |h, b| h.wrapping_mul(31).wrapping_add(u64::from(*b)));
        assert_eq!(
            (DICTIONARY.len(), checksum),
            (1_142, 3_331_904_904_376_958_397)
        );
    }

    proptest! {
        #[test]
        fn compression_round_trips(
            mut data in prop::collection::vec(any::<u8>(), 0..1_000),
            from in 0..500_usize,
        ) {
            data.extend(DICTIONARY.iter().skip(from).take(300));
            prop_assert_eq!(inflate(&deflate(&data)).expect("valid stream"), data);
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = inflate(&bytes);
        }
    }

    #[test]
    fn decompression_bomb_is_rejected() {
        assert!(inflate(&deflate(&vec![0; UNCOMPRESSED_MAX])).is_ok());
        assert!(inflate(&deflate(&vec![0; UNCOMPRESSED_MAX + 1])).is_err());
    }
}
