//! A bounded queue between a member's threads and its standard error.
//!
//! The reader of the log may hang, and tunnels must not wait for that reader. `tracing-appender`
//! has such a queue, but prints to standard output if it is full at the exit, which hangs in the
//! same way.

use evergate_tasks::Task;
use std::{
    io::{self, BufWriter, Write},
    iter,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    thread,
    time::{Duration, Instant},
};

/// Maximum bytes of the lines that wait.
const MAX_WAITING: usize = 4 << 20;

/// Time that an exit waits for the queued lines.
const FLUSH: Duration = Duration::from_secs(1);

/// Maximum bytes of a write of several lines (`PIPE_BUF`). The fencer writes to the same pipe, and
/// its lines could split a longer write.
const ATOMIC_WRITE: usize = 4096;

/// Lines per second that are written at once. Further lines are gathered for [`GATHER`], because
/// waking the thread for a line costs more than formatting the line.
const PROMPT_LINES: usize = 200;

/// Longest delay of a line beyond [`PROMPT_LINES`].
const GATHER: Duration = Duration::from_millis(5);

enum Item {
    Line(Vec<u8>),
    /// Asks for a message when all earlier lines are written.
    Flush(Sender<()>),
}

/// The writing end. Each write is one line, which is queued or dropped as a whole.
pub(crate) struct LogQueue {
    items: Sender<Item>,
    waiting: Arc<AtomicUsize>,
    dropped: AtomicU64,
}

impl LogQueue {
    /// Starts the thread that writes to `output`.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let (items, queued) = mpsc::channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&waiting);
        Task::contained("log").spawn_thread(move || write_lines(&queued, &counted, output))?;
        Ok(Self {
            items,
            waiting,
            dropped: AtomicU64::new(0),
        })
    }

    /// The number of lines that were dropped because too many waited.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Waits until the lines so far are written, but not for a reader that hangs.
    pub(crate) fn drain(&self) {
        let (done, written) = mpsc::channel();
        if self.items.send(Item::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FLUSH);
        }
    }
}

/// Writes the queued lines until the queue is dropped. Errors are ignored: there is nowhere to
/// report that the log cannot be written.
fn write_lines(queued: &Receiver<Item>, waiting: &AtomicUsize, output: impl Write) {
    let mut output = BufWriter::with_capacity(ATOMIC_WRITE, output);
    let mut second = Instant::now();
    let mut lines = 0;
    while let Ok(first) = queued.recv() {
        if second.elapsed() >= Duration::from_secs(1) {
            (second, lines) = (Instant::now(), 0);
        }
        for item in iter::once(first).chain(queued.try_iter()) {
            match item {
                Item::Line(line) => {
                    let _ = output.write_all(&line);
                    waiting.fetch_sub(line.len(), Ordering::Relaxed);
                    lines += 1;
                }
                Item::Flush(done) => {
                    let _ = output.flush();
                    let _ = done.send(());
                }
            }
        }
        let _ = output.flush();
        if lines > PROMPT_LINES {
            thread::sleep(GATHER);
        }
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let before = self.waiting.fetch_add(line.len(), Ordering::Relaxed);
        if before >= MAX_WAITING || self.items.send(Item::Line(line.to_vec())).is_err() {
            self.waiting.fetch_sub(line.len(), Ordering::Relaxed);
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    /// Passes on each write as a message.
    struct Writes(Sender<Vec<u8>>);

    impl Write for Writes {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes.to_vec()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_single_line_waits_for_no_other() {
        let (output, writes) = mpsc::channel();
        let queue = LogQueue::start(Writes(output)).unwrap();
        (&queue).write_all(b"one\n").unwrap();
        let written = writes.recv_timeout(Duration::from_secs(60));
        assert_eq!(written.unwrap(), b"one\n");
    }

    #[test]
    fn waiting_lines_share_atomic_writes_of_whole_lines() {
        let (items, queued) = mpsc::channel();
        let (output, writes) = mpsc::channel();
        for _ in 0..10 {
            items.send(Item::Line(vec![b'x'; 1000])).unwrap();
        }
        drop(items);
        write_lines(&queued, &AtomicUsize::new(10_000), Writes(output));
        let lengths: Vec<usize> = writes.iter().map(|bytes| bytes.len()).collect();
        assert_eq!(lengths, [4000, 4000, 2000]);
    }

    #[test]
    fn lines_beyond_the_limit_are_counted_and_the_others_arrive_whole() {
        let (reader, output) = io::pipe().unwrap();
        let queue = LogQueue::start(output).unwrap();
        for n in 0..10_000 {
            (&queue)
                .write_all(format!("{n:01023}\n").as_bytes())
                .unwrap();
        }
        let dropped = usize::try_from(queue.dropped()).unwrap();
        drop(queue);
        let lines = BufReader::new(reader).lines();
        let numbers: Vec<u32> = lines.map(|line| line.unwrap().parse().unwrap()).collect();
        assert!(numbers.is_sorted() && numbers.len() >= MAX_WAITING / 1024);
        assert!(dropped > 0 && numbers.len() + dropped == 10_000);
    }
}
