//! The commands that replace a host, and how far they have come. The commands run on the hosts, so
//! no join token passes through the console.

use super::{Failure, Page, command::Command, one, show, visit::Visit};
use askama::Template;
use axum::extract::Path;
use evergate_proto::admin::{ListMembersRequest, Member, MemberStage, Role};

struct Step {
    text: String,
    command: String,
    /// Absent for a step that the cluster cannot observe.
    is_done: Option<bool>,
}

fn step(text: &str, command: impl ToString, is_done: Option<bool>) -> Step {
    Step {
        text: text.to_owned(),
        command: command.to_string(),
        is_done,
    }
}

/// What the cluster forgets of a host with its removal, so that the page's address has to keep it.
#[derive(Clone, Copy)]
struct OldHost<'a> {
    /// A new host may get its name, but never its key.
    key: &'a str,
    is_arbiter: bool,
}

#[derive(Template)]
#[template(path = "replacement.html")]
struct Replacement<'a> {
    visit: &'a Visit,
    name: &'a str,
    old: OldHost<'a>,
    /// None until the person has said whether the host is lost.
    steps: Vec<Step>,
}

fn votes(member: &Member) -> bool {
    member.voter && member.stage() == MemberStage::Unspecified
}

fn for_lost_host(members: &[Member], name: &str, old: OldHost<'_>) -> Vec<Step> {
    let namesake = members.iter().find(|member| member.name == name);
    let new = namesake.filter(|member| member.keys.first().is_some_and(|key| key != old.key));
    // Without keys, the new host cannot be told from the old one.
    let seen = |is_done| (!old.key.is_empty()).then_some(is_done);
    vec![
        step(
            &format!("On another member, remove {name}. That revokes its key."),
            Command::new("member remove").word(name),
            seen(namesake.is_none() || new.is_some()),
        ),
        step(
            "There, make a token. It works once, within an hour.",
            Command::new("member invite").flag("--arbiter", old.is_arbiter),
            new.and(seen(true)),
        ),
        step(
            "Install Evergate on the new host, and join.",
            Command::of_program("join TOKEN --name").word(name),
            seen(new.is_some()),
        ),
        step(
            "The new member catches up, and votes.",
            "",
            seen(new.is_some_and(votes)),
        ),
    ]
}

fn for_running_host(members: &[Member], old: &str, name: &str, address: &str) -> Vec<Step> {
    let new = members
        .iter()
        .find(|member| member.name == name && name != old);
    let is_gone = members.iter().all(|member| member.name != old);
    vec![
        step(
            "On any member, make a token. It works once, within an hour.",
            Command::new("member replace")
                .word(old)
                .word(name)
                .word(address),
            Some(new.is_some()),
        ),
        step(
            "Install Evergate on the new host, and join.",
            Command::of_program("join TOKEN --name").word(name),
            Some(new.is_some_and(|member| member.stage() != MemberStage::Invited)),
        ),
        step(
            &format!("{name} catches up, and takes the vote of {old}, which is removed."),
            "",
            Some(new.is_some_and(votes) && is_gone),
        ),
        step(
            "On the old host, delete the state and the keys.",
            "evergate reset --yes",
            None,
        ),
    ]
}

pub(super) async fn page(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let members = one(visit.api().list_members(ListMembersRequest {}))
        .await?
        .members;
    let query = &visit.query;
    let mut old = OldHost {
        key: query.get("key"),
        is_arbiter: query.has("arbiter"),
    };
    let steps = if query.has("lost") {
        for_lost_host(&members, &name, old)
    } else if query.has("new") {
        for_running_host(&members, &name, query.get("new"), query.get("address"))
    } else {
        let member = members.iter().find(|member| member.name == name);
        let member = member.ok_or_else(|| Failure::not_found("There is no such member."))?;
        old.key = member.keys.first().map_or("", |key| key);
        old.is_arbiter = member.arbiter;
        Vec::new()
    };
    visit.render(&Replacement {
        visit: &visit,
        name: &name,
        old,
        steps,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARBITER: OldHost<'_> = OldHost {
        key: "old",
        is_arbiter: true,
    };

    #[test]
    fn the_successor_of_an_arbiter_that_is_removed_gets_no_keys() {
        let invitation = &for_lost_host(&[], "a", ARBITER)[1];
        assert_eq!(invitation.command, "evergate ctl member invite --arbiter");
    }

    fn member(name: &str, key: &str, stage: MemberStage) -> Member {
        Member {
            name: name.into(),
            keys: vec![key.into()],
            voter: stage == MemberStage::Unspecified,
            stage: stage.into(),
            ..Member::default()
        }
    }

    fn done(steps: &[Step]) -> usize {
        steps
            .iter()
            .filter(|step| step.is_done == Some(true))
            .count()
    }

    #[test]
    fn a_step_is_done_only_once_the_members_show_it() {
        use MemberStage::{Invited, Joining, Unspecified as Full};
        let old = member("a", "old", Full);
        let lost = |members: &[Member]| done(&for_lost_host(members, "a", ARBITER));
        assert_eq!(lost(std::slice::from_ref(&old)), 0);
        assert_eq!(lost(&[]), 1);
        assert_eq!(lost(&[member("a", "new", Joining)]), 3);
        assert_eq!(lost(&[member("a", "new", Full)]), 4);
        let running = |members: &[Member]| done(&for_running_host(members, "a", "b", ""));
        assert_eq!(running(std::slice::from_ref(&old)), 0);
        assert_eq!(running(&[old.clone(), member("b", "", Invited)]), 1);
        assert_eq!(running(&[old, member("b", "new", Full)]), 2);
        assert_eq!(running(&[member("b", "new", Full)]), 3);
    }
}
