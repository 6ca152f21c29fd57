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

#[derive(Template)]
#[template(path = "replacement.html")]
struct Replacement<'a> {
    visit: &'a Visit,
    name: &'a str,
    /// The key of the old host. A new host may get its name, but never its key.
    key: &'a str,
    /// None until the person has said whether the host is lost.
    steps: Vec<Step>,
}

fn votes(member: &Member) -> bool {
    member.voter && member.stage() == MemberStage::Unspecified
}

fn for_lost_host(members: &[Member], name: &str, key: &str) -> Vec<Step> {
    let namesake = members.iter().find(|member| member.name == name);
    let new = namesake.filter(|member| member.keys.first().is_some_and(|own| own != key));
    let arbiter = namesake.is_some_and(|member| member.arbiter);
    vec![
        step(
            &format!("On another member, remove {name}. That revokes its key."),
            Command::new("member remove").word(name),
            Some(namesake.is_none() || new.is_some()),
        ),
        step(
            "There, make a token. It works once, within an hour.",
            Command::new("member invite").flag("--arbiter", arbiter),
            new.map(|_| true),
        ),
        step(
            &format!("Give the new host the name {name}, install Evergate, and join."),
            "evergate join TOKEN",
            Some(new.is_some()),
        ),
        step(
            "The new member catches up, and votes.",
            "",
            Some(new.is_some_and(votes)),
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
    let mut key = query.get("key");
    let steps = if query.has("lost") {
        for_lost_host(&members, &name, key)
    } else if query.has("new") {
        for_running_host(&members, &name, query.get("new"), query.get("address"))
    } else {
        let old = members.iter().find(|member| member.name == name);
        let old = old.ok_or_else(|| Failure::not_found("There is no such member."))?;
        key = old.keys.first().map_or("", |key| key);
        Vec::new()
    };
    visit.render(&Replacement {
        visit: &visit,
        name: &name,
        key,
        steps,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let lost = |members: &[Member]| done(&for_lost_host(members, "a", "old"));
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
