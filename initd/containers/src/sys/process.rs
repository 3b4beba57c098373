//! Making processes: clones, spawned programs, and a process that only sleeps.

use std::convert::Infallible;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};

use rustix::io::Errno;

use super::signal::signal_set;
use super::{
    Result, block_signals, check, dup_to, errno, kill, permitted_caps, reap_pidfd, set_caps,
};

/// The libc crate's constant of this name is cut to 32 bits, which leaves nothing of it.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// `clone3` without CLONE_VM: the child has a copy of the memory, so it may read everything that
/// the parent prepared. It runs `child` and nothing else. Returns the child's PID here and its
/// pidfd.
///
/// Shims have one thread; in a process with several the child could find a lock held for ever,
/// which is why nothing that runs there allocates.
pub fn clone(
    flags: u64,
    cgroup: Option<BorrowedFd<'_>>,
    child: impl FnOnce() -> Infallible,
) -> Result<(u32, OwnedFd)> {
    let mut pidfd: RawFd = -1;
    // SAFETY: all zeroes is a valid clone_args.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = flags | libc::CLONE_PIDFD as u64;
    args.pidfd = &raw mut pidfd as u64;
    // With CLONE_PARENT the child inherits this process's exit signal.
    if flags & libc::CLONE_PARENT as u64 == 0 {
        args.exit_signal = libc::SIGCHLD as u64;
    }
    if let Some(fd) = cgroup {
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = fd.as_raw_fd() as u64;
    }
    // SAFETY: `args` and `pidfd` outlive the call; without CLONE_VM the child runs on its own copy
    // of this stack, and it never leaves this function.
    let pid = check(unsafe { libc::syscall(libc::SYS_clone3, &raw mut args, size_of_val(&args)) })?;
    if pid == 0 {
        // Only a shim is forked as a sibling. Other children may come within a pod's reach.
        if flags & libc::CLONE_PARENT as u64 == 0 {
            super::crash::detach();
        }
        // This never returns.
        child();
    }
    // SAFETY: the kernel has put a new descriptor there, which nobody else knows.
    let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
    Ok((pid as u32, pidfd))
}

/// The arguments of a spawned process, and its errno if `execve` fails. It lives on the suspended
/// spawner's stack.
struct SpawnArgs<'a> {
    path: &'a CStr,
    argv: &'a Strings,
    envp: &'a Strings,
    stdin: RawFd,
    stdout: RawFd,
    errno: c_int,
}

const SPAWN_STACK_BYTES: usize = 64 << 10;
const CHILD_STACK_BYTES: usize = 16 << 10;

/// The child of [`spawn`]. Its memory is the spawner's, which is suspended until this executes or
/// ends.
extern "C" fn spawned(arg: *mut SpawnArgs<'_>) -> ! {
    // SAFETY: the spawner keeps it alive and does not run.
    let what = unsafe { &mut *arg };
    let ready = dup_to(what.stdin, 0, false).and_then(|()| dup_to(what.stdout, 1, false));
    // The clone has reset the handlers, so unblocking runs none of our code.
    block_signals(false);
    let failed = match ready {
        Ok(()) => execve(what.path, what.argv, what.envp),
        Err(e) => e,
    };
    what.errno = failed.raw_os_error();
    exit(127)
}

/// Executes a program as a child in a cgroup without copying this process, however large it is and
/// however many threads it has. Standard error is shared; every descriptor but 0, 1 and 2 must be
/// close-on-exec.
pub fn spawn(
    path: &CStr,
    argv: &Strings,
    envp: &Strings,
    stdin: BorrowedFd<'_>,
    stdout: BorrowedFd<'_>,
    cgroup: Option<BorrowedFd<'_>>,
) -> Result<OwnedFd> {
    let mut stack = vec![0u8; SPAWN_STACK_BYTES];
    let top = (stack.as_mut_ptr() as usize + SPAWN_STACK_BYTES) & !15;
    let bottom = (stack.as_mut_ptr() as usize + 15) & !15;
    let mut pidfd: RawFd = -1;
    // SAFETY: all zeroes is a valid clone_args.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags =
        (libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_PIDFD) as u64 | CLONE_CLEAR_SIGHAND;
    args.pidfd = &raw mut pidfd as u64;
    args.exit_signal = libc::SIGCHLD as u64;
    args.stack = bottom as u64;
    args.stack_size = (top - bottom) as u64;
    if let Some(fd) = cgroup {
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = fd.as_raw_fd() as u64;
    }
    let mut what = SpawnArgs {
        path,
        argv,
        envp,
        stdin: stdin.as_raw_fd(),
        stdout: stdout.as_raw_fd(),
        errno: 0,
    };
    let all = signal_set(true);
    let mut before = signal_set(false);
    // SAFETY: both sets are valid. No signal is handled on the child's stack or in its memory.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before) };
    // SAFETY: the child runs `spawned` on its own stack and never comes back here; this thread is
    // suspended meanwhile, so everything it is given stays as it is. `args` is right for clone3.
    let r = unsafe {
        let args = [&raw mut args as usize, size_of::<libc::clone_args>(), 0];
        clone_call(libc::SYS_clone3, args, spawned, &raw mut what)
    };
    // SAFETY: puts the mask back.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut()) };
    drop(stack);
    if r < 0 {
        return Err(Errno::from_raw_os_error(-(r as i32)));
    }
    // SAFETY: the kernel has put a new descriptor there, which nobody else knows.
    let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
    if what.errno != 0 {
        while let Err(Errno::INTR) = reap_pidfd(pidfd.as_fd(), true) {}
        return Err(Errno::from_raw_os_error(what.errno));
    }
    Ok(pidfd)
}

/// Handlers of the child are set to default. The libc crate's constant is cut like
/// CLONE_INTO_CGROUP's.
const CLONE_CLEAR_SIGHAND: u64 = 0x1_0000_0000;

/// `clone` or `clone3` with a new stack, and in the child a call of `f(arg)` on it. A wrapper that
/// returned in the child would return into the parent's frames. Gives the PID or a negative errno.
///
/// # Safety
/// `args` are right for the call `nr` and name a stack; `f` must not return, and everything it uses
/// outlives it.
#[cfg(target_arch = "x86_64")]
unsafe fn clone_call<T>(
    nr: libc::c_long,
    args: [usize; 3],
    f: extern "C" fn(*mut T) -> !,
    arg: *mut T,
) -> isize {
    let r: isize;
    // SAFETY: see above; the registers that a system call changes are declared.
    unsafe {
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "xor ebp, ebp",
            "mov rdi, r12",
            "call r13",
            "ud2",
            "2:",
            inlateout("rax") nr as isize => r,
            in("rdi") args[0],
            in("rsi") args[1],
            in("rdx") args[2],
            in("r10") 0,
            in("r8") 0,
            in("r12") arg,
            in("r13") f,
            lateout("rcx") _,
            lateout("r11") _,
        );
    }
    r
}

/// As for the other architecture.
///
/// # Safety
/// As there.
#[cfg(target_arch = "aarch64")]
unsafe fn clone_call<T>(
    nr: libc::c_long,
    args: [usize; 3],
    f: extern "C" fn(*mut T) -> !,
    arg: *mut T,
) -> isize {
    let r: isize;
    // SAFETY: see above.
    unsafe {
        std::arch::asm!(
            "svc #0",
            "cbnz x0, 2f",
            "mov x29, xzr",
            "mov x0, x20",
            "blr x21",
            "brk #1",
            "2:",
            in("x8") nr,
            inlateout("x0") args[0] => r,
            in("x1") args[1],
            in("x2") args[2],
            in("x3") 0,
            in("x4") 0,
            in("x20") arg,
            in("x21") f,
        );
    }
    r
}

/// The task for the child of [`beside`]. It lives on the parent's stack, which outlasts the child.
struct Task<'a, T> {
    f: fn(&T) -> Infallible,
    arg: &'a T,
}

extern "C" fn run<T>(task: *mut Task<'_, T>) -> ! {
    // SAFETY: the parent keeps it alive and does not write to it.
    let task = unsafe { &*task };
    match (task.f)(task.arg) {}
}

/// Starts a child that runs `f(arg)` in this process's memory, without copying it, and calls `then`
/// with its PID. `then` should execute a program; if it returns, the child is killed. This is for a
/// container's init, which has one thread and whose filter may deny `clone3`. *child*
pub fn beside<T, R>(f: fn(&T) -> Infallible, arg: &T, then: impl FnOnce(u32) -> R) -> Result<R> {
    let mut stack = [const { std::mem::MaybeUninit::<u8>::uninit() }; CHILD_STACK_BYTES];
    let top = (stack.as_mut_ptr() as usize + CHILD_STACK_BYTES) & !15;
    let flags = (libc::CLONE_VM | libc::SIGCHLD) as usize;
    let mut task = Task { f, arg };
    // SAFETY: the child runs `f` on a stack of its own and never comes back here. Stack and task
    // stay as they are until it is gone: either this process executes a program, and leaves this
    // memory to the child, or the child is killed below.
    let r = unsafe { clone_call(libc::SYS_clone, [flags, top, 0], run, &raw mut task) };
    if r < 0 {
        return Err(Errno::from_raw_os_error(-(r as i32)));
    }
    let result = then(r as u32);
    // SAFETY: takes numbers, and a null pointer where a status would go.
    unsafe {
        libc::kill(r as i32, libc::SIGKILL);
        libc::waitpid(r as i32, std::ptr::null_mut(), 0);
    }
    std::hint::black_box((&mut stack, &mut task));
    Ok(result)
}

/// Waits until all others have closed the other end of a pipe; `own` is this process's copy of that
/// end. *child*
pub fn wait_for_hangup(pipe: RawFd, own: RawFd) {
    let mut byte = 0u8;
    // SAFETY: numbers that only this process's own code knows, then a read into this stack.
    unsafe {
        libc::close(own);
        while libc::read(pipe, (&raw mut byte).cast(), 1) < 0
            && *libc::__errno_location() == libc::EINTR
        {}
    }
}

/// `_exit`. *child*
pub fn exit(code: i32) -> ! {
    // SAFETY: ends the process without running anything else.
    unsafe { libc::_exit(code) }
}

/// A null-terminated array of pointers to strings that it owns, as `execve` wants.
pub struct Strings {
    _owned: Vec<std::ffi::CString>,
    pointers: Vec<*const c_char>,
}

impl Strings {
    /// Strings with a NUL byte inside are left out: callers have checked.
    pub fn new(items: impl IntoIterator<Item = String>) -> Self {
        let owned: Vec<_> =
            items.into_iter().filter_map(|s| std::ffi::CString::new(s).ok()).collect();
        let mut pointers: Vec<_> = owned.iter().map(|s| s.as_ptr()).collect();
        pointers.push(std::ptr::null());
        Self { _owned: owned, pointers }
    }
}

/// Returns only when it failed. *child*
pub fn execve(path: &CStr, argv: &Strings, envp: &Strings) -> Errno {
    // SAFETY: both arrays are null-terminated and own what they point to.
    unsafe { libc::execve(path.as_ptr(), argv.pointers.as_ptr(), envp.pointers.as_ptr()) };
    errno()
}

/// Executes the built-in init for the child `program`. It gets the program's environment, which
/// cron jobs read from `/proc/1/environ`. Returns only on failure. *child*
pub fn become_init(file: &CStr, program: u32, envp: &Strings) -> Errno {
    let mut digits = [0u8; 11];
    let (mut rest, mut at) = (program, digits.len() - 1);
    while at > 0 {
        at -= 1;
        if let Some(digit) = digits.get_mut(at) {
            *digit = b'0' + (rest % 10) as u8;
        }
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    let text: *const c_char = digits.get(at..).unwrap_or_default().as_ptr().cast();
    let argv = [c"init".as_ptr(), text, std::ptr::null()];
    // SAFETY: both arrays are null-terminated, and so are the strings; all of it lives longer than
    // the call.
    unsafe { libc::execve(file.as_ptr(), argv.as_ptr(), envp.pointers.as_ptr()) };
    errno()
}

/// This thread acts as another user, with all its rights, until this is dropped.
struct ActingAs {
    /// The saved `PR_SET_DUMPABLE` value, which the kernel clears on every id change.
    dumpable: c_int,
}

impl ActingAs {
    fn new(uid: u32) -> Result<Self> {
        // SAFETY: takes numbers only.
        let dumpable = unsafe { libc::prctl(libc::PR_GET_DUMPABLE, 0, 0, 0, 0) };
        let acting = Self { dumpable };
        // SAFETY: takes numbers only. The system call changes this thread alone; the C library's
        // function would change all.
        check(unsafe { libc::syscall(libc::SYS_setresuid, -1, uid, -1) })?;
        // Leaving id 0 takes the effective capabilities; they are still permitted.
        let permitted = permitted_caps()?;
        set_caps(permitted, permitted)?;
        Ok(acting)
    }
}

impl Drop for ActingAs {
    fn drop(&mut self) {
        // SAFETY: take numbers only. The saved id is still 0, so that going back cannot be refused.
        unsafe {
            libc::syscall(libc::SYS_setresuid, -1, 0, -1);
            if self.dumpable == 1 {
                libc::prctl(libc::PR_SET_DUMPABLE, 1, 0, 0, 0);
            }
        }
    }
}

/// A process that does nothing in a new user namespace, sharing our memory so that it costs nothing
/// to make. It sleeps in a read from a pipe until it is killed.
pub struct Sleeper {
    pub pid: u32,
    stack: *mut c_void,
}

const SLEEPER_STACK_BYTES: usize = 16 << 10;

/// `word` holds the descriptor to read from and, in its upper half, the parent's PID.
extern "C" fn sleeper(word: *mut c_void) -> c_int {
    let mut byte = 0u8;
    let (hold, parent) = (word as usize as u32 as RawFd, (word as usize >> 32) as i32);
    // SAFETY: numbers, then a read into this stack. It does not return while who made it lives
    // (this process holds the write end too, and all signals but SIGKILL are blocked), so errno,
    // which it shares with that thread, is not written.
    unsafe {
        // It has a copy of every descriptor, including listening sockets, so it must not outlive a
        // killed parent.
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        if libc::getppid() == parent {
            libc::read(hold, (&raw mut byte).cast(), 1);
        }
    }
    0
}

impl Sleeper {
    /// Starts a sleeper that reads from `hold`, a pipe that is never written. The namespace belongs
    /// to `owner`, to whom the kernel also charges its inotify instances, timers, message queues
    /// and namespaces.
    pub fn start(hold: BorrowedFd<'_>, owner: u32) -> Result<Self> {
        // SAFETY: a fresh private mapping.
        let stack = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                SLEEPER_STACK_BYTES,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_STACK,
                -1,
                0,
            )
        };
        if stack == libc::MAP_FAILED {
            return Err(errno());
        }
        let acting = ActingAs::new(owner).inspect_err(|_| {
            // SAFETY: nobody has used it yet.
            unsafe { libc::munmap(stack, SLEEPER_STACK_BYTES) };
        })?;
        let word = hold.as_raw_fd() as usize | (std::process::id() as usize) << 32;
        let all = signal_set(true);
        let mut before = signal_set(false);
        // SAFETY: signals are blocked while the child is made, so that no handler of ours ever runs
        // in it; the stack is its own and outlives it (see `reap`); it makes system calls that
        // succeed, and ends.
        let pid = unsafe {
            libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
            let pid = libc::clone(
                sleeper,
                stack.byte_add(SLEEPER_STACK_BYTES),
                libc::CLONE_VM | libc::CLONE_NEWUSER | libc::SIGCHLD,
                word as *mut c_void,
            );
            // This call returns its error and leaves errno alone.
            libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut());
            if pid == -1 {
                let failed = errno();
                libc::munmap(stack, SLEEPER_STACK_BYTES);
                return Err(failed);
            }
            pid
        };
        drop(acting);
        Ok(Self { pid: pid as u32, stack })
    }

    /// Kills it and waits for its end.
    pub fn reap(self) {
        let _ = kill(self.pid as i32, libc::SIGKILL);
        loop {
            // SAFETY: the PID is our child's until it has been reaped here.
            let r = unsafe { libc::waitpid(self.pid as i32, std::ptr::null_mut(), libc::__WALL) };
            if r != -1 || errno() != Errno::INTR {
                break;
            }
        }
        // SAFETY: its only user has ended.
        unsafe { libc::munmap(self.stack, SLEEPER_STACK_BYTES) };
    }
}
