//! A send call that fails after a deadline, even if the process was suspended just before the call.
//!
//! AF_XDP hands frames directly to the driver, so the dead-man switch never sees them. Reading the
//! clock before the call is not enough, because the process may be suspended between the two.
//!
//! Each sending thread therefore has a timer on the boot-time clock, which signals that thread. The
//! handler makes the thread's message header invalid. The kernel runs a pending handler before any
//! other instruction of the thread, and reads the header only within the call. So no call that
//! begins after the deadline sends anything.

use std::{
    cell::{Cell, UnsafeCell},
    io, mem,
    os::fd::{AsRawFd, BorrowedFd},
    ptr,
    time::Duration,
};

thread_local! {
    /// The header that this thread sends with. It has no destructor, so the handler may use it.
    static HEADER: UnsafeCell<libc::msghdr> = const {
        // SAFETY: msghdr is plain data, for which zeros are valid.
        UnsafeCell::new(unsafe { mem::zeroed() })
    };
    static TIMER: Timer = const {
        Timer {
            id: Cell::new(None),
            expiry: Cell::new(Duration::MAX),
        }
    };
}

/// A thread's timer, which is created when it is first needed.
struct Timer {
    id: Cell<Option<libc::timer_t>>,
    /// The time for which the timer was last set.
    expiry: Cell<Duration>,
}

/// Sends an empty message without blocking, unless the boot-time clock has reached `deadline`. Then
/// the error is [`io::ErrorKind::TimedOut`]. [`Duration::MAX`] means no deadline.
pub(super) fn send_before(fd: BorrowedFd<'_>, deadline: Duration) -> io::Result<()> {
    TIMER.with(|timer| {
        // A later deadline leaves the timer as it is, so it is set about once in a lease.
        if deadline < timer.expiry.get() {
            timer.set(deadline)?;
        }
        loop {
            // Not through the C library, which may copy the header first.
            // SAFETY: the header lives as long as the thread, and refers to no memory.
            let sent = HEADER.with(|header| unsafe {
                libc::syscall(
                    libc::SYS_sendmsg,
                    fd.as_raw_fd(),
                    header.get(),
                    libc::MSG_DONTWAIT,
                )
            });
            if sent >= 0 {
                return Ok(());
            }
            let error = io::Error::last_os_error();
            if error.raw_os_error() != Some(libc::EMSGSIZE) || !has_expired() {
                return Err(error);
            }
            if timer.expiry.get() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            timer.set(deadline)?;
        }
    })
}

impl Timer {
    /// Makes the header valid until `expiry`.
    fn set(&self, expiry: Duration) -> io::Result<()> {
        let id = match self.id.get() {
            Some(id) => id,
            None => create_timer()?,
        };
        self.id.set(Some(id));
        // SAFETY: itimerspec is plain data, for which zeros are valid. Zero stops the timer.
        let mut setting: libc::itimerspec = unsafe { mem::zeroed() };
        let change = |setting: &libc::itimerspec| {
            // SAFETY: the timer exists, and the setting is only read.
            check(unsafe { libc::timer_settime(id, libc::TIMER_ABSTIME, setting, ptr::null_mut()) })
        };
        // Stop the timer first, so that the former expiry cannot pass for the new one.
        change(&setting)?;
        self.expiry.set(Duration::MAX);
        set_expired(false);
        let Ok(seconds) = expiry.as_secs().try_into() else {
            return Ok(());
        };
        setting.it_value.tv_sec = seconds;
        setting.it_value.tv_nsec = expiry.subsec_nanos().max(1).into();
        change(&setting)?;
        self.expiry.set(expiry);
        // The signal for a time in the past may take some microseconds.
        if evergate_host::boot_time() >= expiry {
            set_expired(true);
        }
        Ok(())
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(id) = self.id.get() {
            // SAFETY: the timer exists, and is not used again.
            unsafe { libc::timer_delete(id) };
        }
    }
}

/// Creates a timer that runs [`expire`] on the calling thread.
fn create_timer() -> io::Result<libc::timer_t> {
    let signal = libc::SIGRTMIN();
    // SAFETY: all structures are plain data, for which zeros are valid, and outlive the calls. The
    // handler only writes to memory of its own thread.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = expire as extern "C" fn(libc::c_int) as libc::sighandler_t;
        action.sa_flags = libc::SA_RESTART;
        check(libc::sigaction(signal, &action, ptr::null_mut()))?;
        let mut signals: libc::sigset_t = mem::zeroed();
        check(libc::sigaddset(&mut signals, signal))?;
        match libc::pthread_sigmask(libc::SIG_UNBLOCK, &signals, ptr::null_mut()) {
            0 => {}
            error => return Err(io::Error::from_raw_os_error(error)),
        }
        let mut event: libc::sigevent = mem::zeroed();
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_signo = signal;
        event.sigev_notify_thread_id = libc::gettid();
        let mut id = ptr::null_mut();
        check(libc::timer_create(
            libc::CLOCK_BOOTTIME,
            &mut event,
            &mut id,
        ))?;
        Ok(id)
    }
}

extern "C" fn expire(_: libc::c_int) {
    set_expired(true);
}

/// The kernel refuses a header with more than 1024 buffers before it looks at the socket's ring.
fn set_expired(is_expired: bool) {
    let buffers = if is_expired { 1 << 16 } else { 0 };
    // SAFETY: only this thread uses the header, and it holds no reference to it.
    HEADER.with(|header| unsafe { (&raw mut (*header.get()).msg_iovlen).write_volatile(buffers) });
}

fn has_expired() -> bool {
    // SAFETY: as in `set_expired`.
    HEADER.with(|header| unsafe { (&raw const (*header.get()).msg_iovlen).read_volatile() }) != 0
}

fn check(result: libc::c_int) -> io::Result<()> {
    evergate_host::sys::check(result).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_host::boot_time;
    use std::os::{fd::AsFd, unix::net::UnixDatagram};

    #[test]
    fn the_kernel_refuses_a_call_after_its_deadline() {
        let (near, far) = UnixDatagram::pair().unwrap();
        far.set_nonblocking(true).unwrap();
        let arrives = |deadline| {
            let sent = send_before(near.as_fd(), deadline).map_err(|e| e.kind());
            assert!(matches!(sent, Ok(()) | Err(io::ErrorKind::TimedOut)));
            assert_eq!(far.recv(&mut []).is_ok(), sent.is_ok());
            sent.is_ok()
        };
        let hour = Duration::from_secs(3600);
        assert!(arrives(Duration::MAX));
        assert!(!arrives(Duration::ZERO));
        assert!(arrives(boot_time() + hour));
        // Once the timer is set, no call reads the clock: only the signal ends the loop.
        let soon = boot_time() + Duration::from_millis(20);
        while arrives(soon) {
            assert!(boot_time() < soon + Duration::from_secs(30));
        }
        assert!(boot_time() >= soon);
        assert!(arrives(soon + hour), "the lease was renewed");
        assert!(!arrives(soon));
        assert!(arrives(Duration::MAX));
    }
}
