//! Runs the members of a release, has them filled, and writes what they leave.

use super::fill::Filling;
use super::stage::{Stage, copy};
use super::{LISTINGS, LOGINS, MADE, Shape, listings};
use crate::Result;
use crate::cluster::Pace;
use crate::frozen::{BACKUP, CONFIG, archive_state, take_snapshot, text};
use crate::lab::walk;
use crate::remote::PORT;
use anyhow::ensure;
use evergate_testkit::frozen::entries;
use std::fs;
use std::path::{Path, PathBuf};

const KEY: &str = "cluster.key";

/// Makes a full state with this `evergate`, in the directory `to`.
pub fn make(program: &str, shape: Shape, to: &Path) -> Result<()> {
    let mut stage = Stage::new(shape, program, MADE)?;
    let members = 0..shape.members();
    let directory = |n: usize| -> PathBuf { to.join(format!("m{}", n + 1)) };
    stage.evergate(&format!("keygen --out {KEY}"))?;
    stage.evergate("pki init pki")?;
    fs::create_dir(stage.logins())?;
    fs::copy(stage.work.join("pki/ca.pem"), stage.logins().join("ca.pem"))?;
    for n in members.clone() {
        write_files(&stage, n, &directory(n))?;
        stage.add_member(&directory(n))?;
        stage.spawn(n)?;
    }
    stage.wait(shape.members())?;
    if shape == Shape::Three {
        stage.ctl("move g1 m1")?;
    }

    let mut filling = Filling::begin(&stage)?;
    filling.add(&stage, 1)?;
    if shape != Shape::Standalone {
        take_snapshot(&mut stage.members)?;
    }
    let snapshots = stage.member().dir().join("state/snapshots");
    let taken = entries(&snapshots)?;
    ensure!(
        taken.is_empty() == (shape == Shape::Standalone),
        "{taken:?}"
    );
    if shape == Shape::Three {
        stage.members[2].stop()?;
    }
    filling.add(&stage, 2)?;
    stage.ctl(&format!("backup {BACKUP}"))?;
    listings::write(&stage, &to.join(LISTINGS))?;
    filling.write(&stage)?;
    for member in stage.members.iter_mut().take(2) {
        member.stop()?;
    }
    drop(filling);
    ensure!(entries(&snapshots)? == taken, "the log was shortened again");

    for n in members {
        let member = &stage.members[n];
        fs::copy(member.dir().join(KEY), directory(n).join(KEY))?;
        archive_state(member, &directory(n))?;
    }
    fs::copy(stage.work.join(BACKUP), to.join(BACKUP))?;
    copy(&stage.logins(), &to.join(LOGINS))?;
    for file in walk(to)? {
        let has_path = String::from_utf8_lossy(&fs::read(&file)?).contains(text(stage.lab.dir())?);
        ensure!(!has_path, "{} has a path of this machine", file.display());
    }
    stage.lab.passed();
    Ok(())
}

/// Writes the configuration and the keys of member `n`.
fn write_files(stage: &Stage, n: usize, directory: &Path) -> Result<()> {
    let name = format!("m{}", n + 1);
    stage.evergate(&format!("pki issue --name {name} pki"))?;
    fs::create_dir_all(directory.join("pki"))?;
    let (certificate, key) = (format!("pki/{name}.pem"), format!("pki/{name}.key"));
    for file in [KEY, "pki/ca.pem", "pki/ca.crl", &certificate, &key] {
        fs::copy(stage.work.join(file), directory.join(file))?;
    }
    let tls = format!("ca = \"pki/ca.pem\"\ncert = \"{certificate}\"\nkey = \"{key}\"");
    let mut text = format!(
        "[member]\nname = \"{name}\"\nstate_dir = \"{{dir}}/state\"\nkey_file = \"{{dir}}/{KEY}\"\n\
         admin_socket = \"{{dir}}/admin.sock\"\n\n\
         [limits]\nshared_addresses = [\"192.0.2.1/32\"]\n\n\
         [admin]\nlisten = \"{}:{PORT}\"\n{tls}\ncrl = \"pki/ca.crl\"\n",
        stage.address(n)
    );
    if stage.shape != Shape::Standalone {
        let address = |n: usize| format!("\"10.77.0.{}:4510\"", 11 + n);
        let entry = |n: usize| format!("{{ name = \"m{}\", address = {} }}", n + 1, address(n));
        let members = Vec::from_iter((0..stage.shape.members()).map(entry));
        text += &format!(
            "\n[cluster]\nlisten = {}\n{tls}\nmembers = [{}]\nrebalance = false\n{}\n\
             [gateways.g1]\nouter = [\"192.0.2.2/24\"]\ninner = [\"10.10.2.1/24\"]\n",
            address(n),
            members.join(", "),
            Pace::Patient.toml()
        );
    }
    Ok(fs::write(directory.join(CONFIG), text)?)
}
