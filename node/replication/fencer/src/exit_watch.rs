//! Signals the death of one thread to another process, as soon as the kernel knows of it.
//!
//! A pidfd, a pipe or a socket reports a death only after the address space is torn down, and a
//! pidfd only after all devices and sockets are closed, which waits for RCU grace periods. A robust
//! futex (`set_robust_list(2)`) is marked before all that. The thread that writes the dead-man
//! switch holds one, in a page that the fencer shares.
//!
//! A thread that returns or panics releases the futex first. The mark therefore means that the
//! whole process is being killed or is exiting, and that no refresh of the switch is under way.
#![allow(unsafe_code)]

use crate::Ending;
use nix::{
    errno::Errno,
    sys::memfd::{MFdFlags, memfd_create},
    unistd::{ftruncate, gettid},
};
use std::{
    cell::OnceCell,
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    ptr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

/// Makes the kernel wake a waiter when it marks the word.
const WAITERS: u32 = 0x8000_0000;

/// The kernel's mark.
const OWNER_DIED: u32 = 0x4000_0000;

/// The word after a release. No thread has this ID.
const RELEASED: u32 = 0x3fff_ffff;

/// The size of a `robust_list_head`: first entry, offset from an entry to its word, pending entry.
const HEAD: usize = size_of::<[usize; 3]>();

thread_local! {
    static HELD: OnceCell<Option<Hold>> = const { OnceCell::new() };
}

/// A futex word in shared memory. Clones are the same exit watch.
#[derive(Clone, Debug)]
pub struct ExitWatch(Arc<Page>);

#[derive(Debug)]
struct Page {
    file: OwnedFd,
    address: usize,
}

/// A thread's hold of an exit watch.
struct Hold {
    exit_watch: ExitWatch,
    /// The thread's robust list: its head, and one entry.
    _list: Box<[usize; 4]>,
}

impl ExitWatch {
    /// Creates an exit watch that no thread holds yet.
    pub(crate) fn new() -> io::Result<Self> {
        let file = memfd_create(c"evergate-exit-watch", MFdFlags::MFD_CLOEXEC)?;
        ftruncate(&file, 4)?;
        Self::open(file)
    }

    /// Opens the exit watch of another process.
    pub(crate) fn open(file: OwnedFd) -> io::Result<Self> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let fd = file.as_raw_fd();
        // SAFETY: the kernel picks an address that nothing uses.
        let mapped = unsafe { libc::mmap(ptr::null_mut(), 4, access, libc::MAP_SHARED, fd, 0) };
        if mapped == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let address = mapped.expose_provenance();
        Ok(Self(Arc::new(Page { file, address })))
    }

    fn word(&self) -> &AtomicU32 {
        // SAFETY: the page is mapped while `self` lives, and all access to it is atomic.
        unsafe { AtomicU32::from_ptr(ptr::with_exposed_provenance_mut(self.0.address)) }
    }

    /// Ties the exit watch to the calling thread, which must use no other exit watch and no robust
    /// mutex. Where the kernel refuses, the fencer waits for the end of the process.
    pub fn hold(&self) {
        if HELD.with(|held| held.get_or_init(|| Hold::new(self)).is_some()) {
            let thread = gettid().as_raw().cast_unsigned();
            self.word().store(thread | WAITERS, Ordering::SeqCst);
        }
    }

    /// Releases the exit watch, so that the fencer does not fence.
    pub fn release(&self) {
        self.word().store(RELEASED, Ordering::SeqCst);
        self.futex(libc::FUTEX_WAKE, i32::MAX.cast_unsigned(), None);
    }

    /// Whether the exit watch has fired or was released.
    pub fn ending(&self) -> Option<Ending> {
        ending(self.word().load(Ordering::SeqCst))
    }

    /// Whether a thread has taken hold, so that the kernel reports its death to a waiter.
    pub(crate) fn is_held(&self) -> bool {
        self.word().load(Ordering::SeqCst) & WAITERS != 0
    }

    /// Waits for an ending, for this many milliseconds at most.
    pub(crate) fn wait(&self, millis: u16) -> Option<Ending> {
        let seen = self.word().load(Ordering::SeqCst);
        ending(seen).or_else(|| {
            let limit = Duration::from_millis(millis.into());
            self.futex(libc::FUTEX_WAIT, seen, Some(limit));
            self.ending()
        })
    }

    /// Waits or wakes. Callers read the word afterwards, so the result does not matter.
    fn futex(&self, operation: i32, value: u32, limit: Option<Duration>) {
        let limit = limit.map(nix::sys::time::TimeSpec::from_duration);
        let limit: Option<&libc::timespec> = limit.as_ref().map(AsRef::as_ref);
        let word = self.word();
        let limit = limit.map_or(ptr::null(), ptr::from_ref);
        // SAFETY: the word and the timeout, if any, outlive the call.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), operation, value, limit) };
    }
}

fn ending(word: u32) -> Option<Ending> {
    match word {
        RELEASED => Some(Ending::Left),
        _ => (word & OWNER_DIED != 0).then_some(Ending::Died),
    }
}

impl AsFd for ExitWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.file.as_fd()
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: the last reference to the word is gone.
        unsafe { libc::munmap(ptr::with_exposed_provenance_mut(self.address), 4) };
    }
}

impl Hold {
    fn new(exit_watch: &ExitWatch) -> Option<Self> {
        let mut list = Box::new([0; 4]);
        let head = list.as_ptr().expose_provenance();
        let entry = head + HEAD;
        *list = [entry, exit_watch.0.address.wrapping_sub(entry), 0, head];
        // SAFETY: list and word live until `drop` has taken the list from the kernel again.
        let set = unsafe { libc::syscall(libc::SYS_set_robust_list, list.as_ptr(), HEAD) };
        Errno::result(set).ok().map(|_| Self {
            exit_watch: exit_watch.clone(),
            _list: list,
        })
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.exit_watch.release();
        // SAFETY: the kernel takes a null pointer for no list.
        unsafe { libc::syscall(libc::SYS_set_robust_list, ptr::null::<usize>(), HEAD) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        process::{Command, Stdio},
        thread,
    };

    /// Makes [`holder`] hold the exit watch that is its standard input.
    const HOLDS: &str = "EVERGATE_TEST_HOLDS";

    #[test]
    fn a_thread_that_ends_alone_is_no_death() {
        let exit_watch = ExitWatch::new().unwrap();
        let own = exit_watch.clone();
        let ended = thread::spawn(move || {
            own.hold();
            assert_eq!(own.wait(1), None);
            std::panic::resume_unwind(Box::new(()));
        });
        assert!(ended.join().is_err_and(|cause| cause.is::<()>()));
        assert_eq!(exit_watch.ending(), Some(Ending::Left));
    }

    /// The other process of the next test.
    #[test]
    #[ignore = "is the child process of another test"]
    fn holder() {
        assert!(std::env::var_os(HOLDS).is_some(), "no test has started it");
        let file = io::stdin().as_fd().try_clone_to_owned().unwrap();
        ExitWatch::open(file).unwrap().hold();
        thread::sleep(Duration::from_secs(60));
    }

    #[test]
    fn a_kill_fires_the_exit_watch() {
        let exit_watch = ExitWatch::new().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "exit_watch::tests::holder", "--ignored"])
            .env(HOLDS, "")
            .stdin(exit_watch.as_fd().try_clone_to_owned().unwrap())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let is_held =
            |_| exit_watch.wait(10).is_none() && exit_watch.word().load(Ordering::SeqCst) > 0;
        let was_held = (0..5000).any(is_held);
        child.kill().unwrap();
        let ending = exit_watch.wait(50_000);
        child.wait().unwrap();
        assert_eq!((was_held, ending), (true, Some(Ending::Died)));
    }
}
