//! Measures how the converter's CPU time and memory grow with each kind of list, map and name, and
//! what it costs to refuse an input past a limit. Prints JSON.
//!
//! ```sh
//! cargo run --release -p compose --example growth -- [PART_OF_A_NAME]
//! ```
//!
//! Each input of `inputs.txt` is converted in a process of its own, with 512 MiB of address space.
//! The exit code is 1 if a figure misses its goal.

use std::process::{Command, ExitCode};
use std::{env, fs};

use anyhow::{Context as _, Result};
use compose::Request;
use compose::fuzz::Memory;
use serde_json::{Value, json};

/// The cost at ten times the size, divided by ten times the cost.
const GROWTH_MAX: f64 = 1.5;
const CPU_S_MAX: f64 = 2.0;
/// The kernel counts CPU time in ticks, so a conversion is repeated for this long.
const BATCH_S: f64 = 0.04;
const BATCHES: usize = 3;
/// Less memory than this is lost in the noise of pages and stacks.
const MEMORY_MIB_MIN: f64 = 0.5;

struct Input {
    kind: &'static str,
    size: usize,
    name: &'static str,
    template: &'static str,
}

fn inputs() -> Vec<Input> {
    let parse = |block: &'static str| {
        let (head, template) = block.split_once('\n')?;
        let mut words = head.splitn(3, ' ');
        let (kind, size, name) = (words.next()?, words.next()?.parse().ok()?, words.next()?);
        Some(Input { kind, size, name, template })
    };
    include_str!("inputs.txt").split("\n=== ").skip(1).filter_map(parse).collect()
}

/// Repeats each part between two marks `size` times, or as often as its first word says.
fn repeated(text: &str, [open, close, number]: [char; 3], size: Option<usize>) -> String {
    let mut parts = text.split([open, close]);
    let mut done = parts.next().unwrap_or_default().to_owned();
    while let Some((inner, after)) = parts.next().zip(parts.next()) {
        let own = || inner.split_once(' ').and_then(|(n, rest)| Some((n.parse().ok()?, rest)));
        let (count, inner) = size.map(|size| (size, inner)).or_else(own).unwrap_or_default();
        (1..=count).for_each(|n: usize| done += &inner.replace(number, &n.to_string()));
        done += after;
    }
    done
}

fn cpu_s() -> Result<f64> {
    let text = fs::read_to_string("/proc/self/schedstat")?;
    Ok(text.split(' ').next().unwrap_or_default().parse::<f64>()? / 1e9)
}

fn memory_mib(field: &str) -> Result<f64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context("no such field")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}

/// Runs in the child process.
fn convert(input: &Input, size: usize) -> Result<Value> {
    let text =
        repeated(&repeated(input.template, ['‹', '›', '¤'], None), ['«', '»', '§'], Some(size));
    let (path, bytes) = (std::path::PathBuf::from("/p/compose.yaml"), text.len());
    let files = Memory([(path.clone(), text.into())].into());
    let request = Request { files: vec![path], ..Request::default() };
    fs::write("/proc/self/clear_refs", "5")?;
    let (before, mut best, mut error, mut memory) = (memory_mib("VmRSS:")?, f64::MAX, None, None);
    for _ in 0..if input.kind == "usual" { BATCHES } else { 1 } {
        let (began, mut runs) = (cpu_s()?, 0.0);
        while cpu_s()? - began < BATCH_S {
            error = compose::convert(&files, &request).err().map(|error| error.to_string());
            memory.get_or_insert(memory_mib("VmHWM:")? - before);
            runs += 1.0;
        }
        best = best.min((cpu_s()? - began) / runs);
    }
    let shown = error.as_ref().map(|error| format!("{error:.160}"));
    Ok(json!({
        "size": size, "input_bytes": bytes, "cpu_s": best, "memory_mib": memory,
        "error": shown, "error_bytes": error.map(|error| error.len()),
    }))
}

fn measure(index: usize, size: usize) -> Result<Value> {
    let mut child = Command::new("sh");
    child.args(["-c", "ulimit -c 0; ulimit -v 524288; ulimit -t 30; exec \"$@\"", "-"]);
    let output =
        child.arg(env::current_exe()?).args([index, size].map(|it| it.to_string())).output()?;
    let died = || json!({ "size": size, "died": output.status.to_string() });
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| died()))
}

fn main() -> Result<ExitCode> {
    let (inputs, args) = (inputs(), Vec::from_iter(env::args().skip(1)));
    if let [index, size] = &args[..] {
        println!("{}", convert(&inputs[index.parse::<usize>()?], size.parse()?)?);
        return Ok(ExitCode::SUCCESS);
    }
    let (mut rows, mut missed, mut worst) = (Vec::new(), Vec::new(), json!({}));
    let is_chosen = |input: &Input| args.iter().all(|part| input.name.contains(part));
    for (index, input) in inputs.iter().enumerate().filter(|(_, input)| is_chosen(input)) {
        let factors: &[usize] = if input.kind == "usual" { &[1, 10, 100] } else { &[1] };
        let runs = factors.iter().map(|factor| measure(index, input.size * factor));
        let runs = runs.collect::<Result<Vec<Value>>>()?;
        let figure = |run: &Value, key: &str| run[key].as_f64().unwrap_or(f64::MAX);
        let growth = |key: &str, least: f64| {
            let step =
                |pair: &[Value]| figure(&pair[1], key) / figure(&pair[0], key).max(least) / 10.0;
            runs.windows(2).map(step).fold(0.0, f64::max)
        };
        let figures = match input.kind {
            "usual" => [
                ("cpu_growth".to_owned(), growth("cpu_s", 0.0), GROWTH_MAX),
                ("memory_growth".to_owned(), growth("memory_mib", MEMORY_MIB_MIN), GROWTH_MAX),
            ],
            kind => [
                (format!("{kind}_cpu_s"), figure(&runs[0], "cpu_s"), CPU_S_MAX),
                (format!("{kind}_memory_mib"), figure(&runs[0], "memory_mib"), 512.0),
            ],
        };
        let mut row = json!({ "name": input.name, "kind": input.kind, "runs": runs });
        let mut is_met =
            input.kind == "usual" || runs[0]["error"].is_string() == (input.kind == "limit");
        for (key, value, most) in figures {
            worst[&key] = worst[&key].as_f64().unwrap_or(0.0).max(value).into();
            row[&key] = value.into();
            is_met &= value <= most;
        }
        missed.extend((!is_met).then_some(input.name));
        rows.push(row);
    }
    println!("{:#}", json!({ "worst": worst, "missed": missed, "inputs": rows }));
    Ok(ExitCode::from(u8::from(!missed.is_empty())))
}
