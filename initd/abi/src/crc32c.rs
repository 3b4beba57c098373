//! The checksum of ext4 and EROFS superblocks, and of DRBD's activity log.

/// The Castagnoli polynomial, bit-reversed.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// CRC-32C as the kernel's `crc32c(~0, …)` computes it: without the final inversion.
///
/// It works bit by bit, without a table, which is fast enough for a superblock but not for bulk
/// data.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_from(!0, bytes)
}

/// The same with another initial value.
#[must_use]
pub fn crc32c_from(seed: u32, bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| if crc & 1 == 0 { crc >> 1 } else { crc >> 1 ^ POLYNOMIAL };
    bytes.iter().fold(seed, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[cfg(test)]
mod tests {
    #[test]
    fn matches_the_standard_check_value_once_inverted() {
        assert_eq!(!super::crc32c(b"123456789"), 0xE306_9283);
    }
}
