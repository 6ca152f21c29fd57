//! The process's subscriber: the log, whose filter can change at run time, and traces.

use crate::{exit::UnusableFile, journal, log_queue::LogQueue};
use anyhow::{Context, ensure};
use clap::ValueEnum;
use evergate_catalog::{TRACE_TARGET, log};
use evergate_sync::Mutex;
use std::{
    fmt::Display,
    io::{self, Write},
    process::ExitCode,
    sync::{Arc, OnceLock},
};
use tracing::{Level, Metadata, level_filters::LevelFilter, subscriber::with_default};
use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    fmt::{self, MakeWriter},
    layer::{Layered, SubscriberExt},
    reload,
    util::SubscriberInitExt,
};

/// Libraries that are silent unless the filter names them. openraft logs errors for the messages
/// that are in flight at a clean shutdown; its real failures are logged as `raft-failed`.
/// OpenTelemetry warns about every batch, and hickory about every bad answer, for names that
/// unauthenticated peers choose.
const QUIET: [&str; 3] = ["hickory", "openraft", "opentelemetry"];

/// The subscriber with the log alone.
pub type Log = Layered<Box<dyn Layer<Registry> + Send + Sync>, Registry>;

/// The form of the log's lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines
    Human,
    /// One JSON object per line
    Json,
}

/// The filter in force, and its text.
pub struct LogFilter {
    handle: reload::Handle<EnvFilter, Registry>,
    text: Mutex<String>,
}

/// The queue of a member's log. Other processes write directly: they may have no second thread.
static QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// Has all further lines written by a thread of their own.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn use_queue() -> anyhow::Result<()> {
    let queue = LogQueue::start(io::stderr()).context("cannot start the thread of the log")?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// The number of lines that were dropped because the reader of the log did not take them.
pub fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, LogQueue::dropped)
}

/// Writes whole events of a level to the log.
#[derive(Clone, Copy)]
struct LogWriter(Level);

impl LogWriter {
    /// For text without a level of its own.
    const ERRORS: Self = Self(Level::ERROR);
}

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let prefixed = (*journal::IS_STDERR).then(|| journal::with_priority(self.0, event));
        let text = prefixed.as_deref().unwrap_or(event);
        match QUEUE.get() {
            Some(mut queue) => queue.write_all(text)?,
            None => io::stderr().write_all(text)?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for LogWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(*event.level())
    }
}

fn drain() {
    QUEUE.get().inspect(|queue| queue.drain());
}

/// Installs the subscriber, and returns the filter of its log.
///
/// # Errors
/// If the filter is invalid.
pub fn start(
    format: LogFormat,
    filter: &str,
    traces: Option<Box<dyn Layer<Log> + Send + Sync>>,
) -> anyhow::Result<Arc<LogFilter>> {
    let (reloadable, handle) = reload::Layer::new(parse(filter)?);
    let lines = fmt::layer().with_writer(LogWriter::ERRORS);
    let lines = match format {
        // The journal has fields for the time and the level.
        LogFormat::Human if *journal::IS_STDERR => {
            let bare = lines.without_time().with_level(false);
            bare.with_ansi(false).with_target(false).boxed()
        }
        LogFormat::Human => lines.with_ansi(false).with_target(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    // Each layer has its own filter, so that traces do not depend on the log level.
    let log = tracing_subscriber::registry().with(lines.with_filter(reloadable).boxed());
    match traces {
        Some(traces) => log.with(traces).init(),
        None => log.init(),
    }
    let text = Mutex::new(filter.to_owned());
    Ok(Arc::new(LogFilter { handle, text }))
}

/// Reports an error that ends the process or one of its threads. The log may not have started, and
/// its filter does not apply.
pub fn last_words(format: LogFormat, error: &dyn Display) {
    match format {
        LogFormat::Human => {
            let mut writer = LogWriter::ERRORS;
            drop(writer.write_all(format!("error: {error}\n").as_bytes()));
        }
        LogFormat::Json => {
            let line = tracing_subscriber::fmt().json().flatten_event(true);
            with_default(line.with_writer(LogWriter::ERRORS).finish(), || {
                log!(Fatal, "{error}")
            });
        }
    }
    drain();
}

/// Returns the exit code of a process, after reporting the error that ends it, if any.
pub fn exit_code(format: LogFormat, ended: anyhow::Result<ExitCode>) -> ExitCode {
    match ended {
        Ok(code) => {
            drain();
            code
        }
        Err(e) => {
            last_words(format, &format_args!("{e:#}"));
            match e.is::<UnusableFile>() {
                true => UnusableFile::STATUS.into(),
                false => ExitCode::FAILURE,
            }
        }
    }
}

fn parse(text: &str) -> anyhow::Result<EnvFilter> {
    let invalid = || format!("{text:?} is not a valid log filter");
    let mut filter = EnvFilter::try_new(text).with_context(invalid)?;
    for target in QUIET.iter().filter(|&target| !text.contains(target)) {
        filter = filter.add_directive(format!("{target}=off").parse()?);
    }
    Ok(filter.add_directive(format!("{TRACE_TARGET}=off").parse()?))
}

impl LogFilter {
    /// The filter in force, as it was written.
    pub fn get(&self) -> String {
        self.text.lock().clone()
    }

    /// Replaces the filter.
    ///
    /// # Errors
    /// If the text is not a filter. The one in force stays.
    pub fn set(&self, text: &str) -> anyhow::Result<()> {
        // To the parser a misspelt level is the name of a module, and an empty one is `error`.
        // Both would silence the log.
        let is_known = |part: &&str| {
            part.contains('=') || (!part.is_empty() && part.parse::<LevelFilter>().is_ok())
        };
        let unknown = text.split(',').find(|part| !is_known(part));
        ensure!(
            unknown.is_none(),
            "{:?} is not a level, expected error, warn, info, debug, trace or MODULE=LEVEL",
            unknown.unwrap_or_default()
        );
        // Modules that the filter does not name would be silent, errors included.
        let text = &match text.split(',').all(|part| part.contains('=')) {
            true => format!("info,{text}"),
            false => text.to_owned(),
        };
        let filter = parse(text)?;
        let mut current = self.text.lock();
        log!(
            LogFilterChanged,
            from = *current,
            to = text,
            "changing the log filter"
        );
        self.handle.reload(filter)?;
        text.clone_into(&mut current);
        Ok(())
    }
}
