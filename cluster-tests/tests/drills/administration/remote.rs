//! A cluster that is run from another host: roles, the audit log, events, and the policy's history.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::remote::{Operator, PORT, events};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

const G: &str = "g1";

fn listen(connection: &mut Connection) {
    connection.admin = format!("listen = '0.0.0.0:{PORT}'");
}

fn start() -> Result<Trio> {
    Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], listen)
}

/// The directory of the cluster's CA, after it has certified somebody for each role.
fn certify(lab: &Lab) -> Result<PathBuf> {
    let ca = lab.dir().join("pki/ca");
    for role in ["reader", "operator", "administrator"] {
        let directory = ca.to_str().context("path")?;
        run(&[
            &binary()?,
            "pki",
            "issue",
            "--name",
            role,
            "--role",
            role,
            directory,
        ])?;
    }
    Ok(ca)
}

/// The holder of a certificate on the host behind the gateway, who tries these members in turn.
fn holder(lab: &Lab, ca: &Path, name: &str, members: &[usize]) -> Result<Operator> {
    let server = |n: &usize| format!("m{}=10.10.2.{}:{PORT}", n + 1, n + 11);
    let servers: Vec<String> = members.iter().map(server).collect();
    let anybody = Operator::on(lab, "host", &servers.join(","), &ca.join("ca.pem"))?;
    let file = |ending| ca.join(format!("{name}.{ending}"));
    Ok(anybody.certified(&file("pem"), &file("key")))
}

/// Waits until the audit log has these entries: call, caller and status.
fn has_audited(administrator: &Operator, expected: &[[&str; 3]]) -> Result<()> {
    until(secs(30), "the audit log is complete", || {
        let log = administrator.json(&["audit"])?;
        let entries = log.as_array().into_iter().flatten();
        let entry = |e: &Value| {
            let [call, caller] =
                ["call", "caller"].map(|key| e[key].as_str().unwrap_or_default().to_owned());
            let code = e["code"].as_i64().and_then(|code| i32::try_from(code).ok());
            [
                call,
                caller,
                code.map_or_else(String::new, |code| format!("{:?}", tonic::Code::from(code))),
            ]
        };
        let mut found: Vec<_> = entries.map(entry).collect();
        found.sort();
        // Any of the founders may have seeded the policy.
        let seeds = found.extract_if(.., |e| e[0] == "ApplyFile" && e[2] == "Ok");
        ensure!(seeds.count() == 1, "{log}");
        ensure!(found == expected, "{found:?}");
        Ok(true)
    })
}

/// Applies two versions of a pool and goes back to the first.
fn changes_the_policy(administrator: &Operator, file: &str) -> Result<()> {
    let write = |dns| {
        fs::write(
            file,
            format!("[pools.p]\naddrs = '10.99.0.0/24'\ndns = ['{dns}']"),
        )
    };
    write("10.10.2.53")?;
    let first = administrator.json(&["config", "apply", file])?["version"].to_string();
    ensure!(administrator.json(&["config", "apply", file])?["changed"] == false);
    write("10.10.2.54")?;
    let diff = administrator.ctl(&["config", "diff", file])?;
    ensure!(
        diff.ends_with("changed pool p\n  - dns = [\"10.10.2.53\"]\n  + dns = [\"10.10.2.54\"]\n"),
        "{diff}"
    );
    administrator.is_told(
        &["config", "apply", file, "--expected-version", "1"],
        "not 1",
    )?;
    administrator.ctl(&["config", "apply", file, "--expected-version", &first])?;
    ensure!(diff.ends_with(&administrator.ctl(&["config", "diff", "--from", &first])?));
    administrator.ctl(&["config", "rollback"])?;
    ensure!(administrator.json(&["pools"])?[0]["dns"][0] == "10.10.2.53");
    let history = administrator.json(&["config", "history"])?;
    ensure!(
        history[0]["author"] == "certificate CN=administrator",
        "{history}"
    );
    ensure!(
        history[2]["version"] == serde_json::from_str::<Value>(&first)?,
        "{history}"
    );
    Ok(())
}

#[drill]
fn a_revocation_at_one_member_ends_a_caller_and_her_tokens_on_all() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), listen)?;
    let ca = certify(&trio.lab)?;
    for member in &mut trio.members {
        let own = member.dir().join("ca.crl");
        fs::copy(ca.join("ca.crl"), &own)?;
        member.reconfigure("[cluster]\n", &format!("[cluster]\ncrl = {own:?}\n"))?;
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    let away = ["drain", "--redirect", "--to", "elsewhere.test"];
    let operator = holder(&trio.lab, &ca, "operator", &[1])?;
    operator.is_told(&away, "needs the role administrator")?;
    let alice = holder(&trio.lab, &ca, "administrator", &[1])?;
    alice.ctl(&away)?;
    let made_by = |maker: &Operator, name: &str| {
        let token = maker.ctl(&["token", "create", name, "--role", "administrator"])?;
        let server = format!("m2=10.10.2.12:{PORT}");
        let anybody = Operator::on(&trio.lab, "host", &server, &ca.join("ca.pem"))?;
        anybody.bearing(&token, trio.lab.dir().join(name))
    };
    let second = made_by(&made_by(&alice, "first")?, "second")?;
    alice.ctl(&["member", "add", "m8", "10.77.0.18:4510"])?;
    second.ctl(&["member", "add", "m9", "10.77.0.19:4510"])?;
    let invited = || -> Result<usize> {
        Ok(trio.members[1]
            .ctl(&["members"])?
            .matches("invited")
            .count())
    };
    until(secs(30), "two hosts are invited", || Ok(invited()? == 2))?;
    let file = trio.lab.dir().join("stream");
    let mut stream = second.start(&["events", "-f", "--after", "0", "--timeout", "5"], &file)?;
    until(secs(30), "it reads", || {
        Ok(fs::read_to_string(&file)?.contains("member-joined"))
    })?;

    // The command renames her files.
    let kept = |ending| ca.join(format!("alice.{ending}"));
    for ending in ["pem", "key"] {
        fs::copy(ca.join(format!("administrator.{ending}")), kept(ending))?;
    }
    let directory = ca.to_str().context("path")?;
    run(&[
        &binary()?,
        "pki",
        "revoke",
        "--name",
        "administrator",
        directory,
    ])?;
    fs::copy(ca.join("ca.crl"), trio.members[0].dir().join("ca.crl"))?;
    until(secs(60), "the stream ends", || {
        Ok(stream.ended()?.is_some())
    })?;
    second.is_told(&["whoami"], "has ended with its creator")?;
    let alice = holder(&trio.lab, &ca, "alice", &[1])?;
    alice.is_told(&["whoami"], "was revoked")?;
    let tokens = trio.members[1].ctl(&["token", "list"])?;
    ensure!(tokens.matches("was revoked").count() == 2, "{tokens}");
    until(secs(30), "her join tokens have ended", || {
        Ok(invited()? == 0)
    })?;
    operator.ctl(&["whoami"])?;

    // Neither a reload nor a restart applies the file of a member.
    let member = &mut trio.members[1];
    member.reconfigure(
        "[gateways.",
        "[pools.new]\naddrs = '10.99.0.0/24'\n[gateways.",
    )?;
    ensure!(member.ctl(&["reload"])?.contains("only `ctl config apply`"));
    member.kill9()?;
    member.start_again(&[])?;
    ensure!(member.status()?["policy_version"] == 1);
    let said = member.ctl(&["doctor"]).unwrap_or_else(|e| format!("{e:#}"));
    ensure!(said.contains("is not in force"), "{said}");
    trio.finish().map(drop)
}

#[drill]
fn roles_are_enforced_and_changes_are_audited_on_all_members() -> Result<()> {
    let mut trio = start()?;
    let ca = certify(&trio.lab)?;
    let at = |name, n| holder(&trio.lab, &ca, name, &[n]);
    let reader = at("reader", 0)?;
    let operator = at("operator", 1)?;
    let administrator = at("administrator", 2)?;
    at("m2", 0)?.is_told(&["status"], "certificate of member m2")?;
    reader.is_told(&["initiate", C1], "needs the role operator")?;
    operator.ctl(&["initiate", C1])?;
    until(secs(20), "the reader sees it", || {
        Ok(reader.json(&["connections"])?[0]["state"] == "TUNNEL_STATE_UP")
    })?;
    let file = trio.lab.dir().join("pools.toml");
    let file = file.to_str().context("path")?;
    changes_the_policy(&administrator, file)?;
    // A dry run would confirm a guess at a secret.
    operator.is_told(&["config", "diff", file], "needs the role administrator")?;
    let [by_reader, by_operator, by_administrator] =
        ["reader", "operator", "administrator"].map(|name| format!("certificate CN={name}"));
    let expected = [
        ["ApplyConfig", &by_administrator, "Aborted"],
        ["ApplyConfig", &by_administrator, "Ok"],
        ["ApplyConfig", &by_administrator, "Ok"],
        ["ApplyConfig", &by_operator, "PermissionDenied"],
        ["Initiate", &by_operator, "Ok"],
        ["Initiate", &by_reader, "PermissionDenied"],
        ["RollBackConfig", &by_administrator, "Ok"],
    ];
    for n in 0..MEMBERS {
        has_audited(&at("administrator", n)?, &expected)?;
    }

    // Without a majority a member still answers queries, changes nothing, and can be stopped.
    trio.members[0].kill9()?;
    trio.members[1].kill9()?;
    until(secs(60), "the majority is lost", || {
        Ok(!administrator.json(&["status"])?["without_majority_ms"].is_null())
    })?;
    administrator.is_told(&["terminate", "--connection", C1], "nothing was done")?;
    administrator.is_told(&["events", "--follow", "--timeout", "1"], "cut off")?;
    ensure!(administrator.json(&["sas"])?[0]["connection"] == C1);
    for n in 0..8 {
        trio.members[2].ctl(&["unblock", &format!("203.0.113.{n}")])?;
    }
    trio.members[2].stop()?;
    trio.finish().map(drop)
}

#[drill]
fn a_reader_of_events_goes_on_at_another_member_when_its_own_dies() -> Result<()> {
    let mut trio = start()?;
    let ca = certify(&trio.lab)?;
    let active = trio.active(G)?;
    let order: Vec<usize> = (0..MEMBERS).map(|n| (active + n) % MEMBERS).collect();
    let reader = holder(&trio.lab, &ca, "reader", &order)?;
    let file = trio.lab.dir().join("events");
    let _following = reader.start(&["events", "--follow", "--after", "0", "--json"], &file)?;
    let seen = || Ok::<_, anyhow::Error>(events(&fs::read_to_string(&file)?));
    let sees = |kind: &str, reason: &str| {
        until(secs(60), kind, || {
            Ok(seen()?
                .iter()
                .any(|e| e["kind"] == kind && e["reason"] == reason))
        })
    };
    trio.up(G)?;
    sees("child-up", "")?;
    trio.members[active].kill9()?;
    sees("gateway-assigned", "takeover")?;
    trio.agree(G, 1)?;
    trio.peer.rekey_child(C1)?;
    sees("child-rekeyed", "")?;
    trio.peer.terminate(C1)?;
    sees("ike-down", "deleted-by-peer")?;
    sees("alert-raised", "member-unreachable")?;

    let seen = seen()?;
    ensure!(
        (1..)
            .zip(&seen)
            .all(|(number, event)| event["number"] == number),
        "{seen:?}"
    );
    let takeover = seen
        .iter()
        .find(|e| e["reason"] == "takeover")
        .context("no takeover")?;
    let phases = seen
        .iter()
        .filter(|e| e["epoch"] == takeover["epoch"])
        .take(3);
    let expected = ["gateway-assigned", "gateway-prepared", "gateway-served"];
    ensure!(
        phases.map(|e| e["kind"].as_str()).eq(expected.map(Some)),
        "{seen:?}"
    );
    for n in &order[1..] {
        until(secs(20), "all members tell the same", || {
            Ok(events(&trio.members[*n].ctl(&["events", "--json"])?).starts_with(&seen))
        })?;
    }
    trio.finish().map(drop)
}

#[drill]
fn a_generated_python_client_lists_sas_over_mutual_tls() -> Result<()> {
    /// More than two pieces of a listing.
    const SAS: &str = "530";
    let mut crowd = Crowd::start(Pace::Patient, listen)?;
    let mut peers = crowd.bench(
        "scale",
        &["--count", SAS, "--concurrency", "32", "--timeout", "600"],
    )?;
    peers.line(secs(600))?;
    let standby = (crowd.active()? + 1) % MEMBERS;
    until(secs(60), "the standby has all SAs", || {
        Ok(crowd.sas(standby)?.0.to_string() == SAS)
    })?;
    let ca = certify(&crowd.lab)?;
    let generated = crowd.lab.dir_of("python")?;
    let ca = ca.to_str().context("path")?;
    let generated = generated.to_str().context("path")?;
    let tests = env!("CARGO_MANIFEST_DIR");
    run(&[
        "protoc",
        &format!("--proto_path={tests}/../proto"),
        &format!("--python_out={generated}"),
        &format!("--grpc_out={generated}"),
        "--plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin",
        "admin.proto",
    ])?;
    let script = format!("{tests}/tests/drills/administration/api_client.py");
    let path = format!("PYTHONPATH={generated}");
    let name = format!("m{}", standby + 1);
    let address = format!("10.10.2.{}:{PORT}", standby + 11);
    crowd.lab.exec(
        "host",
        &[
            "env",
            &path,
            "/usr/bin/python3",
            &script,
            &address,
            &name,
            ca,
            SAS,
        ],
    )?;
    let log = crowd.members[standby].log()?;
    ensure!(
        log.lines()
            .any(|l| l.contains("job-7") && l.contains("Rekey was called")),
        "{log}"
    );
    crowd.lab.passed();
    Ok(())
}

#[drill]
fn grpcurl_finds_the_api_by_reflection_and_probes_its_health() -> Result<()> {
    let program = run(&[concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/grpcurl")])?;
    let mut trio = start()?;
    trio.up(G)?;
    let ca = certify(&trio.lab)?;
    let owner = trio.active(G)?;
    let grpcurl = |n: usize, request: &str, what: &str| {
        let line = format!(
            "{} -cacert {ca}/ca.pem -cert {ca}/reader.pem -key {ca}/reader.key -authority m{} \
             -d {request} 10.10.2.{}:{PORT} {what}",
            program.trim(),
            n + 1,
            n + 11,
            ca = ca.display(),
        );
        trio.lab.exec("host", &line.split(' ').collect::<Vec<_>>())
    };
    let services = grpcurl(owner, "{}", "list")?;
    ensure!(
        services.contains("evergate.admin.v1.Admin\ngrpc.health.v1.Health\n"),
        "{services}"
    );
    let described = grpcurl(owner, "{}", "describe evergate.admin.v1.ListSasRequest")?;
    ensure!(
        described.contains("google.protobuf.FieldMask read_mask"),
        "{described}"
    );
    let masked = r#"{"read_mask":{"paths":["remote_id"]}}"#;
    let sa = grpcurl(owner, masked, "evergate.admin.v1.Admin/ListSas")?;
    ensure!(
        sa.contains("peer1.test") && !sa.contains("children"),
        "{sa}"
    );
    let denied = grpcurl(owner, "{}", "evergate.admin.v1.Admin/Diagnose").err();
    let denied = denied.context("a reader may diagnose")?.to_string();
    ensure!(denied.contains("PermissionDenied"), "{denied}");
    let standby = (owner + 1) % MEMBERS;
    // The README's call, on a socket.
    let socket = trio.members[standby].dir().join("admin.sock");
    let socket = format!("unix://{}", socket.display());
    let list = "evergate.admin.v1.Admin/ListSas";
    let sa = run(&[program.trim(), "-plaintext", &socket, list])?;
    ensure!(sa.contains("peer1.test"), "{sa}");
    for (n, service, status) in [
        (owner, "live", "SERVING"),
        (standby, "ready", "SERVING"),
        (owner, "gateway/g1", "SERVING"),
        (standby, "gateway/g1", "NOT_SERVING"),
    ] {
        until(secs(30), service, || {
            let request = format!(r#"{{"service":"{service}"}}"#);
            let answer = grpcurl(n, &request, "grpc.health.v1.Health/Check")?;
            ensure!(
                serde_json::from_str::<Value>(&answer)?["status"] == status,
                "{answer}"
            );
            Ok(true)
        })?;
    }
    trio.finish().map(drop)
}
