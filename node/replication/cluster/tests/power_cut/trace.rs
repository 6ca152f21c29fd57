//! Records the system calls with which a workload changes files, by strace.

use crate::{
    child::{self, Job},
    workloads::Workload,
};
use std::{collections::HashMap, env, fs, path::Path, process::Command};

/// Not every architecture has those with a question mark. sled's `sync_file_range` is left out: it
/// neither flushes the disk's cache nor commits the metadata that leads to the data.
const CALLS: &str = "trace=openat,close,write,pwrite64,ftruncate,fsync,fdatasync,\
    ?mkdir,mkdirat,?rename,?renameat,renameat2,?unlink,?rmdir,unlinkat";

/// A system call that has succeeded. Times are line numbers of the trace.
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) result: usize,
    pub(crate) began: usize,
    pub(crate) ended: usize,
}

/// Runs a workload, and returns its calls in the order in which they took effect.
pub(crate) fn record(workload: &Workload, disk: &Path) -> Vec<Call> {
    let trace = tempfile::NamedTempFile::new().unwrap();
    let mut strace = Command::new("strace");
    strace.args(["--follow-forks", "--seccomp-bpf", "-qq", "-xx"]);
    strace.args(["--string-limit=16777216", "-e", "signal=none", "-e", CALLS]);
    strace.arg("--output").arg(trace.path());
    strace.arg(env::current_exe().unwrap());
    if let Err(output) = child::run_with(strace, workload, Job::Run, disk) {
        panic!("{} has failed without a cut:\n{output}", workload.name);
    }
    let mut calls = parse(&fs::read_to_string(trace.path()).unwrap());
    // Another thread may get a descriptor's number before `close` has returned.
    calls.sort_by_key(|call| match call.name.as_str() {
        "close" => call.began,
        _ => call.ended,
    });
    calls
}

fn parse(trace: &str) -> Vec<Call> {
    let mut unfinished = HashMap::new();
    let mut calls = Vec::new();
    for (now, line) in trace.lines().enumerate() {
        let (thread, text) = line.split_once(' ').unwrap();
        let text = text.trim_start();
        if let Some(head) = text.strip_suffix(" <unfinished ...>") {
            unfinished.insert(thread, (now, head));
        } else if text.starts_with("<...") {
            let (began, head) = unfinished.remove(thread).unwrap();
            let (_, tail) = text.split_once('>').unwrap();
            calls.extend(Call::parse(&[head, tail].concat(), began, now));
        } else {
            calls.extend(Call::parse(text, now, now));
        }
    }
    calls
}

impl Call {
    /// Strings are all in hexadecimal, so they contain no delimiter.
    fn parse(text: &str, began: usize, ended: usize) -> Option<Self> {
        let (name, rest) = text.split_once('(')?;
        let (arguments, result) = rest.rsplit_once('=')?;
        let arguments = arguments.trim_end().strip_suffix(')')?.split(',');
        Some(Self {
            name: name.to_owned(),
            arguments: arguments.map(|a| a.trim().to_owned()).collect(),
            result: result.trim().parse().ok()?,
            began,
            ended,
        })
    }

    pub(crate) fn number(&self, argument: usize) -> usize {
        self.arguments[argument].parse().unwrap()
    }

    pub(crate) fn bytes(&self, argument: usize) -> Vec<u8> {
        let digit = |c: u8| if c <= b'9' { c - b'0' } else { c - b'a' + 10 };
        let mut bytes = Vec::new();
        let mut rest = &self.arguments[argument].as_bytes()[1..];
        while let [b'\\', b'x', high, low, tail @ ..] = rest {
            bytes.push(digit(*high) << 4 | digit(*low));
            rest = tail;
        }
        assert_eq!(rest, b"\"", "strace has shortened a string");
        bytes
    }

    pub(crate) fn text(&self, argument: usize) -> String {
        String::from_utf8(self.bytes(argument)).unwrap()
    }
}
