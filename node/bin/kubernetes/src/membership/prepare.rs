//! `evergate-kubernetes prepare`: turns the settings that all pods share into one member's file.

use super::roster::{Roster, RosterSecret};
use crate::{
    api::{ApiError, ApiServer},
    credentials::{AUTHORITIES, CRL},
    files::{RunDirectory, write_private},
    release::{FOUNDERS, MAX_MEMBERS, Pod, Release},
};
use anyhow::{Context, anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_catalog::log;
use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::sleep;
use toml::{Table, Value, toml};

/// The pause between reads of the roster.
const POLL: Duration = Duration::from_millis(500);

/// The tables and keys of the settings that name a TCP listener.
const LISTENERS: [(&str, &str); 3] = [
    ("member", "health_listen"),
    ("telemetry", "metrics"),
    ("admin", "listen"),
];

/// A member's pod and its files: the arguments of `prepare`, and some of `controller`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MemberSetup {
    #[command(flatten)]
    pub(crate) release: Release,
    #[command(flatten)]
    pub(crate) pod: Pod,
    #[command(flatten)]
    pub(crate) directory: RunDirectory,
    /// Where the ConfigMap, the keys and the certificates are mounted: config, key, member.key and
    /// members
    #[arg(long, default_value = "/etc/evergate")]
    mounts: PathBuf,
    /// Where the pod's volume is mounted
    #[arg(long, default_value = "/var/lib/evergate")]
    volume: PathBuf,
}

/// The way in which a member starts.
#[derive(Debug, PartialEq, Eq)]
enum Start<'a> {
    /// The member is one of so many that form the cluster, or finds that they have done so.
    Founder(u32),
    /// The member belongs to the cluster, even if it has lost its state.
    Member,
    /// The member joins with this token.
    Invited(&'a str),
}

impl<'a> Start<'a> {
    /// Returns `None` while the member has to wait for a token. The arbiter has no ordinal.
    fn of(
        (name, ordinal): (&str, Option<u32>),
        replicas: u32,
        roster: &'a Roster,
        has_state: bool,
    ) -> Option<Self> {
        if let Some(invitation) = roster.invitations.get(name) {
            return Some(Self::Invited(&invitation.token));
        }
        let founders = replicas.min(FOUNDERS);
        if roster.members.is_empty() && ordinal.is_some_and(|ordinal| ordinal < founders) {
            return Some(Self::Founder(founders));
        }
        // Founders that lost their volumes together must not form a second cluster.
        let belongs = roster.members.contains(name) || (roster.members.is_empty() && has_state);
        belongs.then_some(Self::Member)
    }
}

/// A pod's volume.
struct Volume<'a>(&'a Path);

impl Volume<'_> {
    fn state(&self) -> PathBuf {
        self.0.join("state")
    }

    /// Sets aside the state of an earlier membership, with which the member would be refused. State
    /// that stems from this token stays.
    fn clear_for(&self, token: &str) -> anyhow::Result<()> {
        let file = self.0.join("joined-with");
        let former = self.0.join("former-state");
        let hash = digest(&SHA256, token.as_bytes());
        if fs::read(&file).is_ok_and(|known| known == hash.as_ref()) {
            return Ok(());
        }
        if self.state().exists() {
            let _ = fs::remove_dir_all(&former);
            fs::rename(self.state(), &former)
                .with_context(|| format!("cannot move the state to {}", former.display()))?;
            log!(
                StateSetAside,
                "this member was removed earlier; its state is now in {}",
                former.display()
            );
        }
        write_private(&file, hash.as_ref())
    }
}

/// Waits until the member may start, and writes its configuration.
pub(crate) async fn run(arguments: MemberSetup) -> anyhow::Result<()> {
    let api = ApiServer::new(arguments.release.clone()).await?;
    let release = &arguments.release;
    let name = &arguments.pod.name;
    let ordinal = release.ordinal(name).filter(|n| *n < MAX_MEMBERS);
    ensure!(
        ordinal.is_some() || arguments.is_arbiter(),
        "{name} is none of the first {MAX_MEMBERS} pods of StatefulSet {}",
        release.name
    );
    let has_state = Volume(&arguments.volume).state().exists();
    let mut said = false;
    loop {
        let known = match replicas_and_roster(&api).await {
            Ok(both) => Some(both),
            // A node that reboots while the API server is away must still bring its member back.
            Err(_) => has_state.then(|| (FOUNDERS, Roster::default())),
        };
        if let Some((replicas, roster)) = &known
            && let Some(start) = Start::of((name.as_str(), ordinal), *replicas, roster, has_state)
        {
            return arguments.write(&api, &start, roster).await;
        }
        if !std::mem::replace(&mut said, true) {
            log!(
                TokenWaiting,
                "waiting for a token in Secret {}, which takes a majority of running members",
                release.object("membership")
            );
        }
        sleep(POLL).await;
    }
}

async fn replicas_and_roster(api: &ApiServer) -> Result<(u32, Roster), ApiError> {
    let replicas = api.replicas().await?;
    Ok((replicas, RosterSecret::read(api).await?.roster()))
}

impl MemberSetup {
    /// Prepares a member that does not run for joining, if the cluster has a new token for it. The
    /// kubelet restarts the container of a member that was refused or removed, but not `prepare`.
    pub(super) async fn accept_invitation(&self, api: &ApiServer) -> anyhow::Result<()> {
        let roster = RosterSecret::read(api).await?.roster();
        match self.new_token(&roster) {
            Some(token) => self.write(api, &Start::Invited(token), &roster).await,
            None => Ok(()),
        }
    }

    /// The member's token in the roster, unless the member was prepared with it.
    pub(super) fn new_token<'a>(&self, roster: &'a Roster) -> Option<&'a str> {
        let token = roster.invitations.get(&self.pod.name)?.token.as_str();
        let known = fs::read_to_string(self.directory.join_token()).ok();
        (known.as_deref() != Some(token)).then_some(token)
    }

    fn is_arbiter(&self) -> bool {
        self.pod.name == self.release.arbiter()
    }

    async fn write(
        &self,
        api: &ApiServer,
        start: &Start<'_>,
        roster: &Roster,
    ) -> anyhow::Result<()> {
        let zone = match self.pod.zone.is_empty() {
            true => api.zone(&self.pod.node).await,
            false => Some(self.pod.zone.clone()),
        };
        if let Start::Invited(token) = start {
            Volume(&self.volume).clear_for(token)?;
            write_private(&self.directory.join_token(), token.as_bytes())?;
        }
        let mut document = self.shared_settings()?;
        for (name, own) in [
            ("member", self.member_table(zone)),
            ("cluster", self.cluster_table(start, roster)),
        ] {
            let table = document.entry(name).or_insert(Table::new().into());
            let table = table.as_table_mut();
            let table = table.with_context(|| format!("{name} in member.toml is not a table"))?;
            table.extend(own);
        }
        let path = self.directory.configuration();
        let text = document.to_string();
        write_private(&path, text.as_bytes())?;
        let invalid =
            |problems: Vec<_>| anyhow!(evergate_config::render("evergate.toml", &problems));
        evergate_config::parse(&text, &self.mounts).map_err(invalid)?;
        Ok(())
    }

    fn shared_settings(&self) -> anyhow::Result<Table> {
        let read = |name: &str| {
            let path = self.mounts.join("config").join(name);
            let parse = || anyhow::Ok(fs::read_to_string(&path)?.parse::<Table>()?);
            parse().with_context(|| format!("cannot read {}", path.display()))
        };
        let mut document = read("member.toml")?;
        if self.is_arbiter() {
            let tables = document.into_iter();
            return Ok(tables.filter(|(name, _)| name == "cluster").collect());
        }
        document.extend(read("gateways.toml")?);
        for (table, key) in LISTENERS {
            if let Some(value) = document.get_mut(table).and_then(|t| t.get_mut(key))
                && let Some(address) = value.as_str().and_then(|text| text.parse().ok())
            {
                *value = self.pod.listener(address).to_string().into();
            }
        }
        Ok(document)
    }

    fn member_table(&self, zone: Option<String>) -> Table {
        let name = self.pod.name.as_str();
        let state = path(&Volume(&self.volume).state());
        if self.is_arbiter() {
            return toml! {
                name = name
                state_dir = state
            };
        }
        let key = path(&self.mounts.join("key/cluster.key"));
        let socket = path(&self.directory.admin_socket());
        let mut table = toml! {
            name = name
            state_dir = state
            key_file = key
            admin_socket = socket
        };
        table.extend(zone.map(|zone| ("zone".to_owned(), zone.into())));
        table
    }

    fn cluster_table(&self, start: &Start<'_>, roster: &Roster) -> Table {
        let release = &self.release;
        let own = &self.pod.name;
        let listen = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), release.cluster_port);
        let listen = self.pod.listener(listen).to_string();
        let public = self.mounts.join("members");
        let [ca, cert] = [AUTHORITIES, &format!("{own}.crt")].map(|file| path(&public.join(file)));
        let key = path(&self.mounts.join("member.key"));
        let mut table = toml! {
            listen = listen
            ca = ca
            cert = cert
            key = key
        };
        // cert-manager makes none.
        let crl = Some(public.join(CRL)).filter(|file| file.exists());
        table.extend(crl.map(|file| ("crl".to_owned(), path(&file))));
        if self.is_arbiter() {
            table.insert("arbiter".to_owned(), true.into());
        }
        let first = |count: u32| (0..count).map(move |ordinal| release.member(ordinal));
        if let Start::Founder(founders) = *start {
            let members = first(founders).map(|name| {
                let address = release.address(&name);
                Value::Table(toml! {
                    name = name
                    address = address
                })
            });
            table.insert("members".to_owned(), Value::Array(members.collect()));
        } else {
            let known = first(FOUNDERS).chain(roster.members.iter().cloned());
            let known: BTreeSet<String> = known.collect();
            let arbiter = release.arbiter();
            let others = known
                .into_iter()
                .filter(|name| name != own && *name != arbiter);
            let join = others.map(|name| Value::from(release.address(&name)));
            table.insert("join".to_owned(), Value::Array(join.collect()));
            let token = path(&self.directory.join_token());
            table.insert("join_token_file".to_owned(), token);
        }
        table
    }
}

fn path(path: &Path) -> Value {
    path.display().to_string().into()
}

#[cfg(test)]
mod tests {
    use super::{super::roster::Invitation, *};

    #[test]
    fn a_pod_starts_only_as_what_the_cluster_takes_it_for() {
        let none = Roster::default();
        let first = |ordinal, replicas| Start::of(("m", ordinal), replicas, &none, false);
        assert_eq!(first(Some(0), 1), Some(Start::Founder(1)));
        assert_eq!(first(Some(1), 2), Some(Start::Founder(2)));
        assert_eq!(first(Some(2), 5), Some(Start::Founder(3)));
        assert_eq!(first(Some(3), 5), None);
        assert_eq!(first(None, 2), None, "the arbiter always joins");
        let returning = Start::of(("m-3", Some(3)), 5, &none, true);
        assert_eq!(returning, Some(Start::Member));

        let invitation = Invitation {
            token: "t".to_owned(),
            issued: 0,
        };
        let roster = Roster {
            members: ["m-0", "m-3"].map(str::to_owned).into(),
            invitations: [("m-1".to_owned(), invitation)].into(),
        };
        for has_state in [false, true] {
            let start = |ordinal: u32| {
                let name = format!("m-{ordinal}");
                Start::of((name.as_str(), Some(ordinal)), 5, &roster, has_state)
            };
            assert_eq!(start(0), Some(Start::Member));
            assert_eq!(start(1), Some(Start::Invited("t")));
            assert_eq!(start(2), None);
            assert_eq!(start(3), Some(Start::Member));
            assert_eq!(start(4), None);
        }
    }

    #[test]
    fn a_token_sets_state_aside_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume(dir.path());
        for token in ["first", "second"] {
            fs::create_dir_all(volume.state()).unwrap();
            volume.clear_for(token).unwrap();
            assert!(!volume.state().exists());
            fs::create_dir(volume.state()).unwrap();
            volume.clear_for(token).unwrap();
            assert!(volume.state().exists());
        }
    }
}
