//! The portal beside a member, and a person's laptop with a profile from it.

use crate::console::Client;
use crate::lab::Lab;
use crate::member::{Member, PORTAL_SOCKET};
use crate::process::{Process, run};
use crate::sa::Endpoint;
use crate::strongswan::{Esp, StrongSwan};
use crate::{Result, secs, until};
use anyhow::{Context, bail, ensure};
use std::path::Path;

/// The portal's origin: the gateway's outer address.
pub const URL: &str = "https://192.0.2.2";

/// Starts `evergate portal` with the one capability that its port needs. `member` runs on `host`
/// with [`WITH_PORTAL`](crate::member::WITH_PORTAL).
pub fn start(lab: &Lab, host: &str, member: &Member) -> Result<Process> {
    let namespace = lab.namespace(host);
    let program = member.tools()?;
    let dir = lab.dir_of(&format!("{host}-portal"))?;
    let socket = member.dir().join(PORTAL_SOCKET).display().to_string();
    let state = dir.join("state").display().to_string();
    let mut command = vec!["ip", "netns", "exec", &namespace, "setpriv"];
    command.extend(["--bounding-set=-all,+net_bind_service", "--inh-caps=-all"]);
    command.extend([program.as_str(), "portal"]);
    command.extend(["--socket", &socket, "--state", &state]);
    Process::start(&command, &[], &dir.join("portal.log"))
}

/// Lets the host behind the gateway reach [`URL`], and waits until the page for signing in has this
/// text. Returns a client without cookies.
pub fn client(lab: &Lab, text: &str) -> Result<Client> {
    lab.ip("host", "route replace 192.0.2.2 via 10.10.2.1")?;
    let client = Client::new(lab, URL);
    until(secs(60), "the portal serves", || {
        let page = client.page("/sign-in")?;
        ensure!(page.contains(text), "no {text:?} in {page}");
        Ok(true)
    })?;
    Ok(client)
}

/// The token of a one-time link.
pub fn token_of(link: &str) -> Result<&str> {
    let token = link.split_once("?token=").map(|(_, token)| token);
    token.with_context(|| format!("no token in {link}"))
}

/// strongSwan as it is shipped, with a profile as it was downloaded.
#[derive(Debug)]
pub struct Laptop {
    /// Its daemon.
    pub charon: StrongSwan,
    /// The name of the profile's connection and child.
    name: String,
}

impl Laptop {
    /// Starts strongSwan on `host`, and unpacks a profile into its directory.
    pub fn install(lab: &Lab, host: &str, archive: &Path) -> Result<Self> {
        let charon = StrongSwan::shipped(lab, host, Esp::InUdp, "connections {\n}\n")?;
        Self::with_charon(lab, host, charon, archive)
    }

    /// The same with a strongSwan that runs on `host`.
    pub fn with_charon(lab: &Lab, host: &str, charon: StrongSwan, archive: &Path) -> Result<Self> {
        let dir = lab.dir_of(host)?;
        let [from, to] = [archive, dir.as_path()].map(|path| path.display().to_string());
        let files = run(&["tar", "-xvf", &from, "-C", &to])?;
        let profile = files.lines().find(|file| file.ends_with(".conf"));
        let text = std::fs::read_to_string(dir.join(profile.context("no profile")?))?;
        let children = text.split_once("children {");
        let name = children.and_then(|(_, rest)| rest.split_whitespace().next());
        let name = name.with_context(|| format!("no child in the profile: {files}"))?;
        charon.load_files()?;
        Ok(Self {
            charon,
            name: name.to_owned(),
        })
    }

    /// Connects, and returns the virtual address.
    pub fn connect(&self) -> Result<String> {
        self.charon.initiate(&self.name, &self.name)?;
        let mut addresses = self.charon.virtual_addresses()?;
        addresses.pop().context("no virtual address")
    }

    /// Drops the tunnel, if there is one, and waits until it is gone.
    pub fn disconnect(&self) -> Result<()> {
        drop(self.charon.forget(&self.name));
        self.loses_its_tunnel()
    }

    /// Waits until it has no IKE SA.
    pub fn loses_its_tunnel(&self) -> Result<()> {
        until(secs(20), "the laptop has no tunnel", || {
            let sas = self.charon.sas()?;
            ensure!(sas.is_empty(), "{sas:?}");
            Ok(true)
        })
    }

    /// The networks that its only Child SA leads to, sorted.
    pub fn routes(&self) -> Result<Vec<String>> {
        let sas = self.charon.sas()?;
        let children: Vec<_> = sas.iter().flat_map(|sa| &sa.children).collect();
        let [child] = children[..] else {
            bail!("not one Child SA: {sas:?}");
        };
        let mut routes = child.remote_ts.clone();
        routes.sort();
        Ok(routes)
    }
}
