//! Lays out a kernel in memory for `kexec_load(2)`, because Debian's arm64 kernels lack
//! `kexec_file_load(2)`. The rules are in Linux's Documentation/arch/arm64/booting.rst. No IO.

use std::ops::Range;

use abi::Arch;

use super::fdt;

/// The alignment of a kernel, and the largest size of a device tree.
const TWO_MIB: u64 = 2 << 20;
/// The largest page size, at which each segment begins and ends.
const PAGE_BYTES: u64 = 64 << 10;
/// Sets the registers that a kernel expects, from the two addresses behind it:
/// `ldr x0, +24; mov x1, 0; mov x2, 0; mov x3, 0; ldr x4, +16; br x4`.
const ENTRY: [u32; 6] =
    [0x5800_00c0, 0xd280_0001, 0xd280_0002, 0xd280_0003, 0x5800_0084, 0xd61f_0080];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LayoutError {
    #[error("not a kernel image for this machine")]
    NoImage,
    #[error("the firmware's device tree is damaged or too large")]
    DeviceTree,
    #[error("no {0} MiB of contiguous memory for the kernel and its initramfs")]
    NoRoom(u64),
}

/// Bytes, and the physical addresses that they get. The rest of the range is zeroed.
pub(super) type Segment = (Vec<u8>, Range<u64>);

/// What the running kernel knows of the machine.
pub(super) struct Board<'a> {
    /// `/proc/iomem`
    pub(super) memory_map: &'a str,
    /// `/sys/firmware/fdt`, which UEFI's kernel stub makes up on a machine with ACPI.
    pub(super) tree: &'a [u8],
    /// For the new kernel's address space randomisation.
    pub(super) seed: [u8; 8],
}

/// The stretches of RAM that neither firmware nor devices use.
fn free(memory_map: &str) -> Vec<Range<u64>> {
    let mut free: Vec<Range<u64>> = Vec::new();
    for (range, name) in memory_map.lines().filter_map(|line| line.split_once(" : ")) {
        let number = |hex| u64::from_str_radix(hex, 16).ok();
        let Some((start, end)) = range.trim().split_once('-') else { continue };
        let Some((start, end)) = number(start).zip(number(end)) else { continue };
        if name == "System RAM" && !range.starts_with(' ') {
            free.push(start..end + 1);
        } else if !name.starts_with("Kernel ")
            && let Some(around) = free.pop_if(|last| last.contains(&start))
        {
            free.extend([around.start..start, end + 1..around.end]);
        }
    }
    free
}

/// The segments; execution begins at the last one.
pub(super) fn segments(
    board: &Board<'_>,
    kernel: Vec<u8>,
    initrd: Vec<u8>,
    cmdline: &str,
) -> Result<[Segment; 4], LayoutError> {
    let field = |at| Some(u64::from_le_bytes(*kernel.get(at..)?.first_chunk()?));
    // Since Linux 5.8 the offset from the aligned address is 0.
    let is_image = Arch::of_kernel(&kernel) == Some(Arch::Arm64) && field(8) == Some(0);
    let size = field(16).filter(|size| is_image && *size < 1 << 30).ok_or(LayoutError::NoImage)?;
    let sizes = [size.max(kernel.len() as u64), initrd.len() as u64, TWO_MIB, PAGE_BYTES];
    let sizes = sizes.map(|size| size.next_multiple_of(PAGE_BYTES));
    let total: u64 = sizes.iter().sum();
    let fit = |range: Range<u64>| {
        Some(range.start.next_multiple_of(TWO_MIB)).filter(|start| start + total <= range.end)
    };
    let at = free(board.memory_map).into_iter().find_map(fit);
    let mut at = at.ok_or(LayoutError::NoRoom(total >> 20))?;
    let [kernel_at, initrd_at, tree_at, entry_at] = sizes.map(|size| {
        at += size;
        at - size..at
    });
    let chosen: [(&str, &[u8]); 4] = [
        ("bootargs", &[cmdline.as_bytes(), &[0]].concat()),
        ("linux,initrd-start", &initrd_at.start.to_be_bytes()),
        ("linux,initrd-end", &(initrd_at.start + initrd.len() as u64).to_be_bytes()),
        ("kaslr-seed", &board.seed),
    ];
    let tree = fdt::with_chosen(board.tree, &chosen).filter(|it| it.len() as u64 <= TWO_MIB);
    let addresses = [tree_at.start, kernel_at.start].map(u64::to_le_bytes);
    let entry = [ENTRY.map(u32::to_le_bytes).as_flattened(), addresses.as_flattened()].concat();
    let tree = tree.ok_or(LayoutError::DeviceTree)?;
    Ok([(kernel, kernel_at), (initrd, initrd_at), (tree, tree_at), (entry, entry_at)])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "\
09000000-09000fff : ARMH0011:00
40000000-41ffffff : System RAM
  40210000-4100ffff : Kernel code
  41010000-4101ffff : reserved
42000000-420fffff : reserved
42100000-7fffffff : System RAM
  42100000-4230ffff : reserved
  44000000-44ffffff : Kernel data
";

    fn lay_out(size: u64, magic: &[u8; 4]) -> Result<[Segment; 4], LayoutError> {
        let kernel = [&[0; 16][..], &size.to_le_bytes(), &[0; 32], magic, &[0; 4]].concat();
        let board = Board { memory_map: MAP, tree: &fdt::tests::sample(), seed: [7; 8] };
        segments(&board, kernel, vec![1; 100], "panic=30")
    }

    #[test]
    fn segments_avoid_reserved_memory() {
        assert_eq!(lay_out(8 << 20, b"ARM\x64").unwrap()[0].1, 0x4000_0000..0x4080_0000);
        let [kernel, initrd, tree, entry] = lay_out(40 << 20, b"ARM\x64").unwrap();
        assert_eq!((kernel.1.start, initrd.1), (0x4240_0000, 0x44c0_0000..0x44c1_0000));
        assert!(
            tree.0.windows(8).any(|it| it == 0x44c0_0064_u64.to_be_bytes()),
            "the initrd's end"
        );
        assert_eq!(entry.0[24..], [tree.1.start, kernel.1.start].map(u64::to_le_bytes).concat());
        assert_eq!(lay_out(1000 << 20, b"ARM\x64"), Err(LayoutError::NoRoom(1002)));
        assert_eq!(lay_out(8 << 20, b"HdrS"), Err(LayoutError::NoImage));
    }
}
