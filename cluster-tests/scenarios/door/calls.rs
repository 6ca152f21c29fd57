//! Every call of the API that changes the policy or a user.

use super::{parsed, with_entry};
use crate::harness::{Member, Result, Setup, pass, refused, scenario, secs, until};
use anyhow::{Context, ensure};
use evergate_cluster_tests::{
    bad_changes::{BAD_CHANGES, BadChange, PRESENT},
    pages,
};
use evergate_config::PolicyTable;
use evergate_proto::admin::{settings::Text, *};
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// The object that the controller names in these tests.
const OBJECT: &str = "ConfigMap sites";

/// The policy of a member's file, with the entries that the bad changes are at odds with.
fn present(member: Member) -> String {
    member.configuration() + PRESENT
}

fn document(toml: String) -> ApplyConfigRequest {
    ApplyConfigRequest {
        toml,
        ..ApplyConfigRequest::default()
    }
}

/// The request by which the controller applies a member's file with the present entries, and
/// `more`.
fn of_controller(member: Member, more: Option<&BadChange>) -> ApplyConfigRequest {
    let policy = parsed(&present(member)).policy;
    let named = PolicyTable::ALL.iter().filter(|table| table.has_names());
    let entries =
        named.flat_map(|table| table.names(&policy).into_iter().map(|n| (table.key(), n)));
    let entry = |(kind, name): (&str, &str)| ManagedEntry {
        kind: kind.to_owned(),
        name: name.to_owned(),
        object: OBJECT.to_owned(),
        ..ManagedEntry::default()
    };
    let entries = entries
        .chain([("retransmit", "")])
        .chain(more.map(|change| (change.kind, change.name)));
    ApplyConfigRequest {
        managed: entries.map(entry).collect(),
        ..document(present(member) + &more.map(BadChange::toml).unwrap_or_default())
    }
}

fn apply(member: Member, request: ApplyConfigRequest) -> Result<ApplyConfigResponse, Status> {
    member.call(async |api| api.apply_config(request).await)
}

fn settings(toml: String) -> Option<Settings> {
    Some(toml).map(|toml| Settings {
        text: Some(Text::Toml(toml)),
    })
}

fn update(
    member: Member,
    kind: &str,
    name: &str,
    toml: &str,
) -> Result<ApplyConfigResponse, Status> {
    let keys = toml.lines().filter_map(|line| line.split_once(" = "));
    let request = UpdateResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
        keys: keys.map(|(key, _)| key.to_owned()).collect(),
        settings: settings(toml.to_owned()),
        ..UpdateResourceRequest::default()
    };
    member.call(async |api| api.update_resource(request).await)
}

fn play(member: Member, change: &BadChange) -> Result<()> {
    let BadChange {
        kind,
        name,
        verdict,
        ..
    } = *change;
    for dry_run in [true, false] {
        let whole = document(present(member) + &change.toml());
        for request in [whole, of_controller(member, Some(change))] {
            let request = ApplyConfigRequest {
                dry_run,
                force: true,
                ..request
            };
            refused(apply(member, request), verdict)?;
        }
    }
    if name.is_empty() {
        return refused(update(member, kind, name, &change.lines()), verdict);
    }
    let request = CreateResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
        settings: settings(change.lines()),
        ..CreateResourceRequest::default()
    };
    refused(
        member.call(async |api| api.create_resource(request).await),
        verdict,
    )?;
    if kind == "users" {
        play_user(member, change)?;
    }
    Ok(())
}

/// Plays a change with users that the API keeps beside the policy. "erin" is one of them.
fn play_user(member: Member, change: &BadChange) -> Result<()> {
    let policy = parsed(&change.toml()).policy;
    let user = &policy.users[change.name];
    let addresses = Vec::from_iter(user.addresses.iter().map(ToString::to_string));
    let add = AddUserRequest {
        name: change.name.to_owned(),
        groups: user.groups.clone(),
        addresses: addresses.clone(),
        ..AddUserRequest::default()
    };
    refused(
        member.call(async |api| api.add_user(add).await),
        change.verdict,
    )?;
    let update = UpdateUserRequest {
        name: "erin".to_owned(),
        groups: Some(Replacement {
            items: user.groups.clone(),
        }),
        addresses: Some(Replacement { items: addresses }),
        ..UpdateUserRequest::default()
    };
    refused(
        member.call(async |api| api.update_user(update).await),
        change.verdict,
    )
}

/// The calls that add entries of their own making.
fn play_additions(member: Member) -> Result<()> {
    let [local, remote] = ["10.10.2.0/24", "10.20.0.0/24"].map(str::to_owned);
    let site = AddSiteRequest {
        name: "globex".to_owned(),
        peer: "192.0.2.77".to_owned(),
        local_networks: vec![local.clone()],
        remote_networks: vec![remote.clone()],
        ..AddSiteRequest::default()
    };
    refused(
        member.call(async |api| api.add_site(site).await),
        BAD_CHANGES[0].verdict,
    )?;
    let access = EnableRemoteAccessRequest {
        name: "vpn.test".to_owned(),
        local_networks: vec![local],
        pool: remote,
        ..EnableRemoteAccessRequest::default()
    };
    let enabled = member.call(async |api| api.enable_remote_access(access).await);
    refused(enabled, BAD_CHANGES[1].verdict)
}

/// An invitation adds its user, and needs a portal.
fn play_invitation(member: Member) -> Result<()> {
    let for_devices = "[connections.staff]\naccess_rules = true";
    let with_portal = present(member).replace("[connections.staff]", for_devices)
        + "[portal]\nurl = 'https://portal.test'\nconnection = 'staff'";
    apply(member, document(with_portal))?;
    let request = InviteUserRequest {
        name: "carol".to_owned(),
        groups: vec!["stuff".to_owned()],
        valid_for_seconds: None,
    };
    let invited = member.call(async |api| api.invite_user(request).await);
    refused(invited, "did you mean")?;
    apply(member, document(present(member) + "[portal]"))?;
    Ok(())
}

/// The calls that change or remove entries, once those are the controller's.
fn play_trespasses(member: Member) -> Result<()> {
    let (kind, name) = ("connections".to_owned(), "acme".to_owned());
    let delete = DeleteResourceRequest {
        kind,
        name: name.clone(),
        options: None,
    };
    let peer = Some("192.0.2.78".to_owned());
    let site = UpdateSiteRequest {
        name: name.clone(),
        peer,
        ..UpdateSiteRequest::default()
    };
    let remove = RemoveSiteRequest {
        name,
        options: None,
    };
    let portal = EnablePortalRequest {
        url: "https://portal.test".to_owned(),
        connection: "staff".to_owned(),
        ..EnablePortalRequest::default()
    };
    let dave = RemoveUserRequest {
        name: "dave".to_owned(),
        forget: false,
    };
    let other = present(member).replace("198.51.100.76", "198.51.100.78");
    for answer in [
        apply(member, document(other)).map(drop),
        update(member, "connections", "acme", "dpd_delay = 7").map(drop),
        member
            .call(async |api| api.delete_resource(delete).await)
            .map(drop),
        member
            .call(async |api| api.update_site(site).await)
            .map(drop),
        member
            .call(async |api| api.remove_site(remove).await)
            .map(drop),
        member
            .call(async |api| api.enable_portal(portal).await)
            .map(drop),
        member
            .call(async |api| api.remove_user(dave).await)
            .map(drop),
    ] {
        let code = answer.as_ref().map_err(Status::code);
        ensure!(code == Err(Code::FailedPrecondition), "{answer:?}");
        refused(answer, OBJECT)?;
    }
    Ok(())
}

/// The calls whose response says what a change does.
fn calls_with_a_review() -> Result<BTreeSet<String>> {
    let text = pages::read("proto/admin.proto")?;
    let has_review = |message: &str| {
        let body = text.split_once(&format!("\nmessage {message} {{\n"));
        let body = body.and_then(|(_, rest)| rest.split_once("\n}"));
        message == "ApplyConfigResponse"
            || body.is_some_and(|(body, _)| body.contains("  ApplyConfigResponse "))
    };
    let calls = text.lines().filter_map(|line| {
        let (call, rest) = line.trim().strip_prefix("rpc ")?.split_once('(')?;
        let (_, response) = rest.split_once("returns (")?;
        has_review(response.trim_end_matches(");")).then(|| call.to_owned())
    });
    Ok(calls.collect())
}

#[test]
fn every_call_refuses_every_bad_change() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let [_, _, member] = cluster.hosts();
        // A rollback can bring back only what an earlier release has stored. A group and an
        // ambiguity would pass: the first was right at its time, and the policy does not keep the
        // second.
        let stored = BAD_CHANGES
            .iter()
            .filter(|bad| !matches!(bad.guard, "Group" | "Ambiguity"));
        let good = parsed(&present(member)).policy;
        // The history has room for only some of them.
        for batch in Vec::from_iter(stored).chunks(8) {
            let first = member.status()?.policy_version + 1;
            let versions = batch.iter().map(|change| with_entry(&good, change));
            member.store_unguarded(versions.chain([good.clone()]).collect())?;
            for (version, change) in (first..).zip(batch) {
                let request = RollBackConfigRequest {
                    version: Some(version),
                    force: true,
                    ..RollBackConfigRequest::default()
                };
                let rolled_back = member.call(async |api| api.roll_back_config(request).await);
                refused(rolled_back, change.verdict).context(change.guard)?;
            }
        }

        let erin = AddUserRequest {
            name: "erin".to_owned(),
            ..AddUserRequest::default()
        };
        member.call(async |api| api.add_user(erin).await)?;
        let version = member.status()?.policy_version;
        for change in BAD_CHANGES {
            play(member, change).context(change.guard)?;
        }
        // The audit log has a quota for refusals.
        pass(secs(60));
        play_additions(member)?;
        ensure!(member.status()?.policy_version == version);
        play_invitation(member)?;
        apply(member, of_controller(member, None))?;
        pass(secs(60));
        play_trespasses(member)?;
        pass(secs(1));

        let request = ListAuditEntriesRequest::default();
        let audit = member.list(async |api| api.list_audit_entries(request).await)?;
        let refusals = audit.into_iter().filter(|entry| entry.code != Some(0));
        let played = BTreeSet::from_iter(refusals.map(|entry| entry.call));
        assert_eq!(played, calls_with_a_review()?);
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_stored_fault_is_named_and_stands_in_nobodys_way() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let [_, _, member] = cluster.hosts();
        let overlap = &BAD_CHANGES[0];
        member.store_unguarded(vec![with_entry(&parsed(&present(member)).policy, overlap)])?;
        member.doctor_says(&["10.20.0.0/24", "cannot be told apart"])?;
        ensure!(update(member, "connections", "acme", "dpd_delay = 7")?.changed);
        cluster.keeps(&tunnel)
    })
}

#[test]
fn a_new_object_takes_the_peer_of_a_tunnel_only_by_force() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        let tunnel = cluster.start()?;
        let [member, _, _] = cluster.hosts();
        apply(member, of_controller(member, None))?;
        let with_key = |force| {
            let mut request = of_controller(member, None);
            request.toml += "[secrets.other]\nids = ['gw', 'peer1']\nsecret = 'another key'";
            request.managed.push(ManagedEntry {
                kind: "secrets".to_owned(),
                name: "other".to_owned(),
                object: "ConfigMap other".to_owned(),
                force,
                ..ManagedEntry::default()
            });
            ApplyConfigRequest {
                force: true,
                dry_run: true,
                ..request
            }
        };
        refused(apply(member, with_key(false)), "evergate.io/force")?;
        ensure!(apply(member, with_key(true))?.loss_count == 1);
        cluster.keeps(&tunnel)
    })
}

#[test]
fn an_objects_profile_or_pool_ends_a_tunnel_only_by_force() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start_founders()?;
        let [member, _, _] = cluster.hosts();
        let mut present = of_controller(member, None);
        present.toml = (present.toml)
            .replace("-x25519']", "-x25519', 'default']")
            .replace(
                "remote.id = 'peer1'",
                "remote.id = 'peer1'\npools = ['pool']",
            );
        apply(member, present.clone())?;
        let peer = cluster.peer;
        let with_address = "remote.id = 'gw'\nvips = ['0.0.0.0']";
        peer.configure(
            peer.configuration()
                .replace("remote.id = 'gw'", with_address),
        );
        peer.start()?;
        let pool = parsed(&present.toml).policy.pools[0].first.to_string();
        let moved = present.toml.replace(&pool[..6], "10.98.");
        let profile = present.toml.clone() + "[algorithms]\nprofile = 'post-quantum'";
        for (toml, kind, name) in [(moved, "pools", "pool"), (profile, "algorithms", "")] {
            let request = |force| {
                let mut managed = present.managed.clone();
                managed.push(ManagedEntry {
                    kind: kind.to_owned(),
                    name: name.to_owned(),
                    object: OBJECT.to_owned(),
                    force,
                    ..ManagedEntry::default()
                });
                ApplyConfigRequest {
                    managed,
                    dry_run: true,
                    ..document(toml.clone())
                }
            };
            until(secs(30), "there is a tunnel to end", || {
                ensure!(apply(member, request(true))?.loss_count == 1);
                Ok(())
            })?;
            refused(apply(member, request(false)), "evergate.io/force")?;
        }
        Ok(())
    })
}

#[test]
fn a_change_of_a_user_has_the_warnings_of_the_door() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start_founders()?;
        let [member, _, _] = cluster.hosts();
        apply(member, document(present(member)))?;
        let add = || {
            let request = AddUserRequest {
                name: "erin".to_owned(),
                groups: vec!["staff".to_owned()],
                ..AddUserRequest::default()
            };
            let added = member.call(async |api| api.add_user(request).await)?;
            added.applied.context("no review")
        };
        ensure!(add()?.warnings.is_empty());
        let (name, forget) = ("erin".to_owned(), false);
        let request = RemoveUserRequest { name, forget };
        let removed = member.call(async |api| api.remove_user(request).await)?;
        let effects = removed.applied.context("no review")?.effects;
        ensure!(
            effects[0].text == "1 user will reach less: erin",
            "{effects:?}"
        );
        let warnings = add()?.warnings;
        ensure!(warnings.concat().contains("was removed"), "{warnings:?}");
        Ok(())
    })
}

#[test]
fn the_operators_changes_are_told_from_the_controllers() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start_founders()?;
        let [member, _, _] = cluster.hosts();
        let reconcile = |disabled: bool| {
            let mut request = of_controller(member, None);
            let acme = format!("[connections.acme]\ndisabled = {disabled}");
            request.toml = request.toml.replace("[connections.acme]", &acme);
            apply(member, request)
        };
        let is_held_down = || {
            let (kind, name) = ("connections".to_owned(), "acme".to_owned());
            let request = GetResourceRequest {
                kind,
                name,
                view: None,
            };
            let resource = member.call(async |api| api.get_resource(request).await);
            resource.map(|resource| resource.held_down)
        };
        reconcile(true)?;
        update(member, "connections", "acme", "disabled = true")?;
        reconcile(false)?;
        ensure!(is_held_down()?);
        refused(apply(member, document(present(member))), "disabled=false")?;
        let request = RollBackConfigRequest::default();
        member.call(async |api| api.roll_back_config(request).await)?;
        ensure!(!is_held_down()?);
        Ok(())
    })
}

#[test]
fn a_trial_outlasts_the_controllers_changes_and_does_not_undo_them() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start_founders()?;
        let [member, _, _] = cluster.hosts();
        apply(member, of_controller(member, None))?;
        let on_trial = ApplyConfigRequest {
            confirm_within_seconds: 5,
            ..document("[interfaces.on-trial]".to_owned())
        };
        apply(member, on_trial.clone())?;
        let mut without_dave = of_controller(member, None);
        without_dave.toml = without_dave.toml.replace("dave", "frank");
        for entry in without_dave.managed.iter_mut().filter(|e| e.name == "dave") {
            "frank".clone_into(&mut entry.name);
        }
        ensure!(apply(member, without_dave)?.confirm_by_ms.is_some());
        pass(secs(10));
        let request = ListResourcesRequest::default();
        let all = member.list(async |api| api.list_resources(request).await)?;
        let users = all.iter().filter(|resource| resource.kind == "users");
        ensure!(users.map(|user| &user.name).eq(["frank"]), "{all:?}");
        ensure!(!format!("{all:?}").contains("on-trial"), "{all:?}");

        // The operator confirms the version that the operator has made.
        let version = Some(apply(member, on_trial)?.version);
        apply(member, of_controller(member, None))?;
        member.call(async |api| api.confirm_config(ConfirmConfigRequest { version }).await)?;
        ensure!(member.status()?.confirm_by_ms.is_none());
        Ok(())
    })
}
