//! The privileges that a member keeps, chosen by its configuration.

use crate::key_file;
use evergate_catalog::log;
use evergate_config::{Config, HookMode, MemberTable, RealtimeSetting, ResolverKind};
use evergate_confinement::{
    HookLauncher, HookRules, Launcher,
    calls::{self, XdpUse},
    capabilities::{
        Capability::{self, *},
        keep_only, without_overrides,
    },
    files,
};
use evergate_dataplane::FastPathPrograms;
use evergate_host::{ports, swap};
use evergate_ike::policy::Policy;
use nix::unistd::geteuid;
use std::{
    env,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{self, Path, PathBuf},
    sync::{Arc, OnceLock},
};

/// The capabilities of every member. A new policy may need any of them at any time.
const NETWORK: [Capability; 3] = [CAP_NET_ADMIN, CAP_NET_RAW, CAP_NET_BIND_SERVICE];

/// What a member writes to, beside its state and its socket.
const KERNEL_FILES: [&str; 3] = ["/dev/net/tun", "/dev/null", "/proc/sys/net"];

/// Levels of directories in the state directory.
const STATE_DEPTH: usize = 3;

/// What the command line adds to the needs of a configuration.
#[derive(Debug, Default)]
pub struct Needs {
    /// Whether a member of a cluster starts its own fencer.
    pub child_fencer: bool,
    /// Further directories that are written to.
    pub directories: Vec<PathBuf>,
    /// The sockets for the web console and the portal.
    pub sockets: Vec<PathBuf>,
}

/// The state of a process that has given up its privileges.
#[derive(Debug)]
pub struct Privileges {
    /// The way in which `updown` programs are started.
    hooks: HookLauncher,
    /// With `hooks = "auto"`: whether the policy had a hook at the start, once that is known.
    had_hooks: Option<OnceLock<bool>>,
    /// Starts the programs of this host's resolver, if it has any.
    pub(crate) resolver: Option<Launcher>,
    /// Other programs that had the IKE ports. A confined process cannot see them.
    pub(crate) port_holders: Vec<String>,
    /// The XDP programs, which a confined process cannot load.
    pub(crate) fast_path: Arc<FastPathPrograms>,
    capabilities: Vec<Capability>,
    landlock: io::Result<()>,
    seccomp: io::Result<()>,
}

impl Privileges {
    /// Drops all privileges that a member does not need. The process must have only one thread.
    ///
    /// # Errors
    /// If capabilities cannot be dropped. A kernel without Landlock or seccomp is not an error.
    pub fn reduce(config: &Config, member: &MemberTable, needs: &Needs) -> io::Result<Self> {
        let port_holders = ports::taken(&[member.ike_port, member.nat_port]);
        let has_tools = has_resolver_programs(member.resolver);
        let socket = path::absolute(&member.admin_socket)?;
        let mut sockets = vec![socket];
        sockets.extend(needs.sockets.iter().flat_map(path::absolute));
        let sockets = sockets.iter().filter_map(|socket| socket.parent());
        let sockets = Vec::from_iter(sockets.map(Path::to_owned));
        // The whole directory, because the file is made again after a rotation.
        let flow_log = config.telemetry.flow_log.as_ref().map(path::absolute);
        let logs = Vec::from_iter(flow_log.and_then(|file| Some(file.ok()?.parent()?.to_owned())));
        for directory in sockets.iter().chain(&logs).chain([&member.state_dir]) {
            // The code that uses the directories reports a failure, with more detail.
            let _ = DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory);
        }
        let state = state_paths(config, member);
        let secrets = secrets(config, member);
        let written = [&state[..], &needs.directories].concat();
        let has_fencer = needs.child_fencer && config.cluster.is_some();
        let mut wanted = for_scheduling(config, has_fencer);
        wanted.extend(NETWORK);
        let read = read_again(config, &secrets);
        let changed = [with_contents(&written), sockets.clone(), logs.clone()].concat();
        wanted.extend(without_overrides(|| for_files(&read, &changed))?);
        let plane = &config.dataplane;
        let interfaces = plane.fast_path_outer().len() + plane.fast_path_inner.len();
        let fast_path = Arc::new(FastPathPrograms::load(interfaces));
        // The buffers of an interface are locked whenever it appears.
        wanted.extend((interfaces > 0).then_some(CAP_IPC_LOCK));
        let may_swap = swap::is_possible();
        wanted.extend((may_swap && swap::needs_capability()).then_some(CAP_IPC_LOCK));
        let capabilities = keep_only(&wanted)?;
        // With `realtime`, the memory is locked later, and that lock is never lifted.
        if may_swap && config.realtime() != RealtimeSetting::Required {
            // The doctor reports a refusal.
            let _ = swap::keep_out();
        }
        let seccomp = calls::deny_unneeded_except(match interfaces {
            0 => XdpUse::Never,
            _ => XdpUse::Attach,
        });

        let file = config.file.as_deref().map(path::absolute).transpose()?;
        let keys = Vec::from_iter(key_file::own_directory(&member.key_file));
        let rules = HookRules::new([secrets, state, keys.clone()].concat(), &member.hook_dirs)
            .with_configuration(file.and_then(|file| Some(file.parent()?.to_owned())));
        let launcher = launcher(member.hooks, &rules, has_tools)?;
        let written = [written, logs, keys, KERNEL_FILES.map(PathBuf::from).into()].concat();
        let landlock = files::write_only(&written, &sockets);
        let seccomp = match has_fencer {
            true => seccomp,
            false => seccomp.and_then(|()| calls::deny_programs()),
        };
        let lack = landlock.as_ref().and(seccomp.as_ref()).err();
        Ok(Self {
            hooks: hooks(member.hooks, launcher.clone(), rules, lack),
            had_hooks: (member.hooks == HookMode::Auto).then(OnceLock::new),
            resolver: launcher.filter(|_| has_tools),
            port_holders,
            fast_path,
            capabilities,
            landlock,
            seccomp,
        })
    }

    /// Drops all privileges except access to an arbiter's files. The process must have only one
    /// thread.
    ///
    /// # Errors
    /// As for [`Self::reduce`].
    pub fn reduce_for_arbiter(config: &Config, member: &MemberTable) -> io::Result<Self> {
        // The store reports the failure, with more detail.
        let _ = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&member.state_dir);
        let state = state_paths(config, member);
        let read = read_again(config, &secrets(config, member));
        let changed = with_contents(&state);
        let wanted = without_overrides(|| for_files(&read, &changed))?;
        Ok(Self {
            hooks: HookLauncher::Refused("this member is an arbiter".to_owned()),
            had_hooks: None,
            resolver: None,
            port_holders: Vec::new(),
            fast_path: Arc::new(FastPathPrograms::load(0)),
            capabilities: keep_only(wanted.as_slice())?,
            landlock: files::write_only(&state, &[]),
            seccomp: calls::deny_unneeded().and_then(|()| calls::deny_programs()),
        })
    }

    /// Logs what is in force.
    pub fn log(&self) {
        let names: Vec<String> = self.capabilities.iter().map(ToString::to_string).collect();
        let hooks = match self.hooks {
            HookLauncher::Refused(_) => "off",
            HookLauncher::Confined(..) if self.had_hooks.is_some() => "auto",
            HookLauncher::Confined(..) => "confined",
            HookLauncher::Trusted(_) => "trusted",
        };
        log!(
            Confined,
            capabilities = names.join(","),
            landlock = self.landlock.is_ok(),
            seccomp = self.seccomp.is_ok(),
            hooks,
            "dropped all privileges except those listed"
        );
        for gap in self.gaps() {
            log!(Unconfined, "{gap}");
        }
    }

    /// Describes the limits that the kernel cannot enforce.
    pub fn gaps(&self) -> Vec<String> {
        let all = [
            (
                "the member's writes to files are not limited",
                &self.landlock,
            ),
            ("the member's system calls are not filtered", &self.seccomp),
        ];
        let gaps = all.map(|(what, done)| done.as_ref().err().map(|e| format!("{what}: {e}")));
        gaps.into_iter().flatten().collect()
    }

    /// The reason why `updown` programs are not run, if they are not.
    pub fn hook_refusal(&self) -> Option<&str> {
        match &self.hooks {
            HookLauncher::Refused(why) => Some(why),
            _ => (self.had_hooks.as_ref()?.get() == Some(&false)).then_some(
                "the policy had no hook when this member started: restart the members once the hook is in the policy, or set hooks = \"confined\" in [member]",
            ),
        }
    }

    /// Returns the way in which hooks are started, given the policy at the start. If neither a hook
    /// nor the resolver needs a program, no thread of the process can run one from now on.
    pub(crate) fn settle_hooks(&self, policy: &Policy) -> HookLauncher {
        if let Some(had_hooks) = &self.had_hooks {
            had_hooks.get_or_init(|| policy.has_hooks());
        }
        let Some(why) = self.hook_refusal() else {
            return self.hooks.clone();
        };
        if let (HookLauncher::Confined(launcher, _), None) = (&self.hooks, &self.resolver) {
            launcher.close();
        }
        HookLauncher::Refused(why.to_owned())
    }
}

/// Confines a process that starts members, to the privileges that any member may need until it has
/// read its configuration. The process must have only one thread.
///
/// # Errors
/// If capabilities cannot be dropped.
pub fn reduce_for_parent() -> io::Result<()> {
    let sometimes = [
        CAP_SYS_NICE,
        CAP_IPC_LOCK,
        CAP_DAC_OVERRIDE,
        CAP_DAC_READ_SEARCH,
    ];
    // To shrink the bounding set, to see which programs hold the ports, and to load XDP programs.
    let at_start = [CAP_SETPCAP, CAP_SYS_PTRACE, CAP_BPF];
    let left = keep_only(&[&NETWORK[..], &sometimes, &at_start].concat())?;
    // The member reports a kernel without filters.
    let _ = calls::deny_unneeded_except(match left.contains(&CAP_BPF) {
        true => XdpUse::Load,
        false => XdpUse::Never,
    });
    Ok(())
}

/// The state directory, those of its entries that are links to other places, and the directory of
/// `members_file`.
fn state_paths(config: &Config, member: &MemberTable) -> Vec<PathBuf> {
    let entries = fs::read_dir(&member.state_dir).into_iter().flatten();
    let entries = entries.flatten().map(|entry| entry.path());
    let links = entries.filter(|path| path.is_symlink());
    let members_file = config
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.members_file.as_ref());
    let cache = members_file
        .and_then(|file| file.parent())
        .filter(|directory| directory.exists());
    links
        .chain([member.state_dir.clone()])
        .chain(cache.map(PathBuf::from))
        .collect()
}

/// The given directories and their contents, down to the depth of the state directory.
fn with_contents(directories: &[PathBuf]) -> Vec<PathBuf> {
    let mut all = directories.to_vec();
    let mut from = 0;
    for _ in 0..STATE_DEPTH {
        let listed = all[from..].iter().filter_map(|p| fs::read_dir(p).ok());
        let below: Vec<PathBuf> = listed.flatten().flatten().map(|e| e.path()).collect();
        from = all.len();
        all.extend(below);
    }
    all
}

/// The files that hold secrets, or may.
fn secrets(config: &Config, member: &MemberTable) -> Vec<PathBuf> {
    let token = config.cluster.iter().flat_map(|c| &c.join_token_file);
    let named = config.private_files.iter().chain(&config.file).chain(token);
    named.chain([&member.key_file]).cloned().collect()
}

/// The files that a running member reads again.
fn read_again(config: &Config, secrets: &[PathBuf]) -> Vec<PathBuf> {
    let cluster = config.cluster.iter().map(|c| (&c.ca, &c.cert, &c.crl));
    let admin = config.admin.iter().map(|a| (&a.ca, &a.cert, &a.crl));
    let tls = cluster.chain(admin);
    let tls = tls.flat_map(|(ca, cert, crl)| [ca, cert].into_iter().chain(crl));
    tls.chain(secrets).cloned().collect()
}

/// The capabilities for real-time priority, which a fencer asks for too, and for locked memory.
fn for_scheduling(config: &Config, has_fencer: bool) -> Vec<Capability> {
    match config.realtime() {
        RealtimeSetting::Required => vec![CAP_SYS_NICE, CAP_IPC_LOCK],
        RealtimeSetting::IfPermitted => vec![CAP_SYS_NICE],
        RealtimeSetting::Off => Vec::from_iter(has_fencer.then_some(CAP_SYS_NICE)),
    }
}

/// The capability that root needs for these files, if they are another user's.
fn for_files(read: &[PathBuf], changed: &[PathBuf]) -> Option<Capability> {
    let is_foreign = |found: io::Result<fs::Metadata>| match found {
        Ok(found) => found.uid() != geteuid().as_raw(),
        Err(e) => e.kind() == io::ErrorKind::PermissionDenied,
    };
    // Opening a pipe would wait for its writer.
    let opened = |path: &Path| match path.is_file() {
        true => File::open(path)?.metadata(),
        false => fs::metadata(path),
    };
    if changed.iter().any(|path| is_foreign(fs::metadata(path))) {
        return Some(CAP_DAC_OVERRIDE);
    }
    let is_needed = read.iter().any(|path| is_foreign(opened(path)));
    is_needed.then_some(CAP_DAC_READ_SEARCH)
}

/// Starts the launcher, if the member has programs to run.
fn launcher(mode: HookMode, rules: &HookRules, has_tools: bool) -> io::Result<Option<Launcher>> {
    let reach = rules.reach();
    match mode {
        HookMode::Off if !has_tools => Ok(None),
        // Without Landlock, the launcher is not used for hooks.
        HookMode::Auto | HookMode::Confined if !has_tools => {
            Launcher::start(move || drop(files::write_only(&reach, &[]))).map(Some)
        }
        _ => Launcher::start(|| ()).map(Some),
    }
}

/// Chooses the way in which hooks are started. `lack` is the reason why hooks cannot be confined,
/// if they cannot.
fn hooks(
    mode: HookMode,
    launcher: Option<Launcher>,
    rules: HookRules,
    lack: Option<&io::Error>,
) -> HookLauncher {
    match (mode, launcher, lack) {
        (HookMode::Off, ..) | (_, None, _) => {
            HookLauncher::Refused("[member] has hooks = \"off\"".to_owned())
        }
        (HookMode::Trusted, Some(launcher), _) => HookLauncher::Trusted(launcher),
        (HookMode::Auto | HookMode::Confined, Some(launcher), None) => {
            HookLauncher::Confined(launcher, Arc::new(rules))
        }
        (HookMode::Auto | HookMode::Confined, _, Some(lack)) => HookLauncher::Refused(format!(
            "programs cannot be kept from the member's keys ({lack}); hooks = \"trusted\" in [member] runs them all the same"
        )),
    }
}

/// Whether a resolver of this kind has programs that serve this network namespace. A confined
/// process cannot find that out.
pub(crate) fn has_resolver_programs(kind: ResolverKind) -> bool {
    match kind {
        ResolverKind::Auto => {
            !is_in_other_namespace() && (is_installed("resolvectl") || is_installed("resolvconf"))
        }
        ResolverKind::SystemdResolved | ResolverKind::Resolvconf => true,
        ResolverKind::None => false,
    }
}

/// Whether the host's resolver serves another network namespace, which cannot reach our tunnels.
fn is_in_other_namespace() -> bool {
    let [own, first] = ["self", "1"].map(|pid| fs::read_link(format!("/proc/{pid}/ns/net")));
    matches!((own, first), (Ok(own), Ok(first)) if own != first)
}

pub(crate) fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hooks_that_cannot_be_confined_run_only_if_they_are_trusted() {
        let lack = io::Error::from(io::ErrorKind::Unsupported);
        let chosen = |mode| {
            let rules = HookRules::new(Vec::new(), &[]);
            hooks(mode, Launcher::start(|| ()).ok(), rules, Some(&lack))
        };
        assert!(matches!(
            chosen(HookMode::Confined),
            HookLauncher::Refused(_)
        ));
        assert!(matches!(
            chosen(HookMode::Trusted),
            HookLauncher::Trusted(_)
        ));
    }
}
