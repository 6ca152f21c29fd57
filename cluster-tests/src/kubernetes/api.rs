//! A real Kubernetes API server on a lab host's loopback, with `kubectl` and `helm`.

use crate::lab::Lab;
use crate::process::{Process, run};
use crate::{Result, secs, until};
use anyhow::ensure;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

/// The lab host of the API server and its clients.
pub(super) const HOST: &str = "gw";

/// A path below the root of the repository.
pub(super) fn repository(path: &str) -> String {
    format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))
}

/// etcd and kube-apiserver. Nothing acts on the objects unless the drill does.
#[derive(Debug)]
pub struct ApiServer {
    process: Process,
    namespace: String,
    dir: PathBuf,
    tools: String,
}

impl ApiServer {
    /// Starts it and waits until it is ready.
    pub fn start(lab: &Lab) -> Result<Self> {
        let tools = run(&[&repository("cluster-tests/scripts/kubernetes-tools")])?;
        let namespace = lab.namespace(HOST);
        let dir = lab.dir_of("api")?;
        // The daemons end with their PID namespace, however the drill ends.
        let contained = ["unshare", "--pid", "--mount-proc", "--kill-child"];
        let script = r#""$0" start "$1" && touch "$1/ready" && exec sleep infinity"#;
        let program = repository("cluster-tests/scripts/kubernetes-api");
        let path = text(&dir);
        let command = [
            &["ip", "netns", "exec", &namespace][..],
            &contained,
            &["sh", "-c", script, &program, &path],
        ];
        let mut api = Self {
            process: Process::start(&command.concat(), &[], &dir.join("start.log"))?,
            namespace,
            dir,
            tools: tools.trim().to_owned(),
        };
        until(secs(300), "the API server is ready", || {
            Ok(api.dir.join("ready").exists() || api.process.ended()?.is_some())
        })?;
        ensure!(api.process.ended()?.is_none(), "the API server has ended");
        Ok(api)
    }

    /// The administrator's kubeconfig.
    pub(super) fn kubeconfig(&self) -> String {
        text(&self.dir.join("admin.kubeconfig"))
    }

    /// Writes a kubeconfig with the rights of a service account, and returns its path.
    pub(super) fn kubeconfig_of(&self, account: &str) -> Result<String> {
        let token = self.kubectl(&["create", "token", account])?;
        let mut config = self.json(&["config", "view", "--raw"])?;
        config["users"][0]["user"] = serde_json::json!({ "token": token.trim() });
        let path = self.dir.join(format!("{account}.kubeconfig"));
        fs::write(&path, config.to_string())?;
        Ok(text(&path))
    }

    /// The command line of a tool, as the administrator and with all its files in the lab.
    fn command(&self, tool: &str, arguments: &[&str]) -> Vec<String> {
        let home = text(&self.dir);
        let program = format!("{}/{tool}", self.tools);
        let environment = [
            format!("HOME={home}"),
            format!("KUBECONFIG={}", self.kubeconfig()),
        ];
        let environment = environment.each_ref().map(String::as_str);
        let entering = ["ip", "netns", "exec", &self.namespace, "env"];
        let all = [&entering[..], &environment, &[&program], arguments].concat();
        all.into_iter().map(str::to_owned).collect()
    }

    /// Runs `helm`.
    pub fn helm(&self, arguments: &[&str]) -> Result<String> {
        run(&borrowed(&self.command("helm", arguments)))
    }

    /// Runs `kubectl`.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        run(&borrowed(&self.command("kubectl", arguments)))
    }

    /// Runs `kubectl` for output in JSON.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let output = self.kubectl(&[arguments, &["--output=json"]].concat())?;
        Ok(serde_json::from_str(&output)?)
    }

    /// Creates or updates an object.
    pub fn apply(&self, object: &Value) -> Result<()> {
        let path = self.dir.join("object.json");
        fs::write(&path, object.to_string())?;
        self.kubectl(&["apply", "--filename", &text(&path)])
            .map(drop)
    }

    /// Starts appending every version of an object to a file, as a stream of JSON values.
    pub fn record(&self, object: &str, file: &Path) -> Result<Process> {
        let command = self.command("kubectl", &["get", object, "--watch", "--output=json"]);
        Process::start(&borrowed(&command), &[], file)
    }

    /// Drops all packets to the API server, or stops doing so. Calls hang meanwhile.
    pub fn cut_off(&self, cut: bool) -> Result<()> {
        let rules = match cut {
            true => {
                "table ip cut { chain in { type filter hook input priority 0; tcp dport 6443 drop; }; }"
            }
            false => "delete table ip cut",
        };
        run(&["ip", "netns", "exec", &self.namespace, "nft", rules]).map(drop)
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        // `unshare` ignores SIGTERM.
        let _ = self.process.kill9();
    }
}

pub(super) fn text(path: &Path) -> String {
    path.display().to_string()
}

pub(super) fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}
