//! Members that run as the pods of a StatefulSet do: without root, with files that root mounts,
//! known by names, watched by probes, and with a policy that comes through the API.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::lab::{PROTECTED, walk};
use evergate_cluster_tests::member::{CONTAINED, HOSTS, POD_USER};
use evergate_cluster_tests::pings::Pings;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use evergate_proto::admin::{
    DrainMemberRequest, WatchGatewaysRequest, WatchGatewaysResponse, admin_client::AdminClient,
};
use std::fmt::Write;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use tokio::runtime::{Builder, Runtime};
use tonic::{Streaming, transport::Channel, transport::Endpoint};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

const G: &str = "g1";

/// Three members whose files have only the gateway as policy.
struct Pods {
    trio: Trio,
    /// The members' `/etc/hosts`.
    hosts: PathBuf,
    /// The rest of the policy.
    policy: PathBuf,
}

fn runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Gives a file to root and the pods' group, as `fsGroup` does.
fn share(path: &Path, mode: u32) -> Result<()> {
    chown(path, Some(0), Some(POD_USER))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

/// Creates an empty volume.
fn volume(path: &Path) -> Result<()> {
    fs::create_dir_all(path.join("lost+found"))?;
    fs::set_permissions(path.join("lost+found"), Permissions::from_mode(0o700))?;
    share(path, 0o2775)
}

impl Pods {
    fn new() -> Result<Self> {
        // Without an inner address, only masquerading brings answers back.
        let gateway = Gateway {
            inner: Vec::new(),
            ..Gateway::usual()
        };
        let trio = Trio::unstarted(Esp::InUdp, gateway, |_| {})?;
        let dir = trio.lab.dir().to_owned();
        let hosts = dir.join("hosts");
        let policy = dir.join("policy.toml");
        for path in [&dir, &dir.join("pki"), &dir.join("pki/ca")] {
            share(path, 0o755)?;
        }
        for path in walk(&dir.join("pki/ca"))? {
            share(&path, 0o440)?;
        }
        for (n, member) in trio.members.iter().enumerate() {
            let own = member.dir();
            let text = fs::read_to_string(own.join("evergate.toml"))?;
            let connections = &text[text.find("[connections").context("no policy")?..];
            fs::write(&policy, connections)?;
            member.reconfigure(connections, "")?;
            member.reconfigure("[dataplane]\n", "[dataplane]\nmasquerade = true\n")?;
            member.reconfigure(
                &format!("listen = \"10.77.0.{}", 11 + n),
                "listen = \"0.0.0.0",
            )?;
            for m in 0..MEMBERS {
                member.reconfigure(&format!("10.77.0.{}", 11 + m), &format!("m{}.test", m + 1))?;
            }
            trio.configure_member(n, "health_listen = \"[::]:4511\"")?;
            trio.lab.sysctl(&host(n), &["net.ipv4.ip_forward=0"])?;
            fs::create_dir(own.join("..data"))?;
            fs::rename(own.join("cluster.key"), own.join("..data/cluster.key"))?;
            symlink("..data/cluster.key", own.join("cluster.key"))?;
            share(&own.join("cluster.key"), 0o440)?;
            share(own, 0o2775)?;
            volume(&own.join("state"))?;
            volume(&own.join("keys"))?;
        }
        let pods = Self {
            trio,
            hosts,
            policy,
        };
        pods.name(&[])?;
        Ok(pods)
    }

    /// Gives the members' names these host numbers.
    fn name(&self, numbers: &[usize]) -> Result<()> {
        let mut text = String::new();
        for (n, number) in (1..).zip(numbers) {
            writeln!(text, "10.77.0.{number} m{n}.test")?;
        }
        Ok(fs::write(&self.hosts, text)?)
    }

    fn spawn(&mut self, n: usize) -> Result<()> {
        let hosts = self.hosts.to_str().context("path")?;
        self.trio.members[n].spawn(&[(HOSTS, hosts), (CONTAINED, "")])
    }

    /// Probes a member as its kubelet would.
    fn is(&self, n: usize, service: &str) -> Result<bool> {
        let probe = async {
            let channel = Endpoint::from_static("http://127.0.0.1:4511")
                .connect()
                .await?;
            let service = service.to_owned();
            let said = HealthClient::new(channel)
                .check(HealthCheckRequest { service })
                .await?;
            Ok(said.get_ref().status() == ServingStatus::Serving)
        };
        self.trio.lab.on(&host(n), || runtime()?.block_on(probe))
    }

    fn becomes(&self, n: usize, service: &str) -> Result<()> {
        let what = format!("m{} is {service}", n + 1);
        until(secs(60), &what, || self.is(n, service))
    }

    /// Starts all members, and applies the policy.
    fn start(&mut self) -> Result<()> {
        (0..MEMBERS).try_for_each(|n| self.spawn(n))?;
        self.name(&[11, 12, 13])?;
        (0..MEMBERS).try_for_each(|n| self.becomes(n, "ready"))?;
        let policy = self.policy.to_str().context("path")?;
        self.trio.members[0].ctl(&["config", "apply", policy])?;
        Ok(())
    }

    async fn client(&self, n: usize) -> Result<AdminClient<Channel>> {
        let socket = self.trio.members[n].dir().join("admin.sock");
        Ok(AdminClient::connect(format!("unix://{}", socket.display())).await?)
    }
}

#[drill]
fn a_member_that_waits_for_its_cluster_is_live_and_can_be_stopped() -> Result<()> {
    let mut pods = Pods::new()?;
    pods.spawn(0)?;
    pods.becomes(0, "live")?;
    ensure!(!pods.is(0, "ready")? && !pods.is(0, "gateway/g1")?);
    until(secs(20), "its socket says why", || {
        let said = pods.trio.members[0].status().err().context("it serves")?;
        Ok(said.to_string().contains("the member is starting"))
    })?;
    pods.trio.members[0].stop()?;
    ensure!(!pods.trio.members[0].dir().join("admin.sock").exists());
    pods.trio.lab.passed();
    Ok(())
}

/// Each member in turn is replaced as soon as the last one is ready: one is killed and finds its
/// leftovers, one has another address, and one has lost its volume.
#[drill]
fn a_tunnel_outlives_the_replacement_of_every_pod() -> Result<()> {
    let mut pods = Pods::new()?;
    pods.start()?;
    let spis = pods.trio.up(G)?;
    let pings = Pings::start(&pods.trio.lab, "peer1", PROTECTED[0], "0.05")?;
    let mut numbers = [11, 12, 13];
    let first = pods.trio.active(G)?;
    for turn in 0..MEMBERS {
        pings.run(5, secs(30))?;
        let n = (first + turn) % MEMBERS;
        pods.trio.members[n].kill9()?;
        if turn == 1 {
            pods.trio.lab.ip(&host(n), "addr flush dev raft0")?;
            pods.trio
                .lab
                .ip(&host(n), "addr add 10.77.0.99/24 dev raft0")?;
            numbers[n] = 99;
            pods.name(&numbers)?;
        } else if turn == 2 {
            let state = pods.trio.members[n].dir().join("state");
            fs::remove_dir_all(&state)?;
            volume(&state)?;
        }
        pods.spawn(n)?;
        pods.becomes(n, "ready")?;
        let itself = pods.trio.member(n, &format!("m{}", n + 1))?;
        ensure!(itself["voter"] == true, "ready, but {itself}");
    }
    pings.run(5, secs(30))?;
    pods.trio.keeps(G, &spis)?;
    let policy = pods.policy.to_str().context("path")?;
    let said = pods.trio.members[first].ctl(&["config", "apply", "--dry-run", policy])?;
    ensure!(said.contains("policy version 2 unchanged"), "{said}");
    pods.trio.move_to(0, G, 0)?;
    pods.becomes(0, "gateway/g1")?;
    // Without a majority nobody is ready, but there is no reason to restart.
    (1..MEMBERS).try_for_each(|n| pods.trio.members[n].kill9())?;
    until(secs(30), "m1 is not ready", || Ok(!pods.is(0, "ready")?))?;
    evergate_cluster_tests::fencer::logged(&pods.trio.members[0], "holdover", 0)?;
    pings.run(5, secs(30))?;
    ensure!(pods.is(0, "live")? && pods.is(0, "gateway/g1")?);
    drop(pings);
    pods.trio.finish().map(drop)
}

/// The names and epochs in a watch's next message.
async fn next(watch: &mut Streaming<WatchGatewaysResponse>) -> Result<Vec<(String, u32)>> {
    let said = tokio::time::timeout(secs(60), watch.message()).await??;
    let gateways = said.context("the watch ended")?.gateways;
    Ok(gateways.into_iter().map(|g| (g.name, g.epoch)).collect())
}

#[drill]
fn watchers_see_a_drain_that_lasts_until_the_restart() -> Result<()> {
    let mut pods = Pods::new()?;
    pods.start()?;
    // The first member would be chosen again if a new leader forgot the drain.
    pods.trio.move_to(0, G, 0)?;
    pods.becomes(0, "gateway/g1")?;
    runtime()?.block_on(async {
        let mut client = pods.client(0).await?;
        let mut watch = client
            .watch_gateways(WatchGatewaysRequest {})
            .await?
            .into_inner();
        let served = next(&mut watch).await?;
        ensure!(
            matches!(&served[..], [(name, 1..)] if name == G),
            "{served:?}"
        );
        let drain = |member: &str| DrainMemberRequest {
            member: member.to_owned(),
            undo: false,
            until_restart: true,
        };
        ensure!(client.drain_member(drain("m2")).await.is_err());
        ensure!(client.drain_member(drain("")).await?.get_ref().moved == 1);
        ensure!(next(&mut watch).await?.is_empty());
        Ok(())
    })?;
    ensure!(!pods.is(0, "ready")? && !pods.is(0, "gateway/g1")?);
    let leader = pods.trio.leader()?;
    let second = pods.trio.active(G)?;
    let dying = if leader == 0 { second } else { leader };
    pods.trio.move_to(dying, G, dying)?;
    pods.trio.members[dying].kill9()?;
    pods.becomes(MEMBERS - dying, "gateway/g1")?;
    pods.spawn(dying)?;
    pods.becomes(dying, "ready")?;
    pods.trio.members[0].stop()?;
    pods.spawn(0)?;
    pods.becomes(0, "ready")?;
    ensure!(pods.trio.member(0, "m1")?["draining"] == false);
    pods.trio.lab.passed();
    Ok(())
}
