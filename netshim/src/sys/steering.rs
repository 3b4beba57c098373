//! The programs by which the kernel gives each packet to a worker. They depend only on the packet,
//! so a flow stays with its worker, and in order.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd as _, OwnedFd};

use super::{check, setsockopt};
use crate::session::LANES_PER_WORKER;

/// Chooses a socket of a `SO_REUSEPORT` group (socket(7)): the sender's worker, plus the peer's
/// bits in the session's index times the sender's number of workers. So a flow has the same worker
/// on two equal nodes, and the flows of smaller nodes are spread.
pub(crate) fn steer_datagrams(socket: &impl AsRawFd, sockets: u32) -> io::Result<()> {
    use libc::{BPF_ABS, BPF_ADD, BPF_ALU, BPF_AND, BPF_B, BPF_LD, BPF_MISC, BPF_MOD, BPF_RET};
    // linux/filter.h.
    const RETURN_A: u32 = 0x10;
    const COPY_TO_X: (u32, u32) = (BPF_MISC, 0);
    let load = |byte| (BPF_LD | BPF_B | BPF_ABS, byte);
    let program = [
        load(14),
        (BPF_ALU | libc::BPF_RSH, 1),
        (BPF_ALU | BPF_AND, 15),
        (BPF_ALU | BPF_ADD, 1),
        COPY_TO_X,
        load(6),
        (BPF_ALU | BPF_AND, 15),
        (BPF_ALU | libc::BPF_MUL | libc::BPF_X, 0),
        COPY_TO_X,
        load(15),
        (BPF_ALU | libc::BPF_RSH, LANES_PER_WORKER.ilog2()),
        (BPF_ALU | BPF_ADD | libc::BPF_X, 0),
        (BPF_ALU | BPF_MOD, sockets),
        (BPF_RET | RETURN_A, 0),
    ];
    let program = program.map(|(code, k)| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k });
    // The kernel copies the program during the call, and does not write to it.
    let program =
        libc::sock_fprog { len: program.len() as u16, filter: program.as_ptr().cast_mut() };
    setsockopt(socket, libc::SOL_SOCKET, libc::SO_ATTACH_REUSEPORT_CBPF, &program)
}

/// An eBPF instruction: the operation, the destination and source registers, a jump's distance and
/// a constant (the kernel's Documentation/bpf/standardization/instruction-set.rst).
#[repr(C)]
struct Instruction(u8, u8, i16, i32);

const fn op(code: u8, (to, from): (u8, u8), jump: i16, constant: i32) -> Instruction {
    let registers = if cfg!(target_endian = "little") { from << 4 | to } else { to << 4 | from };
    Instruction(code, registers, jump, constant)
}

// Loads from the packet into register 0, at a constant offset or at one in a register.
const LOAD_WORD: u8 = 0x20;
const LOAD_HALF: u8 = 0x28;
const LOAD_BYTE: u8 = 0x30;
const LOAD_HALF_AT: u8 = 0x48;
// Operations with a constant, and with a register.
const MULTIPLY: u8 = 0x24;
const AND: u8 = 0x54;
const SHIFT_RIGHT: u8 = 0x74;
const SET: u8 = 0xb4;
const AND_REGISTER: u8 = 0x5f;
const XOR_REGISTER: u8 = 0xaf;
const COPY: u8 = 0xbf;
const JUMP: u8 = 0x05;
const JUMP_IF_EQUAL: u8 = 0x15;
const JUMP_IF_ANY_BIT: u8 = 0x45;
const JUMP_UNLESS_EQUAL: u8 = 0x55;
const JUMP_IF_ABOVE_REGISTER: u8 = 0x2d;
const EXIT: u8 = 0x95;

/// Goes by the higher of a packet's ports. That is nearly always the client's, which also decides
/// its shard of the connection table. If both are 32768 or more, as with gRPC's 50051, either may
/// be the server's, so both count. Packets without ports go by their source, as do fragments and
/// DNS queries, which one worker must see together.
const TUN_PROGRAM: [Instruction; 35] = [
    op(COPY, (6, 1), 0, 0),
    op(LOAD_BYTE, (0, 0), 0, 0),
    op(JUMP_IF_ANY_BIT, (0, 0), 9, 0x20),
    // IPv4. Register 7 gets the header's length, 8 the source, and 0 the protocol.
    op(AND, (0, 0), 0, 15),
    op(MULTIPLY, (0, 0), 0, 4),
    op(COPY, (7, 0), 0, 0),
    op(LOAD_WORD, (0, 0), 0, 12),
    op(COPY, (8, 0), 0, 0),
    op(LOAD_HALF, (0, 0), 0, 6),
    op(JUMP_IF_ANY_BIT, (0, 0), 21, 0x3fff),
    op(LOAD_BYTE, (0, 0), 0, 9),
    op(JUMP, (0, 0), 4, 0),
    // IPv6.
    op(SET, (7, 0), 0, 40),
    op(LOAD_WORD, (0, 0), 0, 20),
    op(COPY, (8, 0), 0, 0),
    op(LOAD_BYTE, (0, 0), 0, 6),
    // The ports.
    op(JUMP_IF_EQUAL, (0, 0), 1, libc::IPPROTO_TCP),
    op(JUMP_UNLESS_EQUAL, (0, 0), 13, libc::IPPROTO_UDP),
    op(LOAD_HALF_AT, (0, 7), 0, 2),
    op(JUMP_IF_EQUAL, (0, 0), 11, 53),
    op(COPY, (9, 0), 0, 0),
    op(LOAD_HALF_AT, (0, 7), 0, 0),
    op(COPY, (1, 0), 0, 0),
    op(AND_REGISTER, (1, 9), 0, 0),
    op(JUMP_IF_ANY_BIT, (1, 0), 3, 0x8000),
    op(JUMP_IF_ABOVE_REGISTER, (0, 9), 3, 0),
    op(COPY, (0, 9), 0, 0),
    op(JUMP, (0, 0), 1, 0),
    op(XOR_REGISTER, (0, 9), 0, 0),
    op(SHIFT_RIGHT, (0, 0), 0, 1),
    op(EXIT, (0, 0), 0, 0),
    // Fibonacci hashing. The kernel takes either result modulo the number of queues.
    op(COPY, (0, 8), 0, 0),
    op(MULTIPLY, (0, 0), 0, 0x9e37_79b9_u32.cast_signed()),
    op(SHIFT_RIGHT, (0, 0), 0, 20),
    op(EXIT, (0, 0), 0, 0),
];

/// Chooses a TUN's queue by [`TUN_PROGRAM`]. The kernel's own choice follows the queue that a
/// flow's replies are written to, so flows between two nodes would wander for ever.
pub(crate) fn steer_tun(tun: BorrowedFd<'_>) -> io::Result<()> {
    /// The first fields of `union bpf_attr` for `BPF_PROG_LOAD` (bpf(2)).
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
    }
    const PROG_LOAD: libc::c_int = 5;
    const SOCKET_FILTER: u32 = 1;
    let program = TUN_PROGRAM;
    let (count, instructions) = (program.len() as u32, program.as_ptr() as u64);
    let load = Load { kind: SOCKET_FILTER, count, instructions, license: c"".as_ptr() as u64 };
    // SAFETY: the kernel reads `load`, and what it points to, during the call.
    let fd = unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &raw const load, size_of::<Load>()) };
    // SAFETY: the fd is new and ours.
    let program = unsafe { OwnedFd::from_raw_fd(check(fd as libc::c_int)?) };
    // SAFETY: the request reads one int behind the pointer, which outlives the call.
    check(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETSTEERINGEBPF, &program.as_raw_fd()) })
        .map(drop)
}
