//! Machines tell much the same of themselves. Packed against what is common, the text of a record takes half as much.

use super::{Malformed, record};
use miniz_oxide::deflate::core::{
    CompressorOxide, TDEFLFlush, compress_to_output, create_comp_flags_from_zip_params, deflate_flags,
};
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::{DecompressorOxide, decompress, inflate_flags};
use peermon_model::Value;
use std::sync::LazyLock;

/// Unpacked bytes of one record at most: of what its limits let pass, and no more for who makes a bomb of it.
pub(crate) const PLAIN_MAX: usize = 4_096;
/// How hard to try, 0 to 10, and raw deflate.
const LEVEL: (i32, i32) = (9, -15);

/// Facts by code and instance, of machines of three kinds, each in a record's order; the commonest last, where they are cheapest to
/// point at. **Part of the wire format**: with another list here, records need another number of their format.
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

/// As they stand in a record.
static COMMON: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::new();
    for (code, instance, text) in COMMON_FACTS {
        let value = text.parse().map_or_else(|_| Value::text(text), Value::Number);
        record::put_fact(&mut out, *code, instance, &value);
    }
    out
});

/// Packs what is as a record's text.
pub(crate) fn pack(plain: &[u8]) -> Vec<u8> {
    // a code made for so short a text would be longer than what it saves
    let flags = create_comp_flags_from_zip_params(LEVEL.0, LEVEL.1, 0) | deflate_flags::TDEFL_FORCE_ALL_STATIC_BLOCKS;
    let mut deflate = CompressorOxide::new(flags);
    let mut out = Vec::with_capacity(plain.len());
    compress_to_output(&mut deflate, &COMMON, TDEFLFlush::Sync, |_| true);
    compress_to_output(&mut deflate, plain, TDEFLFlush::Finish, |bytes| {
        out.extend_from_slice(bytes);
        true
    });
    out
}

/// What [`pack`] packed.
pub(crate) fn unpack(packed: &[u8]) -> Result<Vec<u8>, Malformed> {
    let common = &*COMMON;
    let mut out = vec![0; common.len() + PLAIN_MAX];
    out[..common.len()].copy_from_slice(common);
    let flags = inflate_flags::TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
    let (status, _, written) = decompress(&mut DecompressorOxide::new(), packed, &mut out, common.len(), flags);
    if status != TINFLStatus::Done {
        return Err(Malformed("a record that cannot be unpacked"));
    }
    out.truncate(common.len() + written);
    Ok(out.split_off(common.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// If this fails, so would every record of nodes of the former version: give records another `FORMAT`.
    #[test]
    fn what_is_common_belongs_to_the_format() {
        let sum = COMMON.iter().fold(0_u64, |h, b| h.wrapping_mul(31).wrapping_add(u64::from(*b)));
        assert_eq!((COMMON.len(), sum), (1_142, 3_331_904_904_376_958_397));
    }

    proptest! {
        #[test]
        fn all_comes_back(mut plain in prop::collection::vec(any::<u8>(), 0..1_000), from in 0..500_usize) {
            plain.extend(COMMON.iter().skip(from).take(300));
            prop_assert_eq!(unpack(&pack(&plain)).expect("it was packed"), plain);
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = unpack(&bytes);
        }
    }

    #[test]
    fn a_bomb_is_refused() {
        assert!(unpack(&pack(&vec![0; PLAIN_MAX])).is_ok());
        assert!(unpack(&pack(&vec![0; PLAIN_MAX + 1])).is_err());
    }
}
