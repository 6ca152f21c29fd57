//! The files of a member that was set up by a command.

use super::templates::{FIRST_START, JOIN_TOKEN};
use anyhow::{Context, bail, ensure};
use evergate_config::FOUNDING_PERMIT;
use evergate_process::DEFAULT_CONFIG;
use evergate_provision::{files::write_private, pki};
use nix::unistd::{Group, geteuid};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// The directory of the configuration.
pub(super) const DIRECTORY: &str = "/etc/evergate";
/// The cluster key, or a link to it.
pub(super) const CLUSTER_KEY: &str = "/etc/evergate/cluster.key";
/// The cluster key, in a directory of its own, where the member replaces it in a rotation.
pub(super) const WRITABLE_KEY: &str = "/etc/evergate/keys/cluster.key";
/// The directory of the cluster CA, which also has this member's private key.
pub(super) const CLUSTER: &str = "/etc/evergate/cluster";
/// The member's state.
pub(super) const STATE: &str = "/var/lib/evergate";
/// The addresses of the other members.
pub(super) const MEMBERS: &str = "/var/cache/evergate/members";

/// The kernel's settings.
pub(super) const SYSCTL: &str = "/etc/sysctl.d/60-evergate.conf";
/// The environment of the console's service.
pub(super) const CONSOLE_SETTINGS: &str = "/etc/evergate/console.env";
/// The console's own certificate and key.
pub(super) const CONSOLE_STATE: &str = "/var/lib/evergate-console";
/// The environment of the portal's service.
pub(super) const PORTAL_SETTINGS: &str = "/etc/evergate/portal.env";
/// The portal's own certificate and key.
pub(super) const PORTAL_STATE: &str = "/var/lib/evergate-portal";
/// Exists while the policy has a portal.
pub(super) const PORTAL_MARKER: &str = "/run/evergate-portal/wanted";

/// The request of a command that has not finished.
pub(super) const PENDING: &str = "/etc/evergate/setup-pending";

/// The key of a host that has asked to join, until it has.
pub(super) const JOINING_KEY: &str = "/etc/evergate/joining.key";
/// The user and group of the service.
const SERVICE_ACCOUNT: &str = "evergate";

/// What `init` and `join` write, the configuration first.
pub(super) const WRITTEN: [&str; 6] = [
    DEFAULT_CONFIG,
    CLUSTER_KEY,
    WRITABLE_KEY,
    CLUSTER,
    MEMBERS,
    SYSCTL,
];

/// The right to change this host's files, and the request that is being carried out.
pub(super) struct Pending {
    request: String,
    /// The request of an earlier command that did not finish.
    earlier: Option<String>,
    _lock: File,
}

impl Pending {
    /// Excludes other commands. `request` tells this command from others, and holds no secret.
    pub(super) fn lock(request: String) -> anyhow::Result<Self> {
        ensure!(
            geteuid().is_root(),
            "this command needs root: run it with sudo"
        );
        fs::create_dir_all(DIRECTORY).context(DIRECTORY)?;
        let lock = File::open(DIRECTORY).context(DIRECTORY)?;
        lock.try_lock()
            .ok()
            .context("another command is setting this host up")?;
        Ok(Self {
            request,
            earlier: fs::read_to_string(PENDING).ok(),
            _lock: lock,
        })
    }

    /// Whether the same command was interrupted before.
    pub(super) fn is_repeated(&self) -> bool {
        self.earlier.as_ref() == Some(&self.request)
    }

    /// Whether the same command has written all its files before, so that only the start remains.
    pub(super) fn is_written(&self) -> bool {
        self.is_repeated() && Path::new(DEFAULT_CONFIG).exists()
    }

    /// Checks that this host has no member. The files of an unfinished command do not count, unless
    /// a member has run with them.
    pub(super) fn check_unused(&self) -> anyhow::Result<()> {
        let mut stored = fs::read_dir(STATE).into_iter().flatten().flatten();
        let has_state = stored.any(|entry| entry.file_name() != FOUNDING_PERMIT);
        let written = WRITTEN.into_iter().filter(|_| self.earlier.is_none());
        let mut found =
            written.filter(|path| ![SYSCTL, MEMBERS].contains(path) && Path::new(path).exists());
        if let Some(path) = found.next().or(has_state.then_some(STATE)) {
            bail!(
                "this host has been set up before: there is {path}. Nothing was changed. `systemctl enable --now evergate` starts that member, `evergate grow` makes a cluster of a standalone one, and `evergate reset` deletes it"
            );
        }
        Ok(())
    }

    /// Notes the request, and removes these files, which an unfinished command may have left.
    pub(super) fn begin(&self, leftovers: &[&str]) -> anyhow::Result<()> {
        leftovers.iter().try_for_each(remove)?;
        Ok(write_private(Path::new(PENDING), self.request.as_bytes())?)
    }

    /// Notes that the host is set up.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        remove(JOINING_KEY)?;
        remove(PENDING)
    }
}

/// The private key with which this host joins, in PEM, and whether it is new. It is kept before its
/// first use, because the token is then bound to it, and the command may have to be repeated.
pub(super) fn joining_key() -> anyhow::Result<(Zeroizing<String>, bool)> {
    if let Ok(key) = fs::read_to_string(JOINING_KEY) {
        return Ok((key.into(), false));
    }
    let key = pki::generate_key()?;
    write_private(Path::new(JOINING_KEY), key.as_bytes())?;
    Ok((key, true))
}

/// Writes a file of [`CLUSTER`].
pub(super) fn write_credential(name: &str, content: &[u8]) -> anyhow::Result<()> {
    Ok(write_private(&Path::new(CLUSTER).join(name), content)?)
}

/// Writes the cluster key where the member can replace it, and links to it.
pub(super) fn write_cluster_key(content: &[u8]) -> anyhow::Result<()> {
    let file = Path::new(WRITABLE_KEY);
    write_private(file, content)?;
    let directory = file.with_file_name("");
    share(&directory)?;
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o770)).context(WRITABLE_KEY)?;
    symlink(file.strip_prefix(DIRECTORY)?, CLUSTER_KEY).context(CLUSTER_KEY)
}

/// Copies the cluster key, if there is one, to a file that only root reads and no command deletes.
pub(super) fn set_cluster_key_aside() -> anyhow::Result<Option<PathBuf>> {
    if !Path::new(CLUSTER_KEY).is_file() {
        return Ok(None);
    }
    let content = Zeroizing::new(fs::read(CLUSTER_KEY).context(CLUSTER_KEY)?);
    let mut names = (1..u32::MAX).map(|n| Path::new(DIRECTORY).join(format!("former-{n}.key")));
    let file = names.find(|file| !file.exists()).context(DIRECTORY)?;
    evergate_files::create(&file, &content, evergate_files::Readers::Owner)
        .with_context(|| file.display().to_string())?;
    Ok(Some(file))
}

/// Lets the member's next start found a cluster.
pub(super) fn permit_founding() -> anyhow::Result<()> {
    let path = Path::new(STATE).join(FOUNDING_PERMIT);
    write_private(&path, b"")?;
    let directory = fs::metadata(STATE).context(STATE)?;
    chown(&path, Some(directory.uid()), Some(directory.gid())).context(STATE)
}

/// Writes the addresses at which the member first looks for its cluster.
pub(super) fn write_members(addresses: &[String]) -> anyhow::Result<()> {
    evergate_files::write(
        Path::new(MEMBERS),
        addresses.join("\n").as_bytes(),
        evergate_files::Readers::Everybody,
    )
    .context(MEMBERS)
}

/// Removes what only the first start needs, and what would go out of date: the join token, and the
/// founder's gateway.
pub(super) fn forget_first_start() -> anyhow::Result<()> {
    let text = Zeroizing::new(fs::read_to_string(DEFAULT_CONFIG).context(DEFAULT_CONFIG)?);
    if let Some((before, rest)) = text.split_once(FIRST_START[0])
        && let Some((_, after)) = rest.split_once(FIRST_START[1])
    {
        write_config(&Zeroizing::new([before, after].concat()))?;
    }
    remove(Path::new(CLUSTER).join(JOIN_TOKEN))
}

/// Writes the configuration, unless it has errors. The service can then read it and the keys.
pub(super) fn write_config(text: &str) -> anyhow::Result<()> {
    for path in [DIRECTORY, CLUSTER_KEY, CLUSTER].map(Path::new) {
        share(path)?;
    }
    for entry in fs::read_dir(CLUSTER).into_iter().flatten() {
        share(&entry?.path())?;
    }
    let draft = Path::new(DEFAULT_CONFIG).with_added_extension("draft");
    write_private(&draft, text.as_bytes())?;
    let written = share(&draft).and_then(|()| {
        evergate_config::load(&draft)?;
        Ok(fs::rename(&draft, DEFAULT_CONFIG)?)
    });
    written.inspect_err(|_| drop(fs::remove_file(&draft)))
}

/// Lets the service read a file or directory of root's, but not change it.
fn share(path: &Path) -> anyhow::Result<()> {
    let (Some(group), true) = (Group::from_name(SERVICE_ACCOUNT)?, path.exists()) else {
        return Ok(());
    };
    let mode = if path.is_dir() { 0o750 } else { 0o640 };
    chown(path, Some(0), Some(group.gid.as_raw()))
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
        .with_context(|| path.display().to_string())
}

/// Makes the kernel forward packets, now and after a reboot. IPv6 is left alone unless it is used,
/// because a host that forwards it ignores router advertisements.
pub(super) fn enable_forwarding(has_ipv6: bool) -> anyhow::Result<()> {
    let all = ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"];
    let mut text = "# The gateway forwards between its tunnels and its networks.\n".to_owned();
    for name in all.iter().take(1 + usize::from(has_ipv6)) {
        text += &format!("{name} = 1\n");
        let path = format!("/proc/sys/{}", name.replace('.', "/"));
        let is_on = fs::read_to_string(&path).is_ok_and(|value| value.trim() == "1");
        if !is_on && let Err(error) = fs::write(&path, "1") {
            super::say(&format!("warning: cannot set {name} to 1: {error}"));
        }
    }
    let directory = Path::new(SYSCTL).with_file_name("");
    (fs::create_dir_all(directory).and_then(|()| fs::write(SYSCTL, text))).context(SYSCTL)
}

/// Removes a file or a directory, if it exists.
pub(super) fn remove(path: impl AsRef<Path>) -> anyhow::Result<()> {
    let path = path.as_ref();
    let removed = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context(format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Empties a directory, which may be a mount point.
pub(super) fn empty(directory: &Path) -> anyhow::Result<()> {
    let mut entries = fs::read_dir(directory).into_iter().flatten();
    entries.try_for_each(|entry| remove(entry?.path()))
}
