//! Clusters of two members, with or without an arbiter.

use super::{Trio, host};
use crate::Result;
use crate::member::{Member, binary};
use crate::process::run;
use anyhow::Context;
use std::fs;

/// The third member, as the founders list it.
const THIRD: &str = r#"{ name = "m3", address = "10.77.0.13:4510" },"#;

const ARBITER: &str = "[cluster]\narbiter = true\n";

impl Member {
    /// Whether it is an arbiter, which has no administration API.
    #[must_use]
    pub fn is_arbiter(&self) -> bool {
        let text = fs::read_to_string(self.dir().join("evergate.toml"));
        text.is_ok_and(|text| text.contains("\narbiter = true\n"))
    }
}

impl Trio {
    /// Makes an arbiter of the third member before the start. It has no cluster key, no policy and
    /// no network but that between members. Unless it `founds` the cluster, it needs a token.
    pub fn make_arbiter(&self, founds: bool) -> Result<()> {
        let entry = THIRD.replace(" }", ", arbiter = true }");
        for member in &self.members {
            member.reconfigure(THIRD, if founds { &entry } else { "" })?;
        }
        if !founds {
            self.is_to_join(2, 0)?;
        }
        let directory = self.members[2].dir();
        let text = fs::read_to_string(directory.join("evergate.toml"))?;
        let (own, _) = text.split_once("[gateways.").context("no gateways")?;
        fs::write(
            directory.join("evergate.toml"),
            own.replace("[cluster]\n", ARBITER),
        )?;
        fs::remove_file(directory.join("cluster.key"))?;
        for device in ["up0", "in0"] {
            self.lab.ip(&host(2), &format!("link del {device}"))?;
        }
        self.pki(&["revoke", "--name", "m3"])?;
        self.pki(&["issue", "--name", "m3", "--arbiter"])
    }

    /// Runs `evergate pki` in the directory of the cluster's CA.
    pub fn pki(&self, arguments: &[&str]) -> Result<()> {
        let program = binary()?;
        let authority = self.lab.dir().join("pki/ca");
        let authority = authority.to_str().context("path")?;
        run(&[&[program.as_str(), "pki"], arguments, &[authority]].concat()).map(drop)
    }
}
