//! Private namespaces, so that the demo touches nothing outside and leaves nothing behind.
//!
//! The command re-executes itself as PID 1 of a new PID namespace. When that process exits, for any
//! reason, the kernel kills all others in the namespace, which releases the network namespaces and
//! the tmpfs. The inner process watches a socket from the outer command and exits when that command
//! does.
//!
//! That socket is the inner process's standard input. With `--console`, its standard output is the
//! console's listener, which belongs to the host's network namespace. The socket then also carries
//! presses of Enter inwards, and text for the real standard output outwards.

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::signal::{SigSet, Signal},
    unistd::{self, getegid, geteuid, getpid},
};
use std::{
    env,
    fmt::Display,
    fs::{self, OpenOptions},
    future::pending,
    io::{self, ErrorKind, Read, Write},
    net::TcpListener,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net,
    },
    path::{Path, PathBuf},
    process::{self, Stdio},
    sync::Arc,
    thread,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{
        UnixStream,
        unix::{WriteHalf, pipe},
    },
    process::Command,
    signal::unix::{SignalKind, signal},
    sync::Notify,
};

/// The argument that marks the re-executed inner process.
pub(crate) const INSIDE: &str = "--inside";
/// The conventional shell exit status after an interrupt.
const INTERRUPTED: i32 = 130;
/// Candidate mount points for the tmpfs. One that contains this executable is skipped.
const MOUNT_POINTS: [&str; 4] = ["/run", "/mnt", "/opt", "/tmp"];

const HELP: &str = "the kernel does not let this user create namespaces. Run the demo as root, or allow them:\n\
    \x20 Debian:  sysctl -w kernel.unprivileged_userns_clone=1\n\
    \x20 Ubuntu:  sysctl -w kernel.apparmor_restrict_unprivileged_userns=0\n\
    \x20 others:  sysctl -w user.max_user_namespaces=10000\n\
    \x20 in a container: start it with --privileged";

/// Re-executes this command in new namespaces. Exits the process if the inner command fails.
/// The inner process gets `listener` from [`listener()`].
///
/// # Errors
/// If namespaces cannot be created.
pub(crate) fn run_inside(listener: Option<TcpListener>) -> Result<()> {
    check_tun()?;
    separate()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let code = runtime.block_on(supervise(listener))?;
    if code != 0 {
        process::exit(code);
    }
    Ok(())
}

fn check_tun() -> Result<()> {
    const DEVICE: &str = "/dev/net/tun";
    let opened = OpenOptions::new().read(true).write(true).open(DEVICE);
    match opened {
        Ok(_) => Ok(()),
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            bail!("{DEVICE} may not be opened: run the demo as root, or chmod 0666 {DEVICE}")
        }
        Err(e) => bail!(
            "{DEVICE} cannot be opened ({e}): load the kernel module (modprobe tun); in a container start it with --device {DEVICE}"
        ),
    }
}

/// Creates network and mount namespaces for this process and a PID namespace for its children. Root
/// does without a user namespace if possible.
fn separate() -> Result<()> {
    let wanted = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWPID;
    let user = geteuid();
    let group = getegid();
    if user.is_root() {
        match unshare(wanted) {
            // Root in a container may lack the required capability.
            Err(Errno::EPERM) => {}
            result => return result.map_err(refused),
        }
    }
    unshare(wanted | CloneFlags::CLONE_NEWUSER).map_err(refused)?;
    let map = |file: &str, text: String| {
        fs::write(Path::new("/proc/self").join(file), text).map_err(refused)
    };
    map("setgroups", "deny".to_owned())?;
    map("uid_map", format!("0 {user} 1"))?;
    map("gid_map", format!("0 {group} 1"))
}

fn refused(error: impl Display) -> Error {
    anyhow!("{error}: {HELP}")
}

/// Runs the inner process and returns its exit status.
async fn supervise(listener: Option<TcpListener>) -> Result<i32> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let (outer, inner) = net::UnixStream::pair()?;
    outer.set_nonblocking(true)?;
    let mut exit_watch = UnixStream::from_std(outer)?;
    let console = listener.is_some();
    // Use a separate process group, so that terminal signals reach only this process.
    let mut child = Command::new("/proc/self/exe")
        .arg0("evergate")
        .args(env::args_os().skip(1))
        .arg(INSIDE)
        .stdin(OwnedFd::from(inner))
        .stdout(listener.map_or_else(Stdio::inherit, |l| OwnedFd::from(l).into()))
        .process_group(0)
        .spawn()
        .context("cannot start a process in the new namespaces")?;
    let relayed = async {
        if console {
            // The inner process has ended, or nobody reads its output.
            let _ = relay(&mut exit_watch).await;
        }
        pending::<i32>().await
    };
    let interrupted = tokio::select! {
        status = child.wait() => return Ok(status?.code().unwrap_or(1)),
        never = relayed => never,
        _ = interrupt.recv() => INTERRUPTED,
        _ = hangup.recv() => INTERRUPTED,
        _ = terminate.recv() => INTERRUPTED,
    };
    drop(exit_watch);
    child.wait().await?;
    let _ = writeln!(io::stderr(), "\ninterrupted; nothing is left behind");
    Ok(interrupted)
}

/// Prints what the inner process says, and tells that process when Enter is pressed.
async fn relay(inner: &mut UnixStream) -> io::Result<()> {
    let (mut from, mut to) = inner.split();
    let print = async {
        let mut text = [0; 1024];
        loop {
            let length = from.read(&mut text).await?;
            if length == 0 {
                return Ok::<(), io::Error>(());
            }
            io::stdout().write_all(&text[..length])?;
        }
    };
    // Standard input may end, or be a file, which cannot be watched.
    tokio::join!(print, report_enter(&mut to)).0
}

/// Writes a byte to `inner` whenever there is input, which a terminal delivers at Enter. This
/// cannot use a thread, which a process may not start once its children have a new PID namespace.
async fn report_enter(inner: &mut WriteHalf<'_>) -> io::Result<()> {
    // In the background of a shell, a read then fails instead of stopping this process.
    SigSet::from(Signal::SIGTTIN).thread_block()?;
    // The descriptor stays blocking, because the shell shares it. Each event allows one read.
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let input = pipe::Receiver::from_owned_fd_unchecked(input)?;
    while !input.ready(Interest::READABLE).await?.is_read_closed() {
        // Clear the event.
        let _ = input.try_io(|| Err::<(), _>(ErrorKind::WouldBlock.into()));
        match unistd::read(io::stdin(), &mut [0; 1024]) {
            Ok(0) => break,
            Ok(_) => inner.write_all(b"\n").await?,
            Err(_) => {}
        }
    }
    Ok(())
}

/// In the inner process, returns the listener that was given to [`run_inside`].
pub(crate) fn listener() -> Result<TcpListener> {
    let listener = TcpListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// In an inner process that has a listener, prints a line on the outer command's standard output.
pub(crate) fn print(line: &str) -> Result<()> {
    let mut outer = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    Ok(outer.write_all(format!("{line}\n").as_bytes())?)
}

/// Sets up the inner process and returns the directory for files: `keep` if given, otherwise a
/// tmpfs. `enter` is notified whenever the outer command reports that Enter was pressed.
pub(crate) fn settle(keep: Option<&Path>, enter: Arc<Notify>) -> Result<PathBuf> {
    ensure!(getpid().as_raw() == 1, "{INSIDE} is for internal use");
    thread::Builder::new().spawn(move || end_with_the_socket(&enter))?;
    let nothing = None::<&str>;
    mount(
        nothing,
        "/",
        nothing,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        nothing,
    )
    .map_err(refused)?;
    // Mount a writable /proc for the new PID namespace. If that fails, the old one will do.
    let _ = mount(
        Some("proc"),
        "/proc",
        Some("proc"),
        MsFlags::empty(),
        nothing,
    );
    if let Some(dir) = keep {
        return empty_directory(dir);
    }
    let program = env::current_exe()?;
    let free = |point: &&&str| Path::new(point).is_dir() && !program.starts_with(point);
    let point = MOUNT_POINTS
        .iter()
        .find(free)
        .context("no mount point for a file system in memory")?;
    mount(
        Some("evergate"),
        *point,
        Some("tmpfs"),
        MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
        Some("mode=0700"),
    )
    .with_context(|| format!("cannot mount a file system in memory on {point}"))?;
    Ok(PathBuf::from(point))
}

/// Exits when the socket closes. As this is PID 1, all other processes in the namespace die too.
fn end_with_the_socket(enter: &Notify) {
    while io::stdin().read_exact(&mut [0]).is_ok() {
        enter.notify_one();
    }
    process::exit(INTERRUPTED);
}

fn empty_directory(dir: &Path) -> Result<PathBuf> {
    let what = || format!("cannot use {}", dir.display());
    fs::create_dir_all(dir).with_context(what)?;
    let dir = dir.canonicalize().with_context(what)?;
    ensure!(
        fs::read_dir(&dir).with_context(what)?.next().is_none(),
        "{} is not empty",
        dir.display()
    );
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_kept_only_where_nothing_is() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("a/b");
        assert_eq!(empty_directory(&new).unwrap(), new.canonicalize().unwrap());
        fs::write(new.join("file"), "").unwrap();
        assert!(empty_directory(&new).is_err());
        assert!(empty_directory(&new.join("file")).is_err());
    }
}
