//! A bounded queue between a member's threads and its standard error.
//!
//! The reader of the log may hang, and tunnels must not wait for that reader. `tracing-appender`
//! has such a queue, but prints to standard output if it is full at the exit, which hangs in the
//! same way.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
        mpsc::{self, Sender},
    },
    thread,
    time::Duration,
};

/// Maximum bytes of the lines that wait.
const MAX_WAITING: usize = 4 << 20;

/// Time that an exit waits for the queued lines.
const FLUSH: Duration = Duration::from_secs(1);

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
    pub(crate) fn start(mut output: impl Write + Send + 'static) -> io::Result<Self> {
        let (items, queued) = mpsc::channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&waiting);
        let write = move |item| match item {
            Item::Line(line) => {
                // There is nowhere to report that the log cannot be written.
                let _ = output.write_all(&line);
                counted.fetch_sub(line.len(), Ordering::Relaxed);
            }
            Item::Flush(done) => _ = done.send(()),
        };
        let writer = thread::Builder::new().name("log".into());
        writer.spawn(move || queued.into_iter().for_each(write))?;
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
