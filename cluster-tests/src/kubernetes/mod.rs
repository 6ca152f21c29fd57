//! The Helm chart on a real API server, with the drill in the place of the kubelet.
//!
//! Members run on the hosts of a [`crate::cluster`]. Their controllers run beside the API server,
//! with the chart's service account, and reach them by Unix sockets as they do in a pod.
//! `cargo xtask kubernetes` plays the same with real nodes.

mod api;

pub use api::ApiServer;

use crate::cluster::{Pace, host, wire};
use crate::lab::Lab;
use crate::member::{HOSTS, Member, binary};
use crate::process::{Process, run};
use crate::prometheus::Prometheus;
use crate::{Result, secs, until};
use anyhow::{Context, ensure};
use api::{HOST, borrowed, repository, text};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

/// The name of the release and of its StatefulSet.
pub const RELEASE: &str = "vpn";

/// An installed chart.
#[derive(Debug)]
pub struct Release {
    /// The members by ordinal and then the arbiter, whether they run or not.
    pub members: Vec<Member>,
    /// Their controllers.
    pub controllers: Vec<Option<Process>>,
    /// The API server.
    pub api: ApiServer,
    /// The hosts. `peer1` is free for a peer.
    pub lab: Lab,
    /// The kubeconfig of the chart's service account.
    account: String,
    /// The arguments of the controller's container.
    arguments: Vec<String>,
}

impl Release {
    /// Installs the chart with these values on a lab for so many members and an arbiter, and starts
    /// the members that `replicas` asks for.
    pub fn install(members: usize, mut values: Value) -> Result<Self> {
        let hosts = members + 1;
        let replicas = usize::try_from(values["replicas"].as_u64().unwrap_or(3))?;
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        wire(&mut lab, hosts)?;
        let api = ApiServer::start(&lab)?;
        values["fullnameOverride"] = RELEASE.into();
        for line in Pace::Patient.toml().lines() {
            let (timer, time) = line.split_once(" = ").context("a timer")?;
            values["config"]["cluster"][timer] = time.trim_matches('"').into();
        }
        let file = lab.dir().join("values.json");
        fs::write(&file, values.to_string())?;
        let chart = repository("helm/evergate");
        api.helm(&[
            "install",
            RELEASE,
            &chart,
            "--no-hooks",
            "--values",
            &text(&file),
        ])?;
        let members = (0..hosts).map(|n| Member::with_config(&lab, &host(n), ""));
        let mut release = Self {
            members: members.collect::<Result<_>>()?,
            controllers: (0..hosts).map(|_| None).collect(),
            account: api.kubeconfig_of(RELEASE)?,
            arguments: controller_arguments(&api)?,
            api,
            lab,
        };
        release.create_credentials()?;
        release.mount()?;
        (0..replicas).try_for_each(|n| release.start_pod(n))?;
        release.has_members(replicas)?;
        Ok(release)
    }

    /// The number of the arbiter's pod.
    #[must_use]
    pub fn arbiter(&self) -> usize {
        self.members.len() - 1
    }

    fn pod_name(&self, n: usize) -> String {
        match n == self.arbiter() {
            true => format!("{RELEASE}-arbiter-0"),
            false => format!("{RELEASE}-{n}"),
        }
    }

    /// Runs what the chart's job runs.
    pub fn create_credentials(&self) -> Result<()> {
        let kubeconfig = self.api.kubeconfig();
        run(&borrowed(&self.command(
            0,
            &kubeconfig,
            &["credentials"],
        )?))
        .map(drop)
    }

    /// Writes the files that the kubelet would mount, and the names that DNS would have.
    fn mount(&self) -> Result<()> {
        for (directory, object, filter) in [
            ("config", format!("configmap/{RELEASE}"), ""),
            ("key", format!("secret/{RELEASE}-key"), "|base64decode"),
            (
                "members",
                format!("secret/{RELEASE}-members"),
                "|base64decode",
            ),
        ] {
            let directory = self.lab.dir().join("mounts").join(directory);
            fs::create_dir_all(&directory)?;
            let all = format!(
                "{{{{range $k, $v := .data}}}}{{{{$k}}}}={{{{$v{filter}}}}}\x1e{{{{end}}}}"
            );
            let files = self.api.kubectl(&["get", &object, "--template", &all])?;
            for (name, contents) in files.split('\x1e').filter_map(|file| file.split_once('=')) {
                fs::write(directory.join(name), contents)?;
                fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o400))?;
            }
        }
        let mut names = String::new();
        for n in 0..self.members.len() {
            let pod = self.pod_name(n);
            let name = format!("{pod}.{RELEASE}-members.default.svc.cluster.local");
            writeln!(names, "{} {name}", pod_address(n))?;
        }
        Ok(fs::write(self.lab.dir().join("hosts"), names)?)
    }

    /// The command line of `evergate-kubernetes` in pod number `n`.
    fn command(&self, n: usize, kubeconfig: &str, arguments: &[&str]) -> Result<Vec<String>> {
        let mut command = ["ip", "netns", "exec", &self.lab.namespace(HOST), "env"]
            .map(String::from)
            .to_vec();
        command.extend([
            format!("KUBECONFIG={kubeconfig}"),
            format!("EVERGATE_CLUSTER={RELEASE}"),
            "EVERGATE_LOG=info,evergate_kubernetes=debug".to_owned(),
            "POD_NAMESPACE=default".to_owned(),
            format!("POD_NAME={}", self.pod_name(n)),
            format!("POD_UID=uid-{n}"),
            format!("POD_IPS={}", pod_address(n)),
            format!("NODE_NAME=node-{n}"),
            format!("{}-kubernetes", binary()?),
        ]);
        command.extend(arguments.iter().map(|word| (*word).to_owned()));
        Ok(command)
    }

    /// Starts a container of a pod that runs `evergate-kubernetes`.
    fn container(&self, n: usize, arguments: &[&str]) -> Result<Process> {
        let dir = self.members[n].dir();
        let shared = format!("--run-dir={}", text(dir));
        let command = self.command(n, &self.account, &[arguments, &[&shared]].concat())?;
        let log = dir.join(format!("{}.log", arguments[0]));
        Process::start(&borrowed(&command), &[], &log)
    }

    /// Starts `evergate-kubernetes arbiter` with the rights of the arbiter's service account.
    fn in_arbiter(&self, subcommand: &str, more: &[&str]) -> Result<Process> {
        let n = self.arbiter();
        let dir = self.members[n].dir();
        let paths = [
            format!("--mounts={}", text(&self.mounts_of(n)?)),
            format!("--volume={}", text(dir)),
            format!("--run-dir={}", text(dir)),
        ];
        let arguments = [&["arbiter", subcommand][..], &borrowed(&paths), more].concat();
        let account = self.api.kubeconfig_of(&format!("{RELEASE}-arbiter"))?;
        let command = self.command(n, &account, &arguments)?;
        let log = dir.join(format!("{subcommand}.log"));
        Process::start(&borrowed(&command), &[], &log)
    }

    /// Starts the arbiter's container. Its command runs beside the API server, so there it only
    /// shows that its copy of `evergated` works. That copy then runs on the arbiter's host.
    pub fn start_arbiter(&mut self) -> Result<()> {
        succeeds(self.in_arbiter("start", &["--", "--version"])?)?;
        let n = self.arbiter();
        let copy = text(&self.members[n].dir().join("evergated"));
        self.members[n].use_program(&copy);
        self.start_member(n)
    }

    /// Whether the arbiter's liveness probe succeeds.
    pub fn arbiter_is_live(&self) -> Result<bool> {
        Ok(succeeds(self.in_arbiter("probe", &[])?).is_ok())
    }

    /// Makes the directory of a pod's mounts, in which its own key has a name of its own.
    fn mounts_of(&self, n: usize) -> Result<PathBuf> {
        let all = self.lab.dir().join("mounts");
        let own = self.members[n].dir().join("mounts");
        if !own.exists() {
            fs::create_dir(&own)?;
            let cluster_key = (n != self.arbiter()).then_some("key");
            for name in ["config", "members"].into_iter().chain(cluster_key) {
                symlink(all.join(name), own.join(name))?;
            }
            let key = all.join(format!("members/{}.key", self.pod_name(n)));
            symlink(key, own.join("member.key"))?;
        }
        Ok(own)
    }

    /// Starts a pod's containers in order. Its volume is as its predecessor left it.
    pub fn start_pod(&mut self, n: usize) -> Result<()> {
        let mounts = format!("--mounts={}", text(&self.mounts_of(n)?));
        let volume = format!("--volume={}", text(self.members[n].dir()));
        succeeds(self.container(n, &["prepare", &mounts, &volume])?)?;
        let metrics = format!("--metrics=127.0.0.1:{}", 9452 + n);
        let arguments = [
            &borrowed(&self.arguments)[..],
            &[&mounts, &volume, &metrics],
        ]
        .concat();
        self.controllers[n] = Some(self.container(n, &arguments)?);
        self.start_member(n)
    }

    /// Starts only the member's container, as the kubelet does after it has ended.
    pub fn start_member(&mut self, n: usize) -> Result<()> {
        self.members[n].spawn(&[(HOSTS, &text(&self.lab.dir().join("hosts")))])
    }

    /// Starts a pod's `preStop` hook.
    pub fn begin_pre_stop(&self, n: usize) -> Result<Process> {
        match n == self.arbiter() {
            true => self.in_arbiter("stop", &[]),
            false => self.container(n, &["stop"]),
        }
    }

    /// Deletes pods at the same time: `preStop`, then SIGTERM.
    pub fn stop_pods(&mut self, pods: &[usize]) -> Result<()> {
        let hooks = pods.iter().map(|&n| self.begin_pre_stop(n));
        for (hook, &n) in hooks.collect::<Result<Vec<_>>>()?.into_iter().zip(pods) {
            succeeds(hook)?;
            self.members[n].stop()?;
            self.controllers[n] = None;
        }
        Ok(())
    }

    /// Whether a pod's node has the leak filter.
    pub fn is_closed(&self, n: usize) -> Result<bool> {
        let tables = self.lab.exec(&host(n), &["nft", "list tables"])?;
        Ok(tables.contains("evergate-clear-"))
    }

    /// Ends a pod without warning.
    pub fn kill_pod(&mut self, n: usize) -> Result<()> {
        self.controllers[n].take().context("no such pod")?.kill9()?;
        self.members[n].kill9()
    }

    /// Changes the StatefulSet's `replicas`. The drill starts and stops the pods.
    pub fn scale(&self, replicas: usize) -> Result<()> {
        let replicas = format!("--replicas={replicas}");
        self.api
            .kubectl(&["scale", "statefulset", RELEASE, &replicas])
            .map(drop)
    }

    /// Waits until exactly the first `count` pods are members, with the arbiter if they are two,
    /// and each sees all of them vote.
    pub fn has_members(&self, count: usize) -> Result<()> {
        let wanted: Vec<Value> = (0..count)
            .chain((count == 2).then_some(self.arbiter()))
            .map(|n| json!([self.pod_name(n), true, "MEMBER_STAGE_UNSPECIFIED"]))
            .collect();
        self.members[..count].iter().try_for_each(|member| {
            until(secs(90), "the members are those of the StatefulSet", || {
                let listed = member.ctl(&["members", "--json"])?;
                let all: Vec<Value> = serde_json::from_str(&listed)?;
                let all = all
                    .iter()
                    .map(|m| json!([m["name"], m["voter"], m["stage"]]));
                ensure!(all.eq(wanted.iter().cloned()), "{listed}");
                Ok(true)
            })
        })
    }

    /// Waits until a condition of an object's present generation has this status, and returns its
    /// message.
    pub fn has_condition(&self, object: &str, kind: &str, status: bool) -> Result<String> {
        let status = if status { "True" } else { "False" };
        let mut message = String::new();
        until(secs(60), &format!("{object} has {kind}={status}"), || {
            let found = self.api.json(&["get", object])?;
            let mut conditions = found["status"]["conditions"]
                .as_array()
                .into_iter()
                .flatten();
            let condition = conditions.find(|condition| condition["type"] == kind);
            let condition = condition.context("no such condition")?;
            let is_current = condition["observedGeneration"] == found["metadata"]["generation"];
            ensure!(is_current && condition["status"] == status, "{condition}");
            message = condition["message"].to_string();
            Ok(true)
        })?;
        Ok(message)
    }

    /// Waits until a Prometheus that scrapes a controller fires an alert.
    pub fn fires(&self, n: usize, alert: &str) -> Result<()> {
        let target = format!("127.0.0.1:{}", 9452 + n);
        Prometheus::start(&self.lab, HOST, &[target])?.fires(&self.lab, &[alert])
    }

    /// Waits until a controller's gauge `evergate_controller_NAME` has this value.
    pub fn has_gauge(&self, n: usize, name: &str, value: u8) -> Result<()> {
        let line = format!("evergate_controller_{name} {value}");
        let address = format!("127.0.0.1:{}", 9452 + n);
        until(secs(90), &line, || {
            let mut stream = self.lab.on(HOST, || Ok(TcpStream::connect(&address)?))?;
            let mut response = String::new();
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut response)?;
            Ok(response.lines().any(|found| found == line))
        })
    }

    /// The log of a pod's controller.
    pub fn controller_log(&self, n: usize) -> Result<String> {
        Ok(fs::read_to_string(
            self.members[n].dir().join("controller.log"),
        )?)
    }
}

/// The address of pod number `n`.
#[must_use]
pub fn pod_address(n: usize) -> String {
    format!("10.77.0.{}", 11 + n)
}

/// The controller's arguments as the chart has them, but for the port that all would share.
fn controller_arguments(api: &ApiServer) -> Result<Vec<String>> {
    let set = api.json(&["get", "statefulset", RELEASE])?;
    let containers = set["spec"]["template"]["spec"]["initContainers"].as_array();
    let controller = containers
        .into_iter()
        .flatten()
        .find(|c| c["name"] == "controller");
    let command = controller.context("no controller")?["command"].clone();
    let mut words: Vec<String> = serde_json::from_value(command)?;
    words.retain(|word| word != "evergate-kubernetes" && !word.starts_with("--metrics"));
    Ok(words)
}

/// Waits for the end of a process that must succeed.
fn succeeds(mut process: Process) -> Result<()> {
    let log = text(process.log_path());
    until(secs(120), &log, || Ok(process.ended()?.is_some()))?;
    ensure!(
        process.ended()?.is_some_and(|s| s.success()),
        "failed: {log}"
    );
    Ok(())
}
