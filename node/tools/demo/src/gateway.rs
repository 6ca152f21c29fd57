//! A gateway process that can be started, killed, and queried over its administration API.

use crate::{network::NetNs, process::Process, topology::KEY_FILE};
use anyhow::{Context, Error, Result};
use evergate_proto::admin::{
    ChildSa, ChildSaState, CreateSignInCodeRequest, GetStatusRequest, GetStatusResponse, IkeSa,
    ListMembersRequest, ListSasRequest, Member, RekeyRequest, Role, admin_client::AdminClient,
    rekey_request,
};
use evergate_store::ClusterKey;
use futures::TryStreamExt;
use std::{
    ffi::OsStr,
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use tokio::time::timeout;
use tonic::transport::Channel;

/// Timeout for administration API calls.
const PATIENCE: Duration = Duration::from_secs(2);
/// Timeout for a peer's response, allowing for retransmission.
pub(crate) const ANSWER: Duration = Duration::from_secs(20);
/// Name of the configuration file.
const CONFIG_FILE: &str = "evergate.toml";

/// A member, or a peer running Evergate.
pub(crate) struct Gateway {
    process: Process,
    /// The socket for the web console, if the gateway offers one.
    console: Option<PathBuf>,
}

/// The SPIs of an IKE SA and its Child SAs, as one gateway sees them. They must survive a kill.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sa {
    /// Initiator and responder SPI.
    pub(crate) ike: (u64, u64),
    /// Time of authentication in milliseconds of Unix time, if the gateway knows it.
    /// Reauthentication changes the SPIs in any case (RFC 7296 §2.8.3).
    pub(crate) authenticated_ms: Option<u64>,
    /// SPIs of each ESP SA pair, smaller first, so that both ends' views compare equal.
    pub(crate) children: Vec<(u32, u32)>,
}

impl Gateway {
    /// Writes the gateway's files to the directory `name` in `root`.
    pub(crate) fn new(name: &str, ns: &NetNs, root: &Path, config: &str) -> Result<Self> {
        let process = Process::new(name, ns, root, "evergate.log")?;
        fs::write(process.path(CONFIG_FILE), config)?;
        Ok(Self {
            process,
            console: None,
        })
    }

    /// Makes the gateway offer a socket to the web console from its next start on, and returns the
    /// socket's path.
    pub(crate) fn offer_console(&mut self) -> PathBuf {
        self.console
            .insert(self.process.path("console.sock"))
            .clone()
    }

    /// The gateway's name.
    pub(crate) fn name(&self) -> &str {
        self.process.name()
    }

    /// Starts the gateway, or restarts it with its previous state.
    pub(crate) fn start(&mut self) -> Result<()> {
        let config = self.process.path(CONFIG_FILE);
        let arguments = ["run".as_ref(), "--config".as_ref(), config.as_os_str()];
        let mut command = evergate(arguments);
        if let Some(socket) = &self.console {
            command.arg("--console").arg(socket);
        }
        self.process.start(&mut command)
    }

    /// Kills the gateway with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.process.kill()
    }

    /// Whether the gateway was started, and not killed since.
    pub(crate) fn is_started(&self) -> bool {
        self.process.is_started()
    }

    /// Checks that the gateway is still running, if it was started.
    ///
    /// # Errors
    /// If the gateway exited unexpectedly.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.process.check()
    }

    /// The end of the gateway's log.
    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    /// Whether the gateway's administration API responds.
    pub(crate) async fn serves(&self) -> bool {
        self.is_started() && matches!(timeout(PATIENCE, self.status()).await, Ok(Ok(_)))
    }

    /// The epoch in which this process serves the virtual gateway, if it serves it.
    pub(crate) async fn active_in(&self) -> Option<u32> {
        if !self.is_started() {
            return None;
        }
        let status = timeout(PATIENCE, self.status()).await.ok()?.ok()?;
        let active = status.gateways.iter().filter(|g| g.active);
        active.map(|g| g.epoch).max()
    }

    async fn status(&self) -> Result<GetStatusResponse> {
        let mut client = self.client().await?;
        let status = client.get_status(GetStatusRequest {}).await?;
        Ok(status.into_inner())
    }

    /// The gateway's established SAs.
    pub(crate) async fn sas(&self) -> Result<Vec<Sa>> {
        let sas = timeout(PATIENCE, self.list_sas()).await;
        sas.with_context(|| format!("{} does not answer", self.name()))?
    }

    async fn list_sas(&self) -> Result<Vec<Sa>> {
        let mut sas: Vec<Sa> = self.established().await?.iter().map(Sa::of).collect();
        sas.sort();
        Ok(sas)
    }

    async fn established(&self) -> Result<Vec<IkeSa>> {
        let mut client = self.client().await?;
        let request = ListSasRequest {
            established_only: true,
            ..Default::default()
        };
        let stream = client.list_sas(request).await?.into_inner();
        Ok(stream.try_collect().await?)
    }

    /// Whether this member is the leader of the cluster.
    pub(crate) async fn leads(&self) -> Result<bool> {
        let ask = async {
            let mut client = self.client().await?;
            let members = client.list_members(ListMembersRequest {}).await?;
            Ok(members.into_inner().members)
        };
        let members: Result<Vec<Member>> = timeout(PATIENCE, ask).await?;
        let own = |m: &Member| m.leader && m.name == self.name();
        Ok(members?.iter().any(own))
    }

    /// Rekeys all of the gateway's Child SAs in sequence and returns their number.
    ///
    /// # Errors
    /// If a peer does not answer, or refuses.
    pub(crate) async fn rekey(&self) -> Result<u64> {
        let mut client = self.client().await?;
        let mut count = 0;
        for sa in self.established().await? {
            for child in sa.children.iter().filter(|c| is_live(c)) {
                let target = rekey_request::Target::Child(child.spi_in);
                let request = RekeyRequest {
                    target: Some(target),
                    reauth: false,
                };
                let rekeyed = timeout(ANSWER, client.rekey(request)).await;
                let rekeyed = rekeyed.map_err(Error::from).and_then(|r| Ok(r?));
                rekeyed.with_context(|| format!("{} cannot rekey its SAs", self.name()))?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Creates a code with which an administrator named "demo" signs in to the web console once.
    pub(crate) async fn sign_in_code(&self) -> Result<String> {
        let request = CreateSignInCodeRequest {
            name: "demo".to_owned(),
            role: Role::Administrator.into(),
            valid_for: 0,
        };
        let mut client = self.client().await?;
        let created = timeout(ANSWER, client.create_sign_in_code(request)).await??;
        Ok(created.into_inner().code)
    }

    async fn client(&self) -> Result<AdminClient<Channel>> {
        let socket = self.process.path("admin.sock");
        let client = AdminClient::connect(format!("unix:{}", socket.display())).await;
        client.with_context(|| format!("cannot reach {}", self.name()))
    }
}

fn is_live(child: &ChildSa) -> bool {
    child.state() == ChildSaState::Live
}

impl Sa {
    /// Creates a value from the SPIs of an IKE SA and the SPI pairs of its Child SAs.
    pub(crate) fn new(
        ike: (u64, u64),
        authenticated_ms: Option<u64>,
        pairs: impl IntoIterator<Item = (u32, u32)>,
    ) -> Self {
        let ordered = pairs.into_iter().map(|(a, b)| (a.min(b), a.max(b)));
        let mut children: Vec<_> = ordered.collect();
        children.sort_unstable();
        Self {
            ike,
            authenticated_ms,
            children,
        }
    }

    fn of(sa: &IkeSa) -> Self {
        let ike = if sa.initiator {
            (sa.id, sa.remote_spi)
        } else {
            (sa.remote_spi, sa.id)
        };
        let live = sa.children.iter().filter(|c| is_live(c));
        let pairs = live.map(|c| (c.spi_in, c.spi_out));
        Self::new(ike, sa.authenticated_ms, pairs)
    }

    /// Returns a human-readable description.
    pub(crate) fn describe(&self) -> String {
        let mut text = format!("ike {:016x}/{:016x}", self.ike.0, self.ike.1);
        for (a, b) in &self.children {
            text.push_str(&format!(" child {a:08x}/{b:08x}"));
        }
        text
    }

    /// Only the SPIs.
    pub(crate) fn spis(&self) -> ((u64, u64), &[(u32, u32)]) {
        (self.ike, &self.children)
    }
}

/// Creates a cluster key in a directory.
pub(crate) fn make_key(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    ClusterKey::create_file(&dir.join(KEY_FILE))?;
    Ok(())
}

/// Returns a command that runs this executable, even if its file has been replaced.
fn evergate<'a>(arguments: impl IntoIterator<Item = &'a OsStr>) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("evergate").args(arguments);
    command
}
