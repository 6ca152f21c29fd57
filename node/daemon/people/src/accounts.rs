//! The operators' calls on the people of the portal, and the view of a person that operators and
//! the portal share.

use crate::{
    admission::{Admission, Admissions},
    codes,
    tokens::TokenKind,
    users,
};
use evergate_api::{AdminError, commit, search::Search, walk};
use evergate_gateway::clock::ClusterClock;
use evergate_handle::MemberHandle;
use evergate_ike::record::{AnyPhase, Record};
use evergate_model::{
    UnixMillis,
    portal::Portal,
    rights::{Way, inbound},
    selector::TrafficSelector,
};
use evergate_proto::admin::{
    self, AddUserRequest, ApproveDeviceRequest, Device, EndSignInRequest, EndSignInResponse,
    InviteUserRequest, InviteUserResponse, ListDevicesRequest, Person, PersonTunnel,
    RemoveDeviceRequest, RemoveDeviceResponse,
};
use evergate_state::{Account, Command, Invitation, PeopleCommand, Restriction, State};
use futures::{Stream, StreamExt, future::ready, stream};
use std::{cmp::Reverse, time::Duration};

evergate_catalog::limits! {
    /// Longest lifetime of an invitation to the portal. Its link waits in a mailbox meanwhile.
    const MAX_INVITATION_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

    /// Tunnels of a person that are shown, and likewise destinations. They are part of one message.
    const MAX_SHOWN_OF_PERSON: usize = 64;
}

/// Lifetime of an invitation, unless the request names one.
const INVITATION_LIFETIME: Duration = Duration::from_secs(7 * 86_400);

/// The portal's settings.
pub(crate) fn portal_settings(node: &MemberHandle) -> Result<Portal, AdminError> {
    let none = "the cluster has no portal: an administrator runs `evergate ctl portal enable`";
    let portal = node.replica.read(|s| s.policy().access.portal.clone());
    portal.ok_or_else(|| AdminError::Refused(none.into()))
}

pub(crate) fn command(user: &str, change: PeopleCommand) -> Command {
    Command::ChangePeople(user.to_owned(), Box::new(change))
}

/// Makes the link with which a user sets up a local account, and adds the user if there is none.
pub async fn invite(
    node: &MemberHandle,
    request: InviteUserRequest,
) -> Result<InviteUserResponse, AdminError> {
    let name = users::name(&request.name)?;
    let url = portal_settings(node)?.url;
    let lifetime = request
        .valid_for_seconds
        .map_or(INVITATION_LIFETIME, Duration::from_secs);
    if lifetime.is_zero() || lifetime > MAX_INVITATION_LIFETIME {
        let expected = "expected a second to 30 days";
        return Err(AdminError::field("valid_for_seconds", expected));
    }
    let groups = |state: &State| state.user_entry(&name).map(|user| user.groups.clone());
    let known = node.replica.read(groups);
    let applied = match known {
        None => {
            let new = AddUserRequest {
                name: name.clone(),
                groups: request.groups,
                ..AddUserRequest::default()
            };
            users::add(node, new).await?.applied
        }
        // The same groups are accepted, so that a call can be repeated.
        Some(groups) if request.groups.is_empty() || request.groups == groups => None,
        Some(_) => {
            let problem = format!("user {name:?} exists: change the groups with `ctl user set`");
            return Err(AdminError::field("groups", problem));
        }
    };
    let clock = &node.clock;
    let (token, digest) = TokenKind::Invitation.issue(&name);
    let until = clock.now() + lifetime;
    let invitation = Invitation {
        digest,
        until,
        totp: codes::new_key(),
    };
    commit(node, command(&name, PeopleCommand::Invite(invitation))).await?;
    Ok(InviteUserResponse {
        link: format!("{url}/invitation?token={token}"),
        expires_at_ms: clock.shown(until),
        applied,
    })
}

fn device(state: &State, login: &str) -> Option<Device> {
    let device = state.enrolled_device(login)?;
    Some(Device {
        login: login.to_owned(),
        label: device.label.clone(),
        format: device.format.clone(),
        created_ms: device.created.0,
        last_login_ms: device.last_login.map(|at| at.0),
        user: device.owner.clone(),
        awaits_approval: state.awaits_approval(login),
    })
}

fn find_device(node: &MemberHandle, login: &str) -> Result<Device, AdminError> {
    let login = login.to_lowercase();
    let found = node.replica.read(|state| device(state, &login));
    found.ok_or_else(|| AdminError::NotFound(format!("there is no device {login:?}")))
}

/// The devices of all users, in the order of their login names.
pub fn list_devices(
    node: &MemberHandle,
    request: ListDevicesRequest,
) -> Result<impl Stream<Item = Device> + Send + use<>, AdminError> {
    let search = Search::new(&request.search)?;
    let read = |state: &State, after: Option<String>| -> Vec<Device> {
        let piece = state.devices_after(after.as_deref()).take(walk::PIECE);
        piece
            .filter_map(|(login, _)| device(state, login))
            .collect()
    };
    let is_wanted = move |device: &Device| {
        let names = [&device.login, &device.label, &device.user];
        (device.awaits_approval || !request.awaiting_approval)
            && names.iter().any(|name| search.finds(name))
    };
    let after = request.after.map(|after| after.to_lowercase());
    let all = walk::pieces(node.replica.clone(), after, read, |device: &Device| {
        device.login.clone()
    });
    let wanted = all
        .flat_map(stream::iter)
        .filter(move |device| ready(is_wanted(device)));
    Ok(wanted.take(walk::page(request.page_size)))
}

/// Lets a device log in. That can be repeated.
pub async fn approve_device(
    node: &MemberHandle,
    request: ApproveDeviceRequest,
) -> Result<Device, AdminError> {
    let device = find_device(node, &request.login)?;
    let change = PeopleCommand::ApproveDevice(device.login.clone());
    commit(node, command(&device.user, change)).await?;
    Ok(Device {
        awaits_approval: false,
        ..device
    })
}

/// Removes a device, which ends its tunnels.
pub async fn remove_device(
    node: &MemberHandle,
    request: RemoveDeviceRequest,
) -> Result<RemoveDeviceResponse, AdminError> {
    let Device { login, user, .. } = find_device(node, &request.login)?;
    let change = PeopleCommand::RemoveDevice { login, keep: None };
    commit(node, command(&user, change)).await?;
    Ok(RemoveDeviceResponse { user })
}

/// Ends a user's sign-in.
pub async fn end_sign_in(
    node: &MemberHandle,
    request: EndSignInRequest,
) -> Result<EndSignInResponse, AdminError> {
    let name = users::name(&request.name)?;
    let has_account = |state: &State| state.account(&name).is_some_and(|a| a.credential.is_some());
    if !node.replica.read(has_account) {
        return Err(AdminError::NotFound(format!(
            "user {name:?} has no account at the portal; `ctl user disable` blocks any user"
        )));
    }
    commit(node, command(&name, PeopleCommand::EndSignIn(None))).await?;
    Ok(EndSignInResponse {})
}

/// Voids all devices, sign-ins and local accounts.
pub async fn reset_accounts(
    node: &MemberHandle,
) -> Result<admin::ResetAccountsResponse, AdminError> {
    commit(node, Command::ResetAccounts).await?;
    Ok(admin::ResetAccountsResponse {})
}

/// A user's sign-in, quota, devices and tunnels.
pub fn get(node: &MemberHandle, name: &str) -> Result<Person, AdminError> {
    let name = users::name(name)?;
    let clock = &node.clock;
    let person = node.replica.read(|state| shown(state, &name, clock));
    person.ok_or_else(|| AdminError::NotFound(format!("there is no user {name:?}")))
}

fn shown(state: &State, name: &str, clock: &ClusterClock) -> Option<Person> {
    let groups = &state.barred_or_entry(name)?.groups;
    let now = clock.now();
    let none = Account::default();
    let account = state.account(name).unwrap_or(&none);
    let principal = &state.principal_of_user(name);
    let limits = state.access_limits(principal, groups, now);
    let devices = account.devices.iter();
    let devices = devices.filter_map(|login| device(state, login));
    let admissions = Admissions::of(state, principal, state.tunnels_of_person(name), now).current;
    let [destinations, inbound] =
        [Way::FromClient, Way::ToClient].map(|way| allowed(state, &admissions, way, now));
    let texts = |all: &[TrafficSelector]| {
        let first = all.iter().take(MAX_SHOWN_OF_PERSON);
        first.map(ToString::to_string).collect()
    };
    let records = admissions.iter().flat_map(|admission| &admission.tunnels);
    let tunnels = records.filter_map(|record| tunnel(record, clock));
    let invitation = account.invitation.as_ref().filter(|open| open.until > now);
    let grant = account.sign_in.as_ref().and_then(|s| s.grant.as_ref());
    let issuer = account.subject().map(|subject| subject.issuer.clone());
    Some(Person {
        name: name.to_owned(),
        groups: groups.clone(),
        issuer: issuer.unwrap_or_default(),
        has_account: account.credential.is_some(),
        invited_until_ms: invitation.map(|open| clock.shown(open.until)),
        fresh_until_ms: state.fresh_until(name).map(|until| clock.shown(until)),
        restriction: restriction(limits.restriction).into(),
        devices: devices.collect(),
        tunnels: tunnels.take(MAX_SHOWN_OF_PERSON).collect(),
        volume_used: state.volume_used(limits.quota, principal, now),
        monthly_volume: limits.quota.and_then(|quota| quota.monthly_volume),
        rate: limits.quota.and_then(|quota| quota.rate),
        destinations: texts(&destinations),
        has_more_destinations: destinations.len() > MAX_SHOWN_OF_PERSON,
        inbound: texts(&inbound),
        has_more_inbound: inbound.len() > MAX_SHOWN_OF_PERSON,
        unchecked: grant.is_some_and(|grant| grant.refresh_token.is_none()),
    })
}

/// The other ends of the connections that may be opened in one direction, on these connections and
/// while nothing restricts the user, by address. None is part of an earlier one, and there is at
/// most one more than is shown.
pub(crate) fn allowed(
    state: &State,
    admissions: &[Admission<'_>],
    way: Way,
    now: UnixMillis,
) -> Vec<TrafficSelector> {
    let mut all = Vec::new();
    for admission in admissions {
        let mut carried = admission.carried();
        if way == Way::ToClient {
            // Their ports are those of the other end, whereas `from` has those of the device.
            for selector in &mut carried {
                (selector.start_port, selector.end_port) = (0, u16::MAX);
            }
        }
        let who = &admission.attributes;
        if !admission.connection.access_rules {
            all.extend(carried);
            continue;
        }
        let rules = state.policy().access.rules_for(&who.principal, &who.groups);
        let rules = rules.filter(|rule| !rule.has_expired(state.calendar_time(now)));
        for rule in rules {
            let named = match way {
                Way::FromClient => rule.to.clone(),
                Way::ToClient => rule.from.iter().flat_map(inbound).collect(),
            };
            for part in named.iter().flat_map(|whole| whole.without(&rule.except)) {
                all.extend(carried.iter().filter_map(|ts| part.intersect(ts)));
            }
        }
    }
    // A selector comes before those that it contains.
    all.sort_by_key(|to| {
        let ports = (to.start_port, Reverse(to.end_port));
        (to.start, Reverse(to.end), to.protocol, ports)
    });
    let mut kept = Vec::<TrafficSelector>::new();
    for to in all {
        if kept.len() <= MAX_SHOWN_OF_PERSON && !kept.iter().any(|wider| wider.contains(&to)) {
            kept.push(to);
        }
    }
    kept
}

/// A restriction as the API has it.
pub(crate) fn restriction(restriction: Option<Restriction>) -> admin::Restriction {
    match restriction {
        None => admin::Restriction::Unspecified,
        Some(Restriction::Barred) => admin::Restriction::Barred,
        Some(Restriction::ShutOut) => admin::Restriction::ShutOut,
        Some(Restriction::SignInLapsed) => admin::Restriction::SignInLapsed,
        Some(Restriction::VolumeUsedUp) => admin::Restriction::VolumeUsedUp,
    }
}

fn tunnel(record: &Record, clock: &ClusterClock) -> Option<PersonTunnel> {
    let established = record.phase.established()?;
    let login = established.login.as_deref();
    let device = login.and_then(|login| login.enrolled_device());
    Some(PersonTunnel {
        device: device.unwrap_or_default().to_owned(),
        from: record.path.remote.ip().to_string(),
        addresses: record.peer_vips().iter().map(ToString::to_string).collect(),
        since_ms: clock.shown(established.authenticated),
    })
}
