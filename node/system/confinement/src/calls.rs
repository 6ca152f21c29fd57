//! Filters of system calls (seccomp).
//!
//! The filters are deny lists, so that another version of the C library cannot break a member. A
//! denied call returns an error and does not kill the process.

use libc::{c_int, c_long};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, sock_filter,
};
use std::{collections::BTreeMap, env, io};

/// Calls that neither a member nor a hook needs.
const UNNEEDED: &[c_long] = &[
    // Other processes.
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_pidfd_getfd,
    libc::SYS_kcmp,
    // Mounts and namespaces.
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_fsopen,
    libc::SYS_fsmount,
    libc::SYS_fspick,
    libc::SYS_move_mount,
    libc::SYS_open_tree,
    libc::SYS_mount_setattr,
    libc::SYS_open_by_handle_at,
    libc::SYS_setns,
    libc::SYS_unshare,
    // The kernel and the machine.
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_kexec_load,
    libc::SYS_reboot,
    libc::SYS_swapon,
    libc::SYS_swapoff,
    libc::SYS_acct,
    libc::SYS_quotactl,
    libc::SYS_settimeofday,
    libc::SYS_clock_settime,
    // Large parts of the kernel that any user may reach.
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_fanotify_init,
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
];

/// Calls that change the permissions of a file by its name, which Landlock does not govern.
const PERMISSIONS: &[c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chmod,
    libc::SYS_fchmodat,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    // `fchmodat2` and `setxattrat`, which have these numbers on all architectures.
    452,
    463,
];

/// The families of sockets that may be opened.
const FAMILIES: [c_int; 5] = [
    libc::AF_UNIX,
    libc::AF_INET,
    libc::AF_INET6,
    libc::AF_NETLINK,
    libc::AF_PACKET,
];

/// The commands of `bpf(2)` that change an entry of a map, delete one, and attach a program.
const BPF_COMMANDS: [c_int; 3] = [2, 3, 28];

/// What a process does with XDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XdpUse {
    /// Nothing.
    Never,
    /// It opens AF_XDP sockets, and uses the programs and maps that it already has.
    Attach,
    /// It or its children also load programs.
    Load,
}

/// The bits of a socket's type that are not flags.
const TYPE_MASK: u64 = 0xf;

/// Denied calls. Each is denied if one of its rules matches, or if it has none.
type Denied = BTreeMap<c_long, Vec<SeccompRule>>;

/// Denies debugging, mounts, namespaces, modules, BPF, io_uring, unusual sockets and the like.
///
/// # Errors
/// If the kernel or this architecture has no seccomp filters.
pub fn deny_unneeded() -> io::Result<()> {
    deny_unneeded_except(XdpUse::Never)
}

/// Like [`deny_unneeded`], but leaves the calls for this use of XDP.
///
/// # Errors
/// As for [`deny_unneeded`].
pub fn deny_unneeded_except(xdp: XdpUse) -> io::Result<()> {
    let mut denied = always(UNNEEDED);
    let other_than = |value: c_int| (0, SeccompCmpOp::Ne, value);
    match xdp {
        XdpUse::Never => {}
        XdpUse::Attach => {
            denied.insert(libc::SYS_bpf, vec![rule(BPF_COMMANDS.map(other_than))?]);
        }
        XdpUse::Load => {
            denied.remove(&libc::SYS_bpf);
        }
    }
    let families = FAMILIES.into_iter();
    let families = families.chain((xdp != XdpUse::Never).then_some(libc::AF_XDP));
    denied.insert(libc::SYS_socket, vec![rule(families.map(other_than))?]);
    // Without `CAP_SYS_ADMIN`, every other namespace needs this one.
    let bit = SeccompCmpOp::MaskedEq(libc::CLONE_NEWUSER.unsigned_abs().into());
    let new_user = rule([(0, bit, libc::CLONE_NEWUSER)])?;
    denied.insert(libc::SYS_clone, vec![new_user]);
    deny(denied, libc::EPERM)?;
    // A filter cannot see the flags of `clone3`. This error makes the C library use `clone`.
    deny(always(&[libc::SYS_clone3]), libc::ENOSYS)
}

/// Denies running programs.
///
/// # Errors
/// As for [`deny_unneeded`].
pub fn deny_programs() -> io::Result<()> {
    deny(always(&[libc::SYS_execve, libc::SYS_execveat]), libc::EPERM)
}

/// Denies every new socket but those of Unix, and TCP Fast Open, by which a socket that exists
/// could connect without `connect(2)`.
///
/// # Errors
/// As for [`deny_unneeded`].
pub fn deny_network() -> io::Result<()> {
    let not_unix = || rule([(0, SeccompCmpOp::Ne, libc::AF_UNIX)]);
    let fast_open = |flags: u8| {
        let bit = SeccompCmpOp::MaskedEq(libc::MSG_FASTOPEN.unsigned_abs().into());
        rule([(flags, bit, libc::MSG_FASTOPEN)])
    };
    let denied = [
        (libc::SYS_socket, not_unix()?),
        (libc::SYS_socketpair, not_unix()?),
        (libc::SYS_sendto, fast_open(3)?),
        (libc::SYS_sendmsg, fast_open(2)?),
        (libc::SYS_sendmmsg, fast_open(3)?),
    ];
    deny(
        denied.map(|(call, rule)| (call, vec![rule])).into(),
        libc::EPERM,
    )
}

/// Denies the ways around a hook's Landlock rules: changing the permissions of a secret, and
/// connecting to a Unix socket, be it the member's or that of a service manager.
pub(crate) fn deny_detours() -> io::Result<()> {
    let mut denied = always(PERMISSIONS);
    let unix = |kind| {
        let family = (0, SeccompCmpOp::Eq, libc::AF_UNIX);
        rule([family, (1, SeccompCmpOp::MaskedEq(TYPE_MASK), kind)])
    };
    let connecting = vec![unix(libc::SOCK_STREAM)?, unix(libc::SOCK_SEQPACKET)?];
    denied.insert(libc::SYS_socket, connecting);
    deny(denied, libc::EPERM)
}

fn always(calls: &[c_long]) -> Denied {
    calls.iter().map(|call| (*call, Vec::new())).collect()
}

/// A rule that matches if all arguments, each given by its position, satisfy their comparison with
/// a value.
fn rule(all: impl IntoIterator<Item = (u8, SeccompCmpOp, c_int)>) -> io::Result<SeccompRule> {
    let conditions = all.into_iter().map(|(position, comparison, value)| {
        let value = value.unsigned_abs().into();
        SeccompCondition::new(position, SeccompCmpArgLen::Dword, comparison, value)
    });
    let conditions: Result<Vec<_>, _> = conditions.collect();
    conditions
        .and_then(SeccompRule::new)
        .map_err(io::Error::other)
}

fn deny(denied: Denied, error: c_int) -> io::Result<()> {
    let architecture = env::consts::ARCH.try_into().map_err(io::Error::other)?;
    let failure = SeccompAction::Errno(error.unsigned_abs());
    // The numbers of calls are narrower on some architectures.
    #[allow(clippy::useless_conversion)]
    let rules = denied.into_iter().map(|(call, all)| (call.into(), all));
    let filter = SeccompFilter::new(rules.collect(), SeccompAction::Allow, failure, architecture);
    let program = filter.and_then(BpfProgram::try_from);
    let program = [no_x32(), program.map_err(io::Error::other)?].concat();
    seccompiler::apply_filter(&program).map_err(io::Error::other)
}

/// Instructions that deny the x32 interface, where all calls of x86-64 have a second number.
fn no_x32() -> BpfProgram {
    const LOAD_WORD: u16 = 0x20;
    const JUMP_IF_AT_LEAST: u16 = 0x35;
    const RETURN: u16 = 0x06;
    const FIRST_OF_X32: u32 = 1 << 30;
    let failure = SeccompAction::Errno(libc::ENOSYS.unsigned_abs());
    let instruction = |code, jf, k| sock_filter { code, jt: 0, jf, k };
    vec![
        // The number of the call is the first word.
        instruction(LOAD_WORD, 0, 0),
        instruction(JUMP_IF_AT_LEAST, 1, FIRST_OF_X32),
        instruction(RETURN, 0, failure.into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::{
        errno::Errno,
        sched::{CloneFlags, unshare},
        sys::socket::{AddressFamily, SockFlag, SockType, socket},
    };
    use std::{process::Command, thread};

    #[test]
    fn denied_calls_fail_and_others_work() {
        let filtered = thread::spawn(|| {
            let open = |family| socket(family, SockType::Stream, SockFlag::empty(), None).err();
            deny_unneeded().unwrap();
            assert_eq!(unshare(CloneFlags::CLONE_FILES), Err(Errno::EPERM));
            assert_eq!(open(AddressFamily::Vsock), Some(Errno::EPERM));
            assert_eq!(open(AddressFamily::Unix), None);
            assert!(Command::new("true").status().is_ok());
            deny_detours().unwrap();
            assert_eq!(open(AddressFamily::Unix), Some(Errno::EPERM));
            assert_eq!(open(AddressFamily::Inet), None);
            deny_programs().unwrap();
            assert!(Command::new("true").status().is_err());
            thread::spawn(|| ()).join().unwrap();
        });
        filtered.join().unwrap();
    }

    #[test]
    fn a_server_gets_no_socket_but_those_of_unix() {
        use std::{net, os::unix::net::UnixStream};
        let confined = thread::spawn(|| {
            let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
            let _client = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            deny_network().unwrap();
            assert!(net::TcpStream::connect(listener.local_addr().unwrap()).is_err());
            assert!(net::UdpSocket::bind("[::1]:0").is_err());
            assert!(listener.accept().is_ok() && UnixStream::pair().is_ok());
        });
        confined.join().unwrap();
    }
}
