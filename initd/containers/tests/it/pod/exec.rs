//! Programs that a client starts inside a running container.

use super::*;

#[test]
fn exec_runs_inside_with_its_own_stdio_and_code() {
    if !root_or_skip("exec") {
        return;
    }
    let bed = Bed::new("exec");
    let c = ContainerSpec {
        env: vec![("A".into(), "1".into()), ("B".into(), "2".into())],
        user: "web".into(),
        ..bed.container(&["sleep", "600000"])
    };
    let mut shim = bed.spawn(&bed.pod(vec![c]));
    until(&mut shim, "start", |e| matches!(e, Event::Started { .. }));

    let (mut out_read, out_write) = std::io::pipe().expect("pipe");
    let null = std::fs::File::open("/dev/null").expect("null");
    let (input, mut feed) = std::io::pipe().expect("pipe");
    let id = shim
        .exec(&exec("main", &["upper"]), [input.as_fd(), out_write.as_fd(), null.as_fd()])
        .expect("exec");
    drop((input, out_write));
    feed.write_all(b"shout").expect("feed");
    drop(feed);
    let events = until(&mut shim, "exec end", |e| matches!(e, Event::ExecExited { .. }));
    assert!(
        matches!(events.last(), Some(Event::ExecExited { exec, exit }) if *exec == id && exit.code == Some(0))
    );
    let mut text = String::new();
    out_read.read_to_string(&mut text).expect("output");
    assert_eq!(text, "SHOUT");

    // Codes, environment, user, and who may be seen.
    let run = |shim: &mut Shim, spec: &ExecSpec| {
        let (mut out_read, out_write) = std::io::pipe().expect("pipe");
        shim.exec(spec, [null.as_fd(), out_write.as_fd(), out_write.as_fd()]).expect("exec");
        drop(out_write);
        let end = |e: &Event| matches!(e, Event::ExecExited { .. } | Event::ExecFailed { .. });
        let last = until(shim, "end", end).pop();
        let mut text = String::new();
        out_read.read_to_string(&mut text).expect("output");
        (last, text)
    };
    let (last, _) = run(&mut shim, &exec("main", &["exit", "7"]));
    assert!(
        matches!(last, Some(Event::ExecExited { exit, .. }) if exit.code == Some(7)),
        "{last:?}"
    );
    let mut spec = exec("main", &["env"]);
    spec.env = vec![("B".into(), "3".into())];
    spec.workdir = "/etc".into();
    let (_, text) = run(&mut shim, &spec);
    assert!(
        text.contains("A=1\n") && text.contains("B=3\n") && text.contains("cwd=/etc\n"),
        "{text}"
    );
    let (_, text) = run(&mut shim, &exec("main", &["cat", "/proc/self/status"]));
    assert!(text.contains("Uid:\t33\t"), "{text}");
    assert!(text.contains("NoNewPrivs:\t1") && text.contains("Seccomp:\t2"), "{text}");
    assert!(text.contains("CapEff:\t0000000000000000"), "{text}");
    let (last, _) = run(&mut shim, &exec("main", &["nothing-like-it"]));
    assert!(
        matches!(last, Some(Event::ExecExited { exit, .. }) if exit.code == Some(2)),
        "{last:?}"
    );
    let mut spec = exec("main", &[]);
    spec.argv = vec!["/bin/none".into()];
    let (last, _) = run(&mut shim, &spec);
    assert!(matches!(last, Some(Event::ExecFailed { errno: libc::ENOENT, .. })), "{last:?}");
    let (last, _) = run(&mut shim, &exec("other", &["true"]));
    assert!(matches!(last, Some(Event::ExecFailed { .. })), "{last:?}");
    finish(shim);
}

#[test]
fn exec_processes_end_with_their_client() {
    if !root_or_skip("exec_ends") {
        return;
    }
    let bed = Bed::new("execend");
    let mut shim = bed.spawn(&bed.pod(vec![bed.container(&["sleep", "600000"])]));
    until(&mut shim, "start", |e| matches!(e, Event::Started { .. }));
    let mut other = Shim::attach(&bed.pod_dir()).expect("attach");
    let null = std::fs::File::open("/dev/null").expect("null");
    other.exec(&exec("main", &["sleep", "600000"]), [null.as_fd(); 3]).expect("exec");
    let events = until(&mut other, "exec start", |e| matches!(e, Event::ExecStarted { .. }));
    let Some(Event::ExecStarted { pid, .. }) = events.last() else { panic!() };
    assert!(alive(*pid));
    drop(other);
    eventually("the end of the program", || !alive(*pid));
    finish(shim);
}

#[test]
fn a_program_on_a_terminal() {
    if !root_or_skip("terminal") {
        return;
    }
    let bed = Bed::new("terminal");
    let c = ContainerSpec { user: "web".into(), ..bed.container(&["sleep", "600000"]) };
    let mut shim = bed.spawn(&bed.pod(vec![c]));
    until(&mut shim, "start", |e| matches!(e, Event::Started { .. }));
    shim.exec_terminal(&exec("main", &["terminal"])).expect("exec");
    let events = until(&mut shim, "terminal", |e| matches!(e, Event::Terminal { .. }));
    let Some(Event::Terminal { fd, .. }) = events.into_iter().next_back() else { panic!() };
    let mut terminal = std::fs::File::from(fd);
    let size = rustix::termios::Winsize { ws_row: 33, ws_col: 77, ws_xpixel: 0, ws_ypixel: 0 };
    rustix::termios::tcsetwinsize(&terminal, size).expect("resize");
    terminal.write_all(b"go\n").expect("write");
    let mut text = Vec::new();
    let mut buffer = [0u8; 256];
    // EIO is the end of a terminal.
    while let Ok(n @ 1..) = terminal.read(&mut buffer) {
        text.extend_from_slice(&buffer[..n]);
    }
    let text = String::from_utf8_lossy(&text);
    assert!(text.contains("33 rows 77 columns"), "{text}");
    assert!(text.contains("/dev/tty ok"), "{text}");
    assert!(text.contains("name /dev/pts/0"), "{text}");
    let ended = |e: &Event| matches!(e, Event::ExecExited { exit, .. } if exit.code == Some(0));
    until(&mut shim, "end", ended);
    shim.exec_terminal(&exec("nobody", &["terminal"])).expect("exec");
    until(&mut shim, "refusal", |e| matches!(e, Event::ExecFailed { .. }));
    finish(shim);
}
