//! Membership changes requested by operators. Only the leader makes them; other members forward the
//! request.

mod removal;

use super::{cluster::no_member, forward::unexpected_reply};
use base16ct::HexDisplay;
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_cluster::raft::MemberStatus;
use evergate_config::is_member_address;
use evergate_interconnect::{JoinToken, enrolment::Invitation, tls::is_certifiable_name};
use evergate_member::cluster::MemberContext;
use evergate_model::UnixMillis;
use evergate_ownership::{
    election::MAX_VOTERS,
    paths::{MAX_PATHS, split},
};
use evergate_proto::{
    admin::{
        AddMemberRequest, AddMemberResponse, PromoteMemberRequest, PromoteMemberResponse,
        RemoveMemberRequest, RemoveMemberResponse, SetMemberAddressRequest,
        SetMemberAddressResponse,
    },
    forward::{CallRequest, call_reply::Result as Answer, call_request::Call},
};
use evergate_state::{Command, Enrolment, EnrolmentStage, Outcome, State};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Default and maximum lifetime of a join token.
const TOKEN_LIFE: Duration = Duration::from_secs(3600);
const MAX_TOKEN_LIFE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Time to wait for a leader, in case an election is in progress.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum duration of a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Commit timeout. Exceeding it means there is no quorum.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without an acknowledgement after which a member counts as dead.
const DEAD: Duration = Duration::from_secs(1);

/// Polling interval while waiting for completion.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a join token.
pub(super) async fn add(
    node: &Arc<MemberContext>,
    request: AddMemberRequest,
) -> Result<AddMemberResponse, AdminError> {
    match at_leader(node, Call::AddMember(request)).await? {
        Answer::AddMember(done) => Ok(done),
        _ => Err(unexpected_reply("the leader")),
    }
}

/// Promotes a learner to voter.
pub(super) async fn promote(
    node: &Arc<MemberContext>,
    request: PromoteMemberRequest,
) -> Result<PromoteMemberResponse, AdminError> {
    match at_leader(node, Call::PromoteMember(request)).await? {
        Answer::PromoteMember(done) => Ok(done),
        _ => Err(unexpected_reply("the leader")),
    }
}

/// Changes a member's address.
pub(super) async fn set_address(
    node: &Arc<MemberContext>,
    request: SetMemberAddressRequest,
) -> Result<SetMemberAddressResponse, AdminError> {
    match at_leader(node, Call::SetMemberAddress(request)).await? {
        Answer::SetMemberAddress(done) => Ok(done),
        _ => Err(unexpected_reply("the leader")),
    }
}

/// Refuses the address of a gateway as the address of a member.
fn check_no_gateway_has(node: &MemberContext, address: &str) -> Result<(), AdminError> {
    let policy = node.policy();
    for given in split(address).flat_map(str::parse::<std::net::SocketAddr>) {
        let gateways = policy.gateways.iter();
        let mut moving = gateways.flat_map(|gateway| gateway.outer.iter().chain(&gateway.inner));
        if moving.any(|net| net.addr() == given.ip()) {
            return Err(AdminError::Invalid(format!(
                "{} is the address of a gateway, and moves between members",
                given.ip()
            )));
        }
    }
    Ok(())
}

/// Removes a member.
pub(super) async fn remove(
    node: &Arc<MemberContext>,
    request: RemoveMemberRequest,
) -> Result<RemoveMemberResponse, AdminError> {
    let is_own = request.name == node.name;
    let gateways = node.replica.read(|state| state.gateways_of(&request.name));
    let moved = gateways.try_into().unwrap_or(u32::MAX);
    match at_leader(node, Call::RemoveMember(request)).await {
        // A leader that is removed has moved its gateways before its successor counts them.
        Ok(Answer::RemoveMember(done)) => Ok(RemoveMemberResponse {
            moved: done.moved.max(moved),
            ..done
        }),
        Ok(_) => Err(unexpected_reply("the leader")),
        // The removal ends this member's connections, so the leader's answer does not arrive.
        Err(AdminError::Unavailable(_)) if is_own && is_dismissed(node) => {
            Ok(RemoveMemberResponse {
                moved,
                known_secrets: known_secrets(node),
                ..RemoveMemberResponse::default()
            })
        }
        Err(error) => Err(error),
    }
}

/// Whether this member has applied its own removal.
fn is_dismissed(node: &MemberContext) -> bool {
    let own = node.replica.cluster().id();
    node.replica.read(|state| state.dismissed(own).is_some())
}

/// What a host knows that has been a member, and no arbiter.
fn known_secrets(node: &MemberContext) -> Vec<String> {
    let mut known = vec![
        "the cluster key, which opens backups and the disks of members",
        "all secrets of the policy, of users and of devices, and the keys of the present SAs",
        "any token that was made or used there: see `ctl token list`, and `invited` in `ctl members`",
    ];
    known.push(match node.replica.read(|state| state.pki().issuers.is_empty()) {
        true => "the key of the users' CA, if its directory is there, such as /etc/evergate/users-ca. `evergate reset` keeps it, and `ctl ca import` moves it into the cluster",
        false => "the key of the users' CA, which can certify any user and the gateway. `ctl ca replace` and `ctl ca retire` end that",
    });
    if node.replica.cluster().enrols() {
        known.push("the key of the cluster CA. From the removal on, its certificates admit no caller of the API: use `ctl token create` on a member, or another CA. Then make a new backup, since an earlier one trusts that CA");
    }
    known.into_iter().map(str::to_owned).collect()
}

/// Runs the request on the leader. If that member is no longer the leader, the request goes to the
/// new leader.
async fn at_leader(node: &Arc<MemberContext>, call: Call) -> Result<Answer, AdminError> {
    let cluster = node.replica.cluster();
    if !cluster.has_interconnect() {
        return Err(AdminError::Refused(
            "this member has no [cluster] table, so no other member can join it: see `evergate grow`".into(),
        ));
    }
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        let leader = cluster.leader().borrow().clone();
        let why = match leader {
            None => "there is no leader: no quorum".to_owned(),
            Some(leader) if leader.id == cluster.id() => {
                match run_as_leader(node, call.clone()).await {
                    Err(AdminError::Superseded(why)) => why,
                    done => return done,
                }
            }
            Some(leader) => {
                let request = CallRequest {
                    call: Some(call.clone()),
                };
                let asked = cluster.forward(&leader.name, request, CHANGE_TIMEOUT).await;
                match asked.map(|reply| reply.result) {
                    Ok(Some(Answer::Refusal(refusal))) => match refusal.into() {
                        AdminError::Superseded(why) => why,
                        error => return Err(error),
                    },
                    Ok(Some(answer)) => return Ok(answer),
                    Ok(None) => return Err(unexpected_reply(&leader.name)),
                    Err(e) => format!("the leader, {}, does not answer: {e}", leader.name),
                }
            }
        };
        if Instant::now() >= deadline || is_dismissed(node) {
            return Err(AdminError::Unavailable(why));
        }
        sleep(POLL_INTERVAL * 4).await;
    }
}

/// Runs the call locally, if this member is the leader.
///
/// # Errors
/// [`AdminError::Superseded`] if this member is not the leader, or is no longer.
pub(super) async fn run_as_leader(
    node: &Arc<MemberContext>,
    call: Call,
) -> Result<Answer, AdminError> {
    let coordinator = &node.coordinator;
    if !coordinator.leads() {
        return Err(AdminError::Superseded(
            "this member is not the leader".into(),
        ));
    }
    if !coordinator.has_majority() {
        return Err(AdminError::Superseded("the leader has no quorum".into()));
    }
    let _one = coordinator
        .changing
        .try_lock()
        .map_err(|_| AdminError::Refused("another membership change is in progress".into()))?;
    let editor = MembershipEditor { node };
    match call {
        Call::AddMember(request) => editor.add(request).await.map(Answer::AddMember),
        Call::PromoteMember(request) => editor.promote(&request).await.map(Answer::PromoteMember),
        Call::RemoveMember(request) => editor.remove(&request).await.map(Answer::RemoveMember),
        Call::SetMemberAddress(request) => editor
            .set_address(request)
            .await
            .map(Answer::SetMemberAddress),
        _ => Err(AdminError::Unsupported("not a membership request".into())),
    }
}

/// Makes membership changes on the leader.
struct MembershipEditor<'a> {
    node: &'a Arc<MemberContext>,
}

impl MembershipEditor<'_> {
    fn members(&self) -> Vec<MemberStatus> {
        self.node.replica.cluster().members()
    }

    /// Fails if another membership change is in progress.
    fn check_quiet(&self, but: &str) -> Result<(), AdminError> {
        let under_way = |what: String| {
            AdminError::Refused(format!("another membership change is in progress: {what}"))
        };
        if self.node.replica.cluster().is_changing() {
            return Err(under_way("voters are being added or removed".to_owned()));
        }
        let members = self.members();
        self.node.replica.read(|state| {
            let joins = |(name, e): &(&str, &Enrolment)| {
                *name != but && matches!(e.stage, EnrolmentStage::Admitted { .. })
            };
            if let Some((name, _)) = state.enrolments().find(joins) {
                return Err(under_way(format!("{name} is joining or being promoted")));
            }
            let goes = |m: &&MemberStatus| m.name != but && state.dismissed(m.id).is_some();
            match members.iter().find(goes) {
                Some(m) => Err(under_way(format!("{} is being removed", m.name))),
                None => Ok(()),
            }
        })
    }

    /// Commits a command.
    async fn commit(&self, command: Command) -> Result<(), AdminError> {
        let proposed = timeout(COMMIT_TIMEOUT, self.node.log.propose(command)).await;
        let proposed = proposed.map_err(|_| {
            AdminError::Unavailable("no quorum; the request may still take effect".into())
        })?;
        match proposed {
            Ok(Outcome::Refused(refusal)) => Err(AdminError::Refused(refusal.to_string())),
            Ok(_) => Ok(()),
            Err(e) => Err(AdminError::Unavailable(e.to_string())),
        }
    }

    async fn wait(&self, limit: Duration, done: impl Fn() -> bool) -> bool {
        let until = Instant::now() + limit;
        while !done() {
            if Instant::now() >= until {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    async fn add(&self, request: AddMemberRequest) -> Result<AddMemberResponse, AdminError> {
        let AddMemberRequest {
            name,
            address,
            learner,
            valid_for,
            replaces,
            arbiter,
        } = request;
        let members = self.members();
        let replaces = Some(replaces).filter(|old| !old.is_empty());
        let cluster = self.node.replica.cluster();
        let is_open = name.is_empty() && address.is_empty() && replaces.is_none();
        if !is_open {
            check_new_member(&members, &name, &address, replaces.as_deref())?;
        } else if !cluster.enrols() {
            return Err(AdminError::Refused(
                "the leader has no ca_key in [cluster], so a new member needs a certificate from `evergate pki issue` and a token from `ctl member add`".into(),
            ));
        }
        let old = members.iter().find(|m| Some(&m.name) == replaces.as_ref());
        let has_stopped = |m: &MemberStatus| self.node.replica.read(|s| s.has_stopped(&m.name));
        // A learner's replacement is a learner too.
        let learner = learner || old.is_some_and(|m| !m.voter && !has_stopped(m));
        let mut warnings = Vec::new();
        if let Some(old) = old.filter(|old| !old.is_arbiter()) {
            let known = known_secrets(self.node).into_iter();
            warnings.extend(
                known.map(|what| format!("once replaced, {} still knows {what}", old.name)),
            );
        }
        if !learner && old.is_none() {
            let voters = self.voters_to_be(&members, &name) + 1;
            if voters > MAX_VOTERS {
                return Err(AdminError::Refused(format!(
                    "a cluster has at most {MAX_VOTERS} voters: add {name:?} as a learner"
                )));
            }
            warnings.extend(even(voters).filter(|_| !is_open));
        }
        let life = match valid_for {
            0 => TOKEN_LIFE,
            seconds => Duration::from_secs(seconds),
        };
        if life > MAX_TOKEN_LIFE {
            return Err(AdminError::Invalid(
                "a token is valid for at most 7 days".into(),
            ));
        }
        let token = JoinToken::generate().map_err(|e| AdminError::Internal(e.to_string()))?;
        let token = if arbiter { token.for_arbiter() } else { token };
        let digest = token.digest();
        // No certificate has the name of an open token.
        let name = match is_open {
            true => format!("token:{:x}", HexDisplay(&digest[..4])),
            false => name,
        };
        let now = self.node.clock.now();
        let now = now.max(self.node.replica.read(State::clock));
        let life = u64::try_from(life.as_millis()).unwrap_or(u64::MAX);
        log!(
            MemberInvited,
            member = name,
            address,
            learner,
            replaces,
            "created a join token for {name:?}"
        );
        let enrolment = Enrolment {
            address,
            learner,
            replaces,
            stage: EnrolmentStage::Invited {
                digest,
                until: UnixMillis(now.0.saturating_add(life)),
            },
        };
        let member = name;
        self.commit(Command::Invite { member, enrolment }).await?;
        let invitation = self.invitation(token, &members).await;
        Ok(AddMemberResponse {
            token: invitation.reveal().to_string(),
            warnings,
        })
    }

    /// A token with the keys and addresses of the members that may be shown it.
    async fn invitation(&self, token: JoinToken, members: &[MemberStatus]) -> Invitation {
        let keys = || self.node.replica.cluster().keys_for_joining();
        // In the first seconds of a cluster, not all members have named their keys yet.
        let voters = members.iter().filter(|m| m.voter && !m.is_arbiter());
        let voters = voters.count();
        self.wait(DEAD * 2, || keys().len() >= voters).await;
        Invitation {
            token,
            pins: keys().into_iter().map(Into::into).collect(),
            addresses: addresses_for_joining(members),
        }
    }

    /// Counts the voters once all invited members, except the given one, have joined.
    fn voters_to_be(&self, members: &[MemberStatus], but: &str) -> usize {
        let voters = members.iter().filter(|m| m.voter).count();
        let coming = self.node.replica.read(|state| {
            let comes = |(name, e): &(&str, &Enrolment)| {
                *name != but && !e.learner && e.replaces.is_none() && !e.has_expired(state.clock())
            };
            state.enrolments().filter(comes).count()
        });
        voters + coming
    }

    async fn promote(
        &self,
        request: &PromoteMemberRequest,
    ) -> Result<PromoteMemberResponse, AdminError> {
        let name = &request.name;
        self.check_quiet("")?;
        let members = self.members();
        let member = members.iter().find(|m| m.name == *name);
        let member = member.ok_or_else(|| no_member(name))?;
        if member.voter {
            let why = format!("{name:?} is already a voter");
            return Err(AdminError::Refused(why));
        }
        if !is_live(member) {
            let why = format!("{name:?} does not answer: promoting it would endanger the quorum");
            return Err(AdminError::Refused(why));
        }
        let voters = self.voters_to_be(&members, name) + 1;
        if voters > MAX_VOTERS {
            return Err(AdminError::Refused(format!(
                "a cluster has at most {MAX_VOTERS} voters"
            )));
        }
        log!(MemberPromoted, member = name, "promoting {name:?} to voter");
        let enrolment = Enrolment {
            address: member.address.clone(),
            learner: false,
            replaces: None,
            stage: EnrolmentStage::Admitted { node: member.id },
        };
        let member = name.clone();
        self.commit(Command::Enrol { member, enrolment }).await?;
        let votes = || self.members().iter().any(|m| m.name == *name && m.voter);
        let settled = || votes() && self.node.replica.read(|s| s.enrolment(name).is_none());
        if self.wait(CHANGE_TIMEOUT - COMMIT_TIMEOUT, settled).await {
            let warnings = even(voters).into_iter().collect();
            return Ok(PromoteMemberResponse { warnings });
        }
        Err(AdminError::TimedOut(format!(
            "{name:?} does not vote yet; still trying"
        )))
    }

    /// Only a silent member gets another address, so a mistake costs no vote.
    async fn set_address(
        &self,
        request: SetMemberAddressRequest,
    ) -> Result<SetMemberAddressResponse, AdminError> {
        let SetMemberAddressRequest { name, address } = request;
        self.check_quiet(&name)?;
        let (own, others): (Vec<_>, Vec<_>) =
            self.members().into_iter().partition(|m| m.name == name);
        if own.is_empty() {
            return Err(no_member(&name));
        }
        check_new_member(&others, &name, &address, None)?;
        check_no_gateway_has(self.node, &address)?;
        let is_silent = || !self.members().iter().any(|m| m.name == name && is_live(m));
        if !self.wait(DEAD * 2, is_silent).await {
            return Err(AdminError::Refused(format!(
                "{name:?} answers at its present address: stop it first"
            )));
        }
        for member in own {
            let changed = self
                .node
                .replica
                .cluster()
                .set_address(&member, address.clone());
            let changed = timeout(COMMIT_TIMEOUT, changed).await.map_err(|_| {
                AdminError::Unavailable("no quorum; the request may still take effect".into())
            })?;
            changed.map_err(|e| AdminError::Unavailable(e.to_string()))?;
        }
        Ok(SetMemberAddressResponse {})
    }
}

/// The addresses at which a new member asks to join: those of the voters that serve gateways.
pub(crate) fn addresses_for_joining(members: &[MemberStatus]) -> Vec<String> {
    let serving = members.iter().filter(|m| m.voter && !m.is_arbiter());
    let addresses = serving.flat_map(|m| split(&m.address));
    addresses.map(str::to_owned).collect()
}

/// Validates a new member.
pub(crate) fn check_new_member(
    members: &[MemberStatus],
    name: &str,
    address: &str,
    replaces: Option<&str>,
) -> Result<(), AdminError> {
    // Certificates ignore case, so another spelling of a member's name would pass for that member.
    if !is_certifiable_name(name) || name.contains(char::is_uppercase) {
        return Err(AdminError::Invalid(format!(
            "{name:?} is not a valid member name: use lower-case letters, digits, hyphens and dots, as in a host name"
        )));
    }
    if !is_member_address(address) {
        return Err(AdminError::Invalid(format!(
            "{address:?} is not a member address, expected a host and a port, or up to {MAX_PATHS} with commas between them"
        )));
    }
    if members.iter().any(|m| m.name.eq_ignore_ascii_case(name)) {
        return Err(AdminError::Refused(format!(
            "{name:?} is a member already: remove it first (`ctl member remove {name}`), or replace it under a new name (`ctl member replace {name} NEW ADDRESS`)"
        )));
    }
    let shares = |m: &MemberStatus| split(&m.address).any(|a| split(address).any(|b| a == b));
    let same = |m: &&MemberStatus| shares(m) && Some(m.name.as_str()) != replaces;
    if let Some(other) = members.iter().find(same) {
        return Err(AdminError::Refused(format!(
            "{address} is the address of {:?}",
            other.name
        )));
    }
    match replaces {
        Some(old) if members.iter().all(|m| m.name != old) => Err(no_member(old)),
        _ => Ok(()),
    }
}

fn is_live(member: &MemberStatus) -> bool {
    member.acknowledged.is_some_and(|ago| ago < DEAD)
}

/// Refuses a removal that would leave too few live voters, even if forced: the change itself could
/// not commit. Returns the number of remaining voters.
fn check_majority(members: &[MemberStatus], name: &str) -> Result<usize, AdminError> {
    let rest: Vec<&MemberStatus> = members
        .iter()
        .filter(|m| m.voter && m.name != name)
        .collect();
    if rest.iter().all(|m| m.is_arbiter()) {
        let why =
            format!("{name:?} is the only voter: a cluster needs a voter that is not an arbiter");
        return Err(AdminError::Refused(why));
    }
    let votes = members.iter().any(|m| m.voter && m.name == name);
    let live = rest.iter().filter(|m| is_live(m)).count();
    let needed = rest.len() / 2 + 1;
    if votes && live < needed {
        return Err(AdminError::Refused(format!(
            "removing {name:?} would lose the quorum: of the {} remaining voters only {live} answer, and {needed} are needed; start or remove an unreachable voter first",
            rest.len()
        )));
    }
    Ok(rest.len())
}

/// Warns about an even number of voters: one more can fail, but no more failures are tolerated.
fn even(voters: usize) -> Option<String> {
    let even = voters.is_multiple_of(2);
    even.then(|| {
        format!(
            "{voters} voters tolerate no more failures than a cluster of {} does",
            voters - 1
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, voter: bool, live: bool) -> MemberStatus {
        MemberStatus {
            keys: Vec::new(),
            id: 1,
            name: name.to_owned(),
            address: format!("{name}:4510"),
            voter,
            leader: false,
            acknowledged: live.then_some(Duration::from_millis(20)),
            next_index: None,
            lag: None,
        }
    }

    #[test]
    fn who_goes_must_leave_a_majority_that_answers() {
        let three = |live: [bool; 3]| {
            let names = ["a", "b", "c"].into_iter().zip(live);
            names.map(|(n, l)| member(n, true, l)).collect::<Vec<_>>()
        };
        assert_eq!(check_majority(&three([true; 3]), "c").unwrap(), 2);
        // The dead one may go, a live one may not.
        let two = three([true, true, false]);
        assert_eq!(check_majority(&two, "c").unwrap(), 2);
        let refused = check_majority(&two, "b").unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("of the 2 remaining voters only 1 answer")
        );
        let one = [member("a", true, true), member("b", false, true)];
        assert!(check_majority(&one, "a").is_err(), "the only voter");
        assert_eq!(check_majority(&one, "b").unwrap(), 1);
    }

    #[test]
    fn a_new_member_has_a_name_and_an_address_of_its_own() {
        let members = [member("a", true, true), member("b", true, true)];
        let check = |name, address, old| {
            let checked = check_new_member(&members, name, address, old);
            checked.map_err(|e| e.to_string())
        };
        assert_eq!(check("c", "c:4510", None), Ok(()));
        assert_eq!(check("c", "b:4510", Some("b")), Ok(()));
        for (name, address, old, why) in [
            ("a b", "c:1", None, "is not a valid member name"),
            ("c", "c", None, "expected a host and a port"),
            ("a", "c:1", None, "ctl member replace a NEW ADDRESS"),
            ("c", "b:4510", None, "is the address of \"b\""),
            ("c", "c:1", Some("d"), "there is no member \"d\""),
        ] {
            let refused = check(name, address, old).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
