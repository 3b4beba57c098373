//! The writing side of [`crate::crash`]. What runs at a crash neither allocates nor takes a lock.

use std::ffi::{c_int, c_void};
use std::fmt::{self, Write as _};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::panic::Location;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU32};

/// Lines in the ring; a further one replaces the oldest.
pub(crate) const SLOTS: usize = 15;
/// A longer line is cut.
pub(crate) const SLOT_BYTES: usize = 512;
pub(crate) const RING_BYTES: usize = size_of::<Ring>();
const CALLERS_MAX: usize = 24;
/// How much of a stack is searched for them.
const SEARCH_BYTES_MAX: usize = 64 << 10;
/// A stack pointer that is further from the top of its thread's stack is on another stack.
const STACK_BYTES_MAX: usize = 16 << 20;
/// At least the size of the guard below a stack.
const GUARD_BYTES: usize = 64 << 10;
const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGABRT, "SIGABRT"),
    // A trap of the compiler on arm64, where x86-64 has SIGILL.
    (libc::SIGTRAP, "SIGTRAP"),
];

#[repr(C)]
struct Ring {
    count: AtomicU32,
    _unused: [AtomicU8; SLOT_BYTES - 4],
    slots: [[AtomicU8; SLOT_BYTES]; SLOTS],
}

struct Program {
    /// Its role and version.
    label: String,
    code: Range<usize>,
    /// An address in memory less this is the address in the symbol file.
    bias: usize,
    /// An address near the top of the main thread's stack.
    main_stack: usize,
}

static RING: AtomicPtr<Ring> = AtomicPtr::new(null_mut());
static PROGRAM: OnceLock<Program> = OnceLock::new();
/// One crash can raise several signals, and only its first cause is recorded.
static IS_DYING: AtomicBool = AtomicBool::new(false);

/// Maps a file of [`RING_BYTES`], and catches the fatal signals.
pub(crate) fn attach(file: &File, label: String) -> io::Result<()> {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: a new mapping at an address that the kernel chooses.
    let ring = unsafe {
        libc::mmap(null_mut(), RING_BYTES, access, libc::MAP_SHARED, file.as_raw_fd(), 0)
    };
    if ring == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: takes a number. The kernel puts these random bytes above the first frame.
    let main_stack = unsafe { libc::getauxval(libc::AT_RANDOM) } as usize;
    let mut program = Program { label, code: 0..0, bias: 0, main_stack };
    // SAFETY: `find_code` gets the pointer that it expects, and keeps none.
    unsafe { libc::dl_iterate_phdr(Some(find_code), (&raw mut program).cast()) };
    PROGRAM.get_or_init(|| program);
    RING.store(ring.cast(), Release);
    catch_signals();
    Ok(())
}

/// Stops at the first object, which is the program itself (dl_iterate_phdr(3)).
unsafe extern "C" fn find_code(info: *mut libc::dl_phdr_info, _: usize, to: *mut c_void) -> c_int {
    // SAFETY: libc passes a valid description, and the pointer of `attach`.
    let (info, program) = unsafe { (&*info, &mut *to.cast::<Program>()) };
    // SAFETY: the description has that many headers.
    let headers = unsafe { std::slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into()) };
    program.bias = info.dlpi_addr as usize;
    let is_code =
        |it: &&libc::Elf64_Phdr| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_X != 0;
    if let Some(code) = headers.iter().find(is_code) {
        let start = program.bias + code.p_vaddr as usize;
        program.code = start..start + code.p_memsz as usize;
    }
    1
}

/// Sets the handlers, if this process has a ring.
pub(crate) fn catch_signals() {
    if RING.load(Relaxed).is_null() {
        return;
    }
    // SAFETY: all zeroes is a valid sigaction, and the handler does only what a handler may.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_signal as *const () as usize;
        // Rust gives each thread a stack for signals, so this also runs after a stack overflow.
        action.sa_flags =
            libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_RESETHAND | libc::SA_NODEFER;
        for (signal, _) in SIGNALS {
            libc::sigaction(signal, &raw const action, null_mut());
        }
    }
}

/// Gives up the ring and the handlers. *child*
pub(super) fn detach() {
    let ring = RING.swap(null_mut(), Relaxed);
    if !ring.is_null() {
        SIGNALS.iter().for_each(|(signal, _)| super::set_signal(*signal, false));
        // SAFETY: this process has one thread, and no pointer to the mapping is left.
        unsafe { libc::munmap(ring.cast(), RING_BYTES) };
    }
}

pub(crate) fn record_panic(location: Option<&Location<'_>>) {
    // A panic that unwinds may leave the process running.
    if !IS_DYING.fetch_or(cfg!(panic = "abort"), Relaxed) {
        let location = location.unwrap_or(Location::caller());
        record(format_args!("panic at {location}"), &[], &raw const location as usize);
    }
}

extern "C" fn on_signal(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: with SA_SIGINFO the kernel passes both.
    let (fault, machine) =
        unsafe { ((*info).si_addr() as usize, &(*context.cast::<libc::ucontext_t>()).uc_mcontext) };
    #[cfg(target_arch = "x86_64")]
    let (code, stack) = (
        [machine.gregs[libc::REG_RIP as usize] as usize],
        machine.gregs[libc::REG_RSP as usize] as usize,
    );
    // The caller of a function that calls no other is only in the link register.
    #[cfg(target_arch = "aarch64")]
    let (code, stack) =
        ([machine.pc as usize, (machine.regs[30] as usize).wrapping_sub(1)], machine.sp as usize);
    if !IS_DYING.swap(true, Relaxed) {
        let name = SIGNALS.iter().find(|it| it.0 == signal).map_or("", |it| it.1);
        let has_overflowed = signal == libc::SIGSEGV && fault.abs_diff(stack) < GUARD_BYTES;
        let stack = if has_overflowed { stack.saturating_add(2 * GUARD_BYTES) } else { stack };
        record(format_args!("{name}"), &code, stack);
    }
    // SAFETY: takes a number. The signal has its default action again, and ends the process.
    unsafe { libc::raise(signal) };
    // A sandbox may forbid signals.
    super::exit(128 + signal)
}

/// Writes a line with the addresses in `code`, and then the callers above `stack`.
fn record(cause: fmt::Arguments<'_>, code: &[usize], stack: usize) {
    // SAFETY: the mapping stays while the pointer is set, and holds only atomics.
    let (Some(ring), Some(program)) = (unsafe { RING.load(Relaxed).as_ref() }, PROGRAM.get())
    else {
        return;
    };
    let slot = &ring.slots[ring.count.fetch_add(1, Relaxed) as usize % SLOTS];
    slot.iter().for_each(|byte| byte.store(0, Relaxed));
    let mut line = Line { slot, bytes: 0 };
    // SAFETY: time(2) takes a null pointer.
    let time = unsafe { libc::time(null_mut()) };
    let _ = write!(line, "time={time} {}: {cause}; stack:", program.label);
    for address in code.iter().copied().chain(program.callers(stack)) {
        let _ = write!(line, " {:#x}", address.wrapping_sub(program.bias));
    }
    slot[line.bytes].store(b'\n', Release);
}

impl Program {
    /// Release builds have neither unwind tables nor frame pointers. So this lists the words on the
    /// stack that point behind a call, including those that earlier calls have left.
    fn callers(&self, stack: usize) -> impl Iterator<Item = usize> {
        // SAFETY: takes nothing. glibc keeps a thread's descriptor at the top of its stack.
        let thread_stack = unsafe { libc::pthread_self() } as usize;
        let is_top = |top: &usize| top.wrapping_sub(stack) < STACK_BYTES_MAX;
        let top = [thread_stack, self.main_stack].into_iter().find(is_top).unwrap_or(0);
        let words = (stack & !7..top & !7).step_by(8).take(SEARCH_BYTES_MAX / 8);
        // SAFETY: the address is aligned, and between this thread's stack pointer and its top.
        let words = words.map(|at| unsafe { (at as *const usize).read_volatile() });
        // The return address itself may be in the next function.
        words.filter(|word| self.follows_call(*word)).map(|word| word - 1).take(CALLERS_MAX)
    }

    fn follows_call(&self, address: usize) -> bool {
        if !self.code.contains(&address) || address < self.code.start + 8 {
            return false;
        }
        // SAFETY: these bytes are in the program's code, which is readable.
        let before = unsafe { ((address - 8) as *const [u8; 8]).read() };
        if cfg!(target_arch = "aarch64") {
            // BL or BLR.
            let instruction = (u64::from_le_bytes(before) >> 32) as u32;
            return instruction >> 26 == 0b10_0101 || instruction & 0xffff_fc1f == 0xd63f_0000;
        }
        // E8 with four bytes, or FF /2 with operands of any length.
        before[3] == 0xe8 || before.windows(2).any(|it| it[0] == 0xff && it[1] & 0x38 == 0x10)
    }
}

/// Fills a slot, except for the byte that ends the line.
struct Line<'a> {
    slot: &'a [AtomicU8; SLOT_BYTES],
    bytes: usize,
}

impl fmt::Write for Line<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (to, byte) in self.slot[self.bytes..SLOT_BYTES - 1].iter().zip(text.bytes()) {
            to.store(byte, Relaxed);
            self.bytes += 1;
        }
        Ok(())
    }
}
