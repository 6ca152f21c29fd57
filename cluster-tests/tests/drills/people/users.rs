//! `ctl user`, on a standalone member.

use anyhow::ensure;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::{Result, invariant, portal::Laptop, process::run};
use serde_json::{Value, json};

const PASSWORD: &str = "only carol knows";

/// The connection of `it` has fewer networks than that of `staff`.
const TABLES: &str = "
[connections.it]
remote = { auth = 'eap-mschapv2', groups = ['it'] }
children.net.local_ts = ['10.10.3.0/24']
[connections.staff]
remote = { auth = 'eap-mschapv2', groups = ['staff'] }
children.net.local_ts = ['10.10.0.0/16']
[users.bob]
password = 'of the configuration'
";

#[drill]
fn users_are_managed_beside_those_of_the_configuration() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let mut connection = Connection::peer(1, Family::V4).mirrored();
    connection.tables = TABLES.to_owned();
    let mut member = Member::start(&lab, "gw", &[connection], &[])?;
    let file = lab.dir().join("password");
    std::fs::write(&file, PASSWORD)?;
    let user = |member: &Member, line: &str| {
        let line = format!("user {line}").replace("FILE", &file.to_string_lossy());
        member.ctl(&line.split(' ').collect::<Vec<_>>())
    };
    for line in [
        "add Carol --password-file FILE --group staff,it --address 10.99.0.7",
        "add alice --no-password --group staff",
        "add dave --no-password",
        "passwd dave --password-file FILE",
        "disable alice",
        "disable carol",
        "enable carol",
        "remove dave",
        "remove frank",
        "forget frank",
    ] {
        user(&member, line)?;
    }
    for (line, why) in [
        ("set carol --group staf", "did you mean \"staff\"?"),
        ("set carol --group staff", "is suspended"),
        ("enable carol", "is enabled"),
        ("add carol --no-password", "already"),
        ("add erin", "cannot read the password"),
        ("add a\\b --no-password", "name: expected"),
        ("set alice --address 10.99.0.7", "address of user \"carol\""),
        (
            "set alice --address 10.99.0.8,10.99.0.9",
            "one unicast address",
        ),
        ("remove bob", "part of the configuration"),
        ("disable bob", "listed as suspended until"),
        ("enable bob", "is enabled"),
        ("enable dave", "the user was removed"),
        ("forget carol", "there is no removed user"),
    ] {
        let said = user(&member, line).unwrap_or_else(|error| error.to_string());
        ensure!(said.contains(why), "{line}: {said}");
    }
    for (name, group) in [(" erin", "it"), ("erin ", "it"), ("erin", "staff, it")] {
        let added = member.ctl(&["user", "add", name, "--no-password", "--group", group]);
        ensure!(added.is_err_and(|e| e.to_string().contains("blanks around")));
    }
    std::fs::write(&file, "1")?;
    let short = user(&member, "passwd carol --password-file FILE");
    ensure!(short.is_err_and(|e| e.to_string().contains("expected 8 to")));
    let audit = member.ctl(&["audit"])?;
    ensure!(audit.contains("name=dave new_password=true"), "{audit}");
    ensure!(!(audit + &member.log()?).contains(PASSWORD));

    member.kill9()?;
    member.start_again(&[])?;
    let listed = |options: &str, key: &str| -> Result<Value> {
        let all: Vec<Value> =
            serde_json::from_str(&user(&member, &format!("list --json{options}"))?)?;
        Ok(all.iter().map(|user| user[key].clone()).collect())
    };
    for (options, key, expected) in [
        ("", "name", json!(["alice", "bob", "carol", "dave"])),
        ("", "configured", json!([false, true, false, false])),
        ("", "suspended", json!([false, false, false, false])),
        ("", "removed", json!([false, false, false, true])),
        ("", "disabled", json!([true, false, false, true])),
        ("", "has_password", json!([false, true, true, false])),
        (" --after alice --limit 1", "name", json!(["bob"])),
        (" --group staff", "addresses", json!([[], ["10.99.0.7"]])),
        (" --group it", "name", json!([])),
    ] {
        let found = listed(options, key)?;
        ensure!(found == expected, "{options} {key}: {found}");
    }
    drop(member);
    lab.passed();
    Ok(())
}

#[drill]
fn an_exposed_password_admits_nobody_and_cannot_be_set_again() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(3)?;
    let member = Member::start(&lab, "gw", &[], &[])?;
    let ctl = |line: &str| {
        let line = line.replace("DIR", &lab.dir().to_string_lossy());
        member.ctl(&Vec::from_iter(line.split(' ')))
    };
    std::fs::write(lab.dir().join("old"), PASSWORD)?;
    std::fs::write(lab.dir().join("new"), "nobody else has read this")?;
    for line in [
        "remote-access enable --name 192.0.2.2 --local-net 10.10.2.0/24",
        "user add carol --password-file DIR/old",
        "profile --user carol --format strongswan --password-file DIR/old --out DIR/carol",
    ] {
        ctl(line)?;
    }
    let [profile, archive] = ["carol", "carol.tar"].map(|name| lab.dir().join(name));
    let [from, to] = [&profile, &archive].map(|path| path.to_string_lossy());
    run(&["tar", "-C", &from, "-cf", &to, "."])?;
    let laptop = Laptop::install(&lab, "peer3", &archive)?;
    laptop.connect()?;

    let own = member.status()?["member"].as_str().map(str::to_owned);
    for name in [own.unwrap_or_default(), "former-host".to_owned()] {
        let mistake = invariant::refused(ctl(&format!("member compromised {name} --yes")))?;
        ensure!(mistake.to_string().contains("nothing was changed"));
    }
    let said = ctl("member compromised former-host --yes --force")?;
    ensure!(said.contains("of the users: carol"), "{said}");
    laptop.loses_its_tunnel()?;
    invariant::refused(laptop.connect())?;
    let (findings, _) = member.diagnosis(&["doctor"])?;
    ensure!(findings.contains("a compromised member knows the passwords"));
    ctl("user passwd carol --password-file DIR/new")?;
    ensure!(!ctl("exposure")?.contains("carol"));
    invariant::refused(ctl("user passwd carol --password-file DIR/old"))?;
    drop((laptop, member));
    lab.passed();
    Ok(())
}
