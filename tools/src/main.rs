//! The `quelea` binary.

use std::process::ExitCode;

/// An error may quote its input, of any length.
const ERROR_BYTES_MAX: usize = 64 << 10;

#[global_allocator]
static ALLOCATOR: tools::ops::serve::Allocator = tools::ops::serve::Allocator;

fn main() -> ExitCode {
    client::sys::forbid_backtraces();
    client::version::set_commit(commit::short!());
    let args = Vec::from_iter(std::env::args_os());
    if args.first().is_some_and(|name| name == tools::cmd::UPLOAD_PROGRAM) {
        return tools::cmd::run_upload();
    }
    tools::cmd::complete_if_asked();
    let cli = tools::cli::backup_to_existing_directory(&args, ".".as_ref())
        .map_or_else(tools::cmd::parse, Ok);
    let mut cli = match cli {
        Ok(cli) => cli,
        Err(error) => error.exit(),
    };
    cli.global.ignore_pod_node(|name| std::env::var(name).ok());
    let codes = tools::exit::Codes::new(&cli);
    let usage_error = cli.usage_error.take();
    match tools::each_site::run(cli) {
        Ok(code) => code,
        // `quelea logs web | head -1`: a closed pipe is not an error.
        Err(error)
            if error
                .chain()
                .any(|cause| cause.downcast_ref().is_some_and(tools::output::is_stdout_closed)) =>
        {
            ExitCode::SUCCESS
        }
        Err(error) => {
            if let Some(usage) = usage_error {
                usage.exit();
            }
            let text = tools::text::shortened(&format!("{error:#}"), ERROR_BYTES_MAX);
            tools::output::eprint(format_args!("quelea: {text}\n"));
            if let Some(client::Error::Unreachable { .. }) = error.downcast_ref() {
                eprintln!(
                    "Check that quelead is running on that node, or use another node: --node NAME, or --node NAME@ADDRESS."
                );
            }
            codes.of(&error)
        }
    }
}
