//! The commands of `evergate ctl user` that are about the portal: invitations, sign-ins and
//! devices.

use super::{
    Client, CtlArgs, cluster,
    listed::{Selection, collect, listed, moment},
    tables::table,
    timed, users, warned, warnings_of, with_remarks,
};
use evergate_proto::admin::{
    ApproveDeviceRequest, Device, EndSignInRequest, GetPersonRequest, InviteUserRequest,
    ListDevicesRequest, Person, PersonTunnel, RemoveDeviceRequest, Restriction,
};
use std::time::Duration;
use tonic::Status;

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum PersonCommand {
    /// Print a link with which a user sets a password and a second factor at the portal, once
    Invite {
        /// The user's name; the user is added if there is none
        name: String,
        /// A group of a user who is added; may be repeated
        #[arg(long, value_delimiter = ',')]
        group: Vec<String>,
        /// The link's lifetime, such as 2d; a week by default
        #[arg(long, value_parser = cluster::duration)]
        valid_for: Option<Duration>,
    },
    /// Show a user's sign-in, quota, devices and tunnels
    Show {
        /// The user's name
        name: String,
    },
    /// End a user's sign-in: the user's tunnels then reach only what signing in needs
    SignOut {
        /// The user's name
        name: String,
    },
    /// List the devices of all users
    Devices {
        /// Only devices that await approval
        #[arg(long)]
        waiting: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// Let a device log in that awaits approval
    ApproveDevice {
        /// The device's login name, as `ctl user devices` lists it
        login: String,
    },
    /// Remove a device, and end its tunnels
    RemoveDevice {
        /// The device's login name, as `ctl user devices` lists it
        login: String,
    },
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &PersonCommand,
) -> Result<String, Status> {
    match command.clone() {
        PersonCommand::Invite {
            name,
            group,
            valid_for,
        } => {
            let request = InviteUserRequest {
                name: name.clone(),
                groups: group,
                valid_for_seconds: valid_for.map(|time| time.as_secs()),
            };
            let made = client.invite_user(timed(arguments, request)).await?;
            let link = &made.get_ref().link;
            let until = made.get_ref().expires_at_ms;
            let result = arguments.show(made.get_ref(), format!("{link}\n"));
            let applied = made.get_ref().applied.as_ref();
            let remark = warned(&warnings_of(applied))
                + &users::effects(applied)
                + &format!("{name} can use this link once, until {}\n", moment(until));
            Ok(with_remarks(arguments, result, &remark))
        }
        PersonCommand::Show { name } => {
            let request = timed(arguments, GetPersonRequest { name });
            let person = client.get_person(request).await?.into_inner();
            Ok(arguments.show(&person, text(&person)))
        }
        PersonCommand::SignOut { name } => {
            let request = timed(arguments, EndSignInRequest { name: name.clone() });
            let done = client.end_sign_in(request).await?;
            let line = format!("user {name} is signed out\n");
            Ok(arguments.show(done.get_ref(), line))
        }
        PersonCommand::Devices { waiting, selection } => {
            let request = ListDevicesRequest {
                search: selection.search.unwrap_or_default(),
                awaiting_approval: waiting,
                page_size: selection.limit.unwrap_or(0),
                after: selection.after,
            };
            let all = collect(client.list_devices(timed(arguments, request)).await?).await?;
            Ok(listed(arguments, &all, DEVICE_HEAD, device_row))
        }
        PersonCommand::ApproveDevice { login } => {
            let request = timed(arguments, ApproveDeviceRequest { login });
            let device = client.approve_device(request).await?.into_inner();
            let line = format!(
                "device {} of user {} is approved\n",
                device.login, device.user
            );
            Ok(arguments.show(&device, line))
        }
        PersonCommand::RemoveDevice { login } => {
            let request = RemoveDeviceRequest {
                login: login.clone(),
            };
            let removed = client.remove_device(timed(arguments, request)).await?;
            let user = &removed.get_ref().user;
            let line = format!("device {login} of user {user} is removed\n");
            Ok(arguments.show(removed.get_ref(), line))
        }
    }
}

fn sign_in(person: &Person) -> String {
    let has_lapsed =
        [Restriction::SignInLapsed, Restriction::ShutOut].contains(&person.restriction());
    match person.fresh_until_ms.map(moment) {
        _ if !person.has_account && person.invited_until_ms.is_some() => "none yet".to_owned(),
        _ if !person.has_account => "not needed: the user has no account at the portal".to_owned(),
        None => "ended".to_owned(),
        Some(until) if has_lapsed => format!("lapsed at {until}"),
        Some(until) if person.unchecked => {
            format!("until {until}; unchecked, since the provider has issued no refresh token")
        }
        Some(until) => format!("until {until}"),
    }
}

fn text(person: &Person) -> String {
    let access = match person.restriction() {
        Restriction::Unspecified => "as the connections and their rules allow",
        Restriction::Barred => "none: the user is disabled, suspended, expired or removed",
        Restriction::ShutOut => {
            "none until the next sign-in: the last is too long ago or was reset, or the provider no longer admits the person"
        }
        Restriction::SignInLapsed => "only what signing in needs: the sign-in is not fresh",
        Restriction::VolumeUsedUp => "only what signing in needs: the volume is used up",
    };
    let allowed = person.monthly_volume.map(|bytes| format!(" of {bytes}"));
    let used = person.volume_used;
    let allowed = allowed.unwrap_or_default();
    let invitation = person.invited_until_ms.map(moment);
    let list = |items: &[String], has_more: bool| {
        Some(items.join(", ") + if has_more { " and more" } else { "" })
    };
    let lines = [
        ("user", Some(person.name.clone())),
        ("groups", Some(person.groups.join(","))),
        ("issuer", Some(person.issuer.clone())),
        ("invitation", invitation.map(|at| format!("until {at}"))),
        ("sign-in", Some(sign_in(person))),
        ("access", Some(access.to_owned())),
        (
            "destinations",
            list(&person.destinations, person.has_more_destinations),
        ),
        (
            "reached from",
            list(&person.inbound, person.has_more_inbound),
        ),
        ("volume", Some(format!("{used}{allowed} bytes this month"))),
        ("rate", person.rate.map(|rate| format!("{rate} bit/s"))),
    ];
    let mut all = String::new();
    for (name, value) in lines {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            all += &format!("{name:<14}{value}\n");
        }
    }
    if !person.devices.is_empty() {
        all += "\n";
        all += &table(DEVICE_HEAD, person.devices.iter().map(device_row).collect());
    }
    if !person.tunnels.is_empty() {
        let head = ["TUNNEL FROM", "DEVICE", "ADDRESSES", "SINCE"];
        all += "\n";
        all += &table(head, person.tunnels.iter().map(tunnel_row).collect());
    }
    all
}

const DEVICE_HEAD: [&str; 6] = ["DEVICE", "USER", "NAME", "FORMAT", "ADDED", "LAST LOGIN"];

fn device_row(device: &Device) -> [String; 6] {
    let never = if device.awaits_approval {
        "awaits approval"
    } else {
        "never"
    };
    [
        device.login.clone(),
        device.user.clone(),
        device.label.clone(),
        device.format.clone(),
        moment(device.created_ms),
        device.last_login_ms.map_or_else(|| never.into(), moment),
    ]
}

fn tunnel_row(tunnel: &PersonTunnel) -> [String; 4] {
    let device = Some(tunnel.device.as_str()).filter(|login| !login.is_empty());
    [
        tunnel.from.clone(),
        device.unwrap_or("-").to_owned(),
        tunnel.addresses.join(","),
        moment(tunnel.since_ms),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lapsed_sign_in_is_shown_with_its_time() {
        let person = Person {
            name: "alice".into(),
            has_account: true,
            fresh_until_ms: Some(1_000_000_000_000),
            restriction: Restriction::SignInLapsed.into(),
            ..Person::default()
        };
        assert!(text(&person).contains("lapsed at 2001-09-09T01:46:40Z\n"));
        assert!(!text(&person).contains("issuer"));
    }
}
