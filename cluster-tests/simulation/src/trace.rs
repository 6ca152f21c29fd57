//! The trace: world events and the log lines of all processes.

use crate::conductor::{self, MICRO, SECOND};
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    io::{self, Write},
    path::Path,
    sync::OnceLock,
};
use tracing_subscriber::{EnvFilter, fmt::MakeWriter};

/// Number of lines kept. The last of them are printed on a failure.
const KEPT: usize = 400;

struct Trace {
    names: Vec<String>,
    lines: VecDeque<String>,
    /// Whether lines are also printed immediately.
    loud: bool,
    /// All lines with their times and the names of their processes, if a test may ask for them.
    logs: Option<Vec<(u64, String, String)>>,
}

static TRACE: Mutex<Trace> = Mutex::new(Trace {
    names: Vec::new(),
    lines: VecDeque::new(),
    loud: false,
    logs: None,
});

/// The directory of this run.
static DIRECTORY: OnceLock<String> = OnceLock::new();

fn trace() -> MutexGuard<'static, Trace> {
    TRACE.lock()
}

/// Starts the trace, including the process logs that pass `filter`.
pub(crate) fn begin(loud: bool, filter: &str) -> anyhow::Result<()> {
    trace().loud = loud;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_new(filter)?)
        .with_ansi(false)
        .without_time()
        .with_target(false)
        .with_writer(Lines)
        .finish();
    tracing::subscriber::set_global_default(subscriber)?;
    Ok(())
}

/// Keeps a directory out of the lines: its name is not determined by the seed.
pub(crate) fn hide(directory: &Path) {
    DIRECTORY.get_or_init(|| directory.display().to_string());
}

/// Removes the directory of this run. The process ends without running destructors.
pub(crate) fn remove_directory() {
    if let Some(directory) = DIRECTORY.get() {
        let _ = std::fs::remove_dir_all(directory);
    }
}

/// Names a process.
pub(crate) fn name(process: usize, name: &str) {
    let mut trace = trace();
    if trace.names.len() <= process {
        trace.names.resize(process + 1, String::new());
    }
    name.clone_into(&mut trace.names[process]);
}

/// Adds a line.
pub(crate) fn line(text: &str) {
    let now = conductor::now();
    let process = conductor::process();
    crate::secrecy::search_line(text);
    let text = match DIRECTORY.get() {
        Some(directory) => text.replace(directory, "."),
        None => text.to_owned(),
    };
    // The seed does not determine the keys of members, whose digests have 64 digits.
    let words = text.split(|c: char| !c.is_ascii_hexdigit());
    let digests = words.filter(|word| word.len() == 64);
    let noted = digests.fold(text.clone(), |text, digest| text.replace(digest, ""));
    conductor::note(noted.as_bytes());
    let mut trace = trace();
    let name = trace.names.get(process).cloned().unwrap_or_default();
    let line = format!(
        "{:>3}.{:06} {name:>8} {text}",
        now / SECOND,
        now % SECOND / MICRO
    );
    if trace.loud {
        let _ = writeln!(io::stdout(), "{line}");
    }
    if trace.lines.len() == KEPT {
        trace.lines.pop_front();
    }
    trace.lines.push_back(line);
    if let Some(logs) = &mut trace.logs {
        logs.push((now, name, text));
    }
}

/// Keeps all lines from now on, for [`log_of`].
pub(crate) fn keep_logs() {
    trace().logs = Some(Vec::new());
}

/// The lines of all processes of this name, with their times.
pub(crate) fn log_of(name: &str) -> Vec<(u64, String)> {
    let trace = trace();
    let own = trace.logs.iter().flatten().filter(|line| line.1 == name);
    own.map(|(at, _, text)| (*at, text.clone())).collect()
}

/// The last lines.
pub(crate) fn tail(count: usize) -> Vec<String> {
    let trace = trace();
    if trace.loud {
        return Vec::new();
    }
    let skipped = trace.lines.len().saturating_sub(count);
    trace.lines.iter().skip(skipped).cloned().collect()
}

/// Adds a trace line for a world event.
macro_rules! say {
    ($($part:tt)*) => { $crate::trace::line(&format!($($part)*)) };
}
pub(crate) use say;

/// A log writer that turns process logs into trace lines.
struct Lines;

struct Line(Vec<u8>);

impl<'a> MakeWriter<'a> for Lines {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        Line(Vec::new())
    }
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let text = String::from_utf8_lossy(&self.0);
        line(text.trim());
    }
}

/// Label that identifies this run in reports.
static CALLED: Mutex<String> = Mutex::new(String::new());

/// Sets the label needed to reproduce this run.
pub(crate) fn called(how: String) {
    *CALLED.lock() = how;
}

/// Number of lines printed on a failure.
const SHOWN: usize = 60;

/// Reports a finding and ends the simulation.
pub(crate) fn fatal(what: &str) -> ! {
    let how = CALLED.lock().clone();
    let mut out = io::stdout().lock();
    for line in tail(SHOWN) {
        let _ = writeln!(out, "{line}");
    }
    let now = conductor::now();
    let _ = writeln!(
        out,
        "{how}: at {}.{:06}: {what}",
        now / SECOND,
        now % SECOND / MICRO
    );
    let _ = out.flush();
    drop(out);
    remove_directory();
    crate::leave(crate::FOUND)
}
