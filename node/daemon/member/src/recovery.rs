//! `evergate recover` and `evergate restore`: start a new generation of a cluster on a stopped
//! member.

use crate::{marked, members_file, own_certificate, policy_file, waiting::has_store};
use anyhow::{Context, bail, ensure};
use evergate_catalog::log;
use evergate_cluster::raft::{NewGeneration, OfflineStore};
use evergate_config::{ClusterConfig, Config, MemberTable, review};
use evergate_gateway::clock;
use evergate_host::probe_address;
use evergate_ownership::{election::RaftNode, paths::split};
use evergate_state::{BackupRecord, State};
use evergate_store::{Backup, Disk, Generation, KeyRing, Storage};
use ipnet::IpNet;
use nix::unistd::{geteuid, setfsgid, setfsuid};
use std::{
    fs,
    io::Write,
    net::{ToSocketAddrs, UdpSocket},
    os::unix::fs::MetadataExt,
    path::Path,
    thread,
    time::{Duration, SystemTime},
};

evergate_catalog::limits! {
    /// Timeout when `recover` and `restore` probe another member. The other member may be dead.
    const LISTENS: Duration = Duration::from_secs(1);
}

/// Local inputs shared by both commands.
struct RecoveryContext {
    config: Config,
    member: MemberTable,
    keys: KeyRing,
    storage: Storage,
}

impl RecoveryContext {
    fn open(mut config: Config) -> anyhow::Result<Self> {
        ensure!(
            !config.is_arbiter(),
            "an arbiter cannot read the state: run this on a member that has the cluster key"
        );
        config.cluster.iter_mut().for_each(members_file::read_into);
        let member = config.member.clone();
        let member = member.context("the configuration has no [member] table")?;
        // A killed member leaves protected routes behind. Without the mark, other members would
        // seem unreachable.
        marked::set_mark(config.dataplane.mark.value);
        Ok(Self {
            keys: KeyRing::from_file(&member.key_file)?,
            storage: Storage::Directory(member.state_dir.clone()),
            config,
            member,
        })
    }

    /// Opens the state directory, which must not be in use. From now on, files are accessed as the
    /// owner of that directory.
    fn open_state(&self) -> anyhow::Result<OfflineStore> {
        act_as_owner_of(&self.member.state_dir);
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let opened = runtime.block_on(OfflineStore::open(&self.storage, &self.keys));
        opened.with_context(|| format!("cannot use {}", self.member.state_dir.display()))
    }

    /// Waits until all leases of the previous generation have expired.
    fn outwait_leases(&self, state: &State) {
        if let Some(cluster) = &self.config.cluster {
            let longest = state.longest_lease_terms().max(cluster.lease.terms());
            thread::sleep(cluster.lease.with_drift(longest.grant));
        }
    }

    /// Checks that the new generation would harm nobody: that none of the `known` or configured
    /// members answers, and that no host has an address that the generation claims.
    fn check_gone(
        &self,
        mut known: Vec<RaftNode>,
        state: &State,
        advice: &str,
    ) -> anyhow::Result<()> {
        known.retain(|node| !node.address.is_empty());
        for node in configured(self) {
            if known.iter().all(|other| other.address != node.address) {
                known.push(node);
            }
        }
        let answers = look_for(known.iter())?;
        ensure!(
            answers.is_empty(),
            "a member answers at the address of {}, and nothing was changed. {advice}",
            answers.join(", ")
        );
        for gateway in &state.policy().gateways {
            for &network in gateway.outer.iter().chain(&gateway.inner) {
                let address = network.addr();
                let is_on_link =
                    gateway.forwarded.is_none() && network.prefix_len() < network.max_prefix_len();
                let mut is_in_use = probe_address(network)?.filter(|_| gateway.forwarded.is_none());
                // The kernel of a member that has just died answers until the lease has run out.
                if is_in_use == Some(true) {
                    self.outwait_leases(state);
                    is_in_use = probe_address(network)?;
                }
                let found = match is_in_use {
                    Some(true) => bail!(
                        "another host has {address}, the address of gateway {:?}, and nothing was changed. {advice}",
                        gateway.name
                    ),
                    Some(false) => "no other host has it",
                    None if is_on_link => {
                        "NOT CHECKED: this host has no address in its network, and could not serve it"
                    }
                    None => {
                        "NOT CHECKED: it is routed, so make sure that no other host announces it"
                    }
                };
                say(&format!("{address}: {found}\n"))?;
            }
        }
        Ok(())
    }

    /// Checks that the member could start on this host.
    fn check_host(&self) -> anyhow::Result<()> {
        let Some(cluster) = &self.config.cluster else {
            return Ok(());
        };
        if let Some(fault) = own_certificate::fault(cluster, clock::calendar()) {
            bail!("{fault}: correct the clock or the file. Nothing was changed");
        }
        for listen in &cluster.listen {
            let bound = UdpSocket::bind((listen.ip(), 0));
            bound.with_context(|| format!("`listen` of [cluster] has {listen}, expected an address of this host. Nothing was changed"))?;
        }
        Ok(())
    }

    /// Reads and describes a backup. Returns the generation that it would start, and its members.
    fn read_backup(&self, path: &Path) -> anyhow::Result<(NewGeneration, Vec<RaftNode>)> {
        let file = path.display();
        let bytes = fs::read(path).with_context(|| format!("cannot read {file}"))?;
        let backup = Backup::open(&bytes, &self.keys).with_context(|| file.to_string())?;
        say(&format!(
            "{file} is from generation {}, taken {}; its members were {}\n",
            backup.generation.number,
            ago(backup.taken.0),
            Vec::from_iter(backup.members.keys().cloned()).join(", ")
        ))?;
        let node = |(name, address)| RaftNode {
            name,
            address,
            keys: Vec::new(),
        };
        let name = &self.member.name;
        let record = BackupRecord {
            key: Backup::key_of(&bytes)?,
            taken: backup.taken,
            member: name.clone(),
            file: std::path::absolute(path)?.display().to_string(),
            clear_of: None,
        };
        let seed = NewGeneration {
            generation: following(backup.generation),
            member: node((name.clone(), address(name, self.config.cluster.as_ref())?)),
            state: backup.state.restored_from(&record),
        };
        say(&describe_new(&seed))?;
        let in_file = &self.config.policy.gateways;
        if !in_file.is_empty() && *in_file != seed.state.policy().gateways {
            say(
                "the configuration file has other [gateways], which are IGNORED: those of the backup count\n",
            )?;
        }
        Ok((seed, backup.members.into_iter().map(node).collect()))
    }

    fn start_generation(&self, stored: OfflineStore, seed: &NewGeneration) -> anyhow::Result<()> {
        self.outwait_leases(&seed.state);
        if stored.needs_migration() {
            let runtime = tokio::runtime::Builder::new_current_thread().build()?;
            runtime.block_on(stored.migrate(seed.generation, &seed.member))?;
            self.storage.open()?;
            return say(AFTER_MIGRATION);
        }
        stored.start_generation(seed)?;
        let number = seed.generation.number;
        let name = &seed.member.name;
        log!(
            GenerationFounded,
            generation = number,
            member = name,
            policy = seed.state.policy_version(),
            "generation {number} of the cluster begins with {name} alone: start it, and let others join (evergate ctl member invite)"
        );
        Ok(())
    }
}

/// Makes root access files as the owner of a directory, in this thread and in those that it starts,
/// so that the service can use the files that are created. Root keeps `CAP_NET_ADMIN` for the mark.
fn act_as_owner_of(directory: &Path) {
    if let Ok(found) = fs::metadata(directory)
        && geteuid().is_root()
    {
        setfsgid(found.gid().into());
        setfsuid(found.uid().into());
    }
}

/// Starts a new generation from one member's state. Unless the others are confirmed gone, only
/// prints what would be done.
///
/// # Errors
/// If there is no state to recover, another member answers, another host has an address of a
/// gateway, or the directory cannot be used.
pub fn recover(config: Config, the_others_are_gone: bool) -> anyhow::Result<()> {
    let context = RecoveryContext::open(config)?;
    ensure!(
        has_store(&context.member),
        "there is nothing in {}: to begin from a backup, see `evergate restore`",
        context.member.state_dir.display()
    );
    let stored = context.open_state()?;
    let name = &context.member.name;
    let members = stored.members();
    let own = members.iter().find(|(node, _)| node.name == *name);
    let dismissed = stored.read(|s| s.dismissed(stored.node()).is_some());
    let Some((own, _)) = own.filter(|_| !dismissed) else {
        bail!(
            "{name} is not a member of the cluster stored in {}",
            context.member.state_dir.display()
        );
    };
    let others = members.iter().map(|(node, _)| node.clone());
    let others: Vec<RaftNode> = others.filter(|node| node.name != *name).collect();
    ensure!(
        !others.is_empty() || stored.superseded().is_some() || stored.needs_migration(),
        "{name} is the only member: it has a quorum by itself, so there is nothing to recover"
    );
    let is_only_voter = members
        .iter()
        .all(|(node, votes)| !votes || node.name == *name);
    let has_not_run = stored.read(|state| state.members().next().is_none());
    if is_only_voter && has_not_run && !others.is_empty() && stored.superseded().is_none() {
        // A further generation would lose the other members, and the tokens.
        return say(&format!("The state is migrated already. {AFTER_MIGRATION}"));
    }
    let next = following(
        stored
            .generation()
            .max(stored.superseded().unwrap_or_default()),
    );
    let seed = NewGeneration {
        generation: next,
        state: stored.read(State::next_generation),
        member: own.clone(),
    };
    say(&describe_old(&stored, name))?;
    say(&describe_new(&seed))?;
    let mut advice = ALTERNATIVES;
    if stored.needs_migration() {
        say(MIGRATION)?;
        advice = BEFORE_MIGRATION;
    }
    context.check_gone(others, &seed.state, advice)?;
    context.check_host()?;
    if !the_others_are_gone {
        return say(NOT_DONE);
    }
    context.start_generation(stored, &seed)
}

/// Starts a new generation from a backup, in an empty directory. Unless the former members are
/// confirmed gone, only prints what would be done.
///
/// # Errors
/// If the backup is invalid, a former member answers, another host has an address of a gateway, or
/// the directory is not empty.
pub fn restore(config: Config, backup: &Path, the_others_are_gone: bool) -> anyhow::Result<()> {
    let context = RecoveryContext::open(config)?;
    let (seed, members) = context.read_backup(backup)?;
    // Opening a store creates it, and a refusal must leave none.
    let stored = has_store(&context.member)
        .then(|| context.open_state())
        .transpose()?;
    ensure!(
        stored.as_ref().is_none_or(OfflineStore::is_empty),
        "{} is not empty: restore needs an empty directory",
        context.member.state_dir.display()
    );
    context.check_gone(members, &seed.state, ALTERNATIVES)?;
    context.check_host()?;
    if !the_others_are_gone {
        return say(NOT_DONE);
    }
    let stored = stored.map_or_else(|| context.open_state(), Ok)?;
    // The restored policy takes precedence over the file, which may be out of date.
    policy_file::note(&context.config, &context.member)?;
    context.start_generation(stored, &seed)
}

/// Restores a backup into memory, and reads the result as a start would. Opens no socket, and
/// writes no file.
///
/// # Errors
/// If the backup is invalid, or the configured keys do not open it.
pub fn rehearse(config: Config, backup: &Path) -> anyhow::Result<()> {
    let mut context = RecoveryContext::open(config)?;
    context.storage = Storage::Memory(Disk::default());
    let (seed, _) = context.read_backup(backup)?;
    context.open_state()?.start_generation(&seed)?;
    let policy = context.open_state()?.read(|state| state.policy().clone());
    ensure!(
        policy == *seed.state.policy(),
        "the restored policy differs from that of the backup"
    );
    for concern in review::policy(&policy, clock::calendar()) {
        say(&format!("warning: {}\n", concern.text))?;
    }
    say(&format!(
        "The backup can be restored with {}. This was a rehearsal: nothing was sent, and nothing was changed\n",
        context.member.key_file.display()
    ))
}

const ALTERNATIVES: &str = "While more than half of the voters run, replace a lost host with \
    `evergate join`, and try a backup with `evergate restore --rehearse`. Otherwise stop what runs \
    there";

const BEFORE_MIGRATION: &str = "If another member was migrated already, just start this one. \
    Otherwise stop all members and arbiters first";

const MIGRATION: &str = "the state is from a release before 0.2.0, and will be migrated: tokens, \
    sign-ins and the other members are kept too\n";

const AFTER_MIGRATION: &str =
    "Start this member, and then the others, which rejoin by themselves\n";

const NOT_DONE: &str = "Nothing was changed. Virtual gateway addresses would be used twice if a \
     member of the former generation were still running, unreachable from here. If you are \
     certain that none is, and that none will be restarted with its old state, repeat this \
     command with --the-others-are-gone\n";

fn following(former: Generation) -> Generation {
    former.next(clock::millis(SystemTime::now()))
}

/// Returns a member's cluster address.
fn address(name: &str, cluster: Option<&ClusterConfig>) -> anyhow::Result<String> {
    let Some(cluster) = cluster else {
        return Ok(String::new());
    };
    let listed = cluster.members.iter().find(|n| n.name == name);
    if let Some(node) = listed {
        return Ok(node.address.clone());
    }
    ensure!(
        cluster.listen.iter().all(|at| !at.ip().is_unspecified()),
        "the cluster address of {name} is not configured: add it to `members`, or set an address in `listen`"
    );
    Ok(listen_addresses(cluster))
}

fn listen_addresses(cluster: &ClusterConfig) -> String {
    let all: Vec<String> = cluster.listen.iter().map(ToString::to_string).collect();
    all.join(",")
}

/// Describes the surviving state.
fn describe_old(stored: &OfflineStore, name: &str) -> String {
    let members = stored.members();
    let voters = members.iter().filter(|(_, votes)| *votes).count();
    let mut names: Vec<&str> = members.iter().map(|(n, _)| n.name.as_str()).collect();
    names.sort_unstable();
    let (term, index) = stored.end().unwrap_or_default();
    let mut text = format!(
        "{name} belonged to generation {}, with {} members, {voters} of them voters: {}\nits log \
         ends with entry {index} of term {term}, and all of it is kept; what others committed \
         after that is lost. If several members survive, choose the one with the highest term, \
         then the highest entry\n",
        stored.generation().number,
        members.len(),
        names.join(", ")
    );
    let sas: u32 = stored.read(|s| s.gateways().map(|(id, _)| s.established(id)).sum());
    text += &format!("{sas} IKE SAs end: their peers set up new ones\n");
    if let Some(later) = stored.superseded() {
        text += &format!(
            "generation {} has begun elsewhere, or its start here was interrupted: this member's state is older\n",
            later.number
        );
    }
    text
}

/// Describes the new generation.
fn describe_new(seed: &NewGeneration) -> String {
    let policy = seed.state.policy();
    let claims = policy.gateways.iter().map(|gateway| {
        let addresses = gateway
            .outer
            .iter()
            .chain(&gateway.inner)
            .map(IpNet::to_string);
        format!(
            "it claims {} for gateway {:?}\n",
            Vec::from_iter(addresses).join(", "),
            gateway.name
        )
    });
    format!(
        "generation {} will have {} alone ({}), policy version {} with {} connections, {} shared secrets, {} private keys and {} pools, {} users' CA, and no SA\n{}",
        seed.generation.number,
        seed.member.name,
        if seed.member.address.is_empty() {
            "without other members"
        } else {
            &seed.member.address
        },
        seed.state.policy_version(),
        policy.connections.len(),
        policy.secrets.len(),
        policy.private_keys.len(),
        policy.pools.len(),
        if seed.state.pki().issuers.is_empty() {
            "no"
        } else {
            "the"
        },
        String::from_iter(claims),
    )
}

/// Returns the members that are listening at their addresses.
fn look_for<'a>(others: impl Iterator<Item = &'a RaftNode>) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for node in others {
        let listens = split(&node.address).any(listens);
        let what = if listens {
            "the member answers"
        } else {
            "no response"
        };
        say(&format!("{} ({}): {what}\n", node.name, node.address))?;
        if listens {
            found.push(node.name.clone());
        }
    }
    Ok(found)
}

/// Returns the other members named in the configuration.
fn configured(context: &RecoveryContext) -> Vec<RaftNode> {
    let Some(cluster) = &context.config.cluster else {
        return Vec::new();
    };
    let joined = cluster.join.iter().map(|address| RaftNode {
        name: address.clone(),
        address: address.clone(),
        keys: Vec::new(),
    });
    let all = cluster.members.iter().cloned().chain(joined);
    let own = listen_addresses(cluster);
    all.filter(|n| {
        n.name != context.member.name && split(&n.address).all(|a| split(&own).all(|b| a != b))
    })
    .collect()
}

fn listens(address: &str) -> bool {
    let listens = |at| marked::is_listening(at, LISTENS);
    address
        .to_socket_addrs()
        .is_ok_and(|mut all| all.any(listens))
}

/// Formats the time elapsed since a timestamp.
fn ago(then_ms: u64) -> String {
    let now = clock::millis(SystemTime::now()).0;
    if then_ms > now + 60_000 {
        return "in the future, so this clock or that member's is WRONG".to_owned();
    }
    format!(
        "{} ago",
        evergate_text::duration(now.saturating_sub(then_ms))
    )
}

fn say(text: &str) -> anyhow::Result<()> {
    Ok(write!(std::io::stdout(), "{text}")?)
}
