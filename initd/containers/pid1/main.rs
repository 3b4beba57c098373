//! The built-in init, which is PID 1 of a container. It forwards signals, reaps orphans and exits
//! with the program.
//!
//! A program that exits on the stop signal may have been a shell without `exec`. The server that it
//! started then gets the same signal and the rest of the grace period, which the shim measures.
//!
//! It is a separate program of a few hundred bytes without any library, so containers may inspect
//! it like any other init: `/proc/1/fd/1` is the container's output (cron jobs write there), and
//! `/proc/1/exe` holds only this code. `build.rs` builds it, and the shim executes it from a sealed
//! memfd (`launch::small_init`).
//!
//! Its arguments are its name and the program's PID. All signals are already blocked, so earlier
//! ones are pending. It writes the program's raw wait status to descriptor 4, and one more byte if
//! the program left processes behind.
#![no_std]
#![no_main]

use core::arch::{asm, global_asm};
use core::mem::MaybeUninit;

#[cfg(target_arch = "x86_64")]
global_asm!(
    ".globl _start",
    "_start:",
    "xor ebp, ebp",
    "mov rdi, rsp",
    "and rsp, -16",
    "call {main}",
    "ud2",
    main = sym main
);
#[cfg(target_arch = "aarch64")]
global_asm!(".globl _start", "_start:", "mov x29, xzr", "mov x0, sp", "bl {main}", "brk #1", main = sym main);

/// Numbers of system calls (asm/unistd_64.h, asm-generic/unistd.h).
#[cfg(target_arch = "x86_64")]
mod nr {
    pub const WRITE: usize = 1;
    pub const WAIT4: usize = 61;
    pub const KILL: usize = 62;
    pub const GETPID: usize = 39;
    pub const RT_SIGTIMEDWAIT: usize = 128;
    pub const PRCTL: usize = 157;
    pub const EXIT_GROUP: usize = 231;
}
#[cfg(target_arch = "aarch64")]
mod nr {
    pub const WRITE: usize = 64;
    pub const EXIT_GROUP: usize = 94;
    pub const KILL: usize = 129;
    pub const GETPID: usize = 172;
    pub const RT_SIGTIMEDWAIT: usize = 137;
    pub const PRCTL: usize = 167;
    pub const WAIT4: usize = 260;
}

const SIGCHLD: isize = 17;
const WNOHANG: usize = 1;
const PR_SET_NAME: usize = 15;
const PR_SET_CHILD_SUBREAPER: usize = 36;
const SI_QUEUE: i32 = -1;
const REPORT: usize = 4;
static ALL_SIGNALS: u64 = u64::MAX;

/// `siginfo_t` (asm-generic/siginfo.h).
#[repr(C, align(8))]
struct Info {
    signal: i32,
    errno: i32,
    code: i32,
    _pad: i32,
    pid: i32,
    _rest: [i32; 27],
}

/// A system call of at most four arguments.
fn call(nr: usize, a: usize, b: usize, c: usize, d: usize) -> isize {
    let answer: isize;
    // SAFETY: callers pass numbers, and pointers to what lives longer than the call.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        asm!("syscall", inlateout("rax") nr as isize => answer, in("rdi") a, in("rsi") b, in("rdx") c, in("r10") d,
            lateout("rcx") _, lateout("r11") _);
    }
    // SAFETY: as above.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        asm!("svc #0", in("x8") nr, inlateout("x0") a as isize => answer, in("x1") b, in("x2") c, in("x3") d);
    }
    answer
}

fn exit(code: i32) -> ! {
    loop {
        call(nr::EXIT_GROUP, code as usize, 0, 0, 0);
    }
}

/// Reaps one child and returns its PID; 0 if none has exited, negative if there are no children.
fn reap(status: &mut i32) -> isize {
    call(nr::WAIT4, usize::MAX, status as *mut i32 as usize, WNOHANG, 0)
}

extern "C" fn main(stack: *const usize) -> ! {
    // SAFETY: the kernel puts the number of arguments there, then pointers to them (execve(2)).
    let (count, mut digits) = unsafe { (*stack, *stack.add(2) as *const u8) };
    if count != 2 {
        exit(127);
    }
    let mut program: isize = 0;
    // SAFETY: arguments end with a zero.
    unsafe {
        while *digits != 0 {
            program = program * 10 + (*digits - b'0') as isize;
            digits = digits.add(1);
        }
    }
    call(nr::PRCTL, PR_SET_NAME, c"init".as_ptr() as usize, 0, 0);
    // In a shared PID namespace, other containers must not receive this container's signals.
    let group = if call(nr::GETPID, 0, 0, 0, 0) == 1 { -1 } else { -program };
    if group != -1 {
        call(nr::PRCTL, PR_SET_CHILD_SUBREAPER, 1, 0, 0);
    }
    let mut stop = 0;
    loop {
        let signal = next_signal(&mut stop);
        if signal > 0 && signal != SIGCHLD {
            send(program, signal);
        }
        if signal != SIGCHLD {
            continue;
        }
        let mut status = 0;
        loop {
            let pid = reap(&mut status);
            if pid == program {
                end(status, stop, group);
            }
            if pid <= 0 {
                break;
            }
        }
    }
}

/// Waits for the next signal. A stop signal is saved in `stop`; it is recognised as queued
/// (`sys::pidfd_stop`) by a sender outside this PID namespace.
fn next_signal(stop: &mut isize) -> isize {
    let mut info = MaybeUninit::<Info>::uninit();
    let all = &raw const ALL_SIGNALS as usize;
    let signal = call(nr::RT_SIGTIMEDWAIT, all, info.as_mut_ptr() as usize, 0, 8);
    if signal > 0 {
        // SAFETY: the kernel has filled it in.
        let info = unsafe { info.assume_init_ref() };
        if info.code == SI_QUEUE && info.pid == 0 {
            *stop = signal;
        }
    }
    signal
}

/// Returns whether any process got the signal. A negative target is a process group, and -1 is all
/// other processes.
fn send(to: isize, signal: isize) -> bool {
    call(nr::KILL, to as usize, signal as usize, 0, 0) == 0
}

/// Reaps the program's exited descendants, and returns whether any remain.
fn others_left() -> bool {
    let mut status = 0;
    loop {
        match reap(&mut status) {
            0 => return true,
            pid if pid < 0 => return false,
            _ => {}
        }
    }
}

/// Exits after the program. The kernel then kills the rest of the PID namespace; this happens at
/// once unless the container is being stopped.
fn end(status: i32, mut stop: isize, group: isize) -> ! {
    // The program's children were reparented to this process before its exit was reported.
    let left = others_left();
    let waits = left && stop != 0 && send(group, stop);
    let report: u64 = status as u32 as u64 | 1 << 32;
    let told = 4 + (left && !waits) as usize;
    call(nr::WRITE, REPORT, &raw const report as usize, told, 0);
    while waits && others_left() && send(group, 0) {
        let signal = next_signal(&mut stop);
        if signal > 0 && signal != SIGCHLD {
            send(group, signal);
        }
    }
    // The exit code follows the shell's convention.
    let signal = status & 0x7f;
    exit(if signal == 0 { status >> 8 & 0xff } else { 128 + signal })
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    exit(127)
}
