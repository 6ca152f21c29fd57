//! The users' CA moves from a directory into the state, and is replaced under its devices.

use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::pages::{self, Block};
use evergate_cluster_tests::{Result, invariant, portal::Laptop, process::run};

#[drill]
fn old_and_new_profiles_work_until_the_former_ca_is_retired() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    [3, 4]
        .into_iter()
        .try_for_each(|n| lab.add_peer(n).map(drop))?;
    let member = Member::start(&lab, "gw", &[], &[])?;
    let prelude = format!(
        "cd {}; export EVERGATE_SOCKET={}/admin.sock; evergate() {{ echo a-password | {} \"$@\"; }}",
        lab.dir().display(),
        member.dir().display(),
        binary()?
    );
    let shell = |line: &str| {
        run(&[
            "sh",
            "-ec",
            &format!("{prelude}; {}", line.replace("/etc/evergate/", "")),
        ])
    };
    let commands = |heading| -> Result<Vec<String>> {
        Ok(pages::section("docs/reference/users-ca.md", heading)?
            .iter()
            .flat_map(Block::commands)
            .collect())
    };
    let laptop = |host, user, directory| {
        shell(&format!(
            "evergate ctl profile --user {user}@example.org --certificate {directory}/{user}@example.org.pem --format strongswan --password-file - --out - >profile.tar"
        ))?;
        Laptop::install(&lab, host, &lab.dir().join("profile.tar"))
    };

    shell(
        "evergate ctl remote-access enable --name 192.0.2.2 --local-net 10.10.2.0/24 --ca-directory users-ca",
    )?;
    shell("evergate pki user issue users-ca --name dave@example.org --password-file -")?;
    let old = laptop("peer3", "dave", "users-ca/users")?;
    shell(&commands("Moving a CA into the cluster")?.join(";"))?;

    let replacement = commands("Replacing the CA")?;
    shell(&replacement[0])?;
    shell("evergate ctl ca issue erin@example.org --password-file -")?;
    let new = laptop("peer4", "erin", ".")?;
    old.connect()?;
    new.connect()?;

    shell(&replacement[1])?;
    old.loses_its_tunnel()?;
    invariant::refused(old.connect())?;
    new.routes()?;
    new.disconnect()?;
    new.connect()?;
    shell(
        "evergate ctl config show >policy.toml; evergate ctl config diff policy.toml; evergate ctl doctor",
    )?;

    shell("evergate ctl ca revoke erin@example.org")?;
    new.loses_its_tunnel()?;
    shell("evergate ctl config rollback")?;
    invariant::refused(new.connect())?;
    drop((old, new, member));
    lab.passed();
    Ok(())
}
