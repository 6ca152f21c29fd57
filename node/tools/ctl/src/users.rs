//! `evergate ctl user`: the users of the cluster.

use super::{
    Client, CtlArgs,
    error::CtlError,
    error_message,
    listed::{collect, listed, moment, parse_moment},
    losses,
    people::{self, PersonCommand},
    timed, warned, warnings_of, with_remarks,
};
use crate::password;
use evergate_proto::admin::{
    AddUserRequest, ApplyConfigResponse, ListUsersRequest, RemoveUserRequest, Replacement,
    UpdateUserRequest, User,
};
use evergate_text::show::now;
use std::{net::IpAddr, path::PathBuf};
use tonic::Status;

/// Follows the confirmation for a name that was unknown, since it may be misspelt.
const NO_ENTRY: &str = "; there was no such user, but certificates, keys and RADIUS logins of that name are refused now";

#[derive(Debug, clap::Subcommand)]
pub(super) enum UserCommand {
    /// Add a user; the password is asked for, or read from standard input
    Add {
        /// The user's name
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        /// Add a user who logs in only with a certificate
        #[arg(long, conflicts_with = "password_file")]
        no_password: bool,
        #[command(flatten)]
        grants: Grants,
    },
    /// Give a user a new password
    Passwd {
        /// The user's name
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Replace a user's groups, fixed addresses or expiry
    Set {
        /// The user's name
        name: String,
        #[command(flatten)]
        grants: Grants,
        /// Take the user out of all groups
        #[arg(long, conflicts_with = "group")]
        no_groups: bool,
        /// Take the user's fixed addresses away
        #[arg(long, conflicts_with = "address")]
        no_addresses: bool,
    },
    /// Disconnect a user, and refuse the user's password, certificates and keys
    Disable {
        /// The user's name
        name: String,
    },
    /// Let a disabled or suspended user log in again
    Enable {
        /// The user's name
        name: String,
    },
    /// Disconnect and remove a user, and refuse the user's certificates and keys from now on
    Remove {
        /// The user's name
        name: String,
    },
    /// Forget that a user was removed: the user's certificates and keys are accepted again
    Forget {
        /// The user's name
        name: String,
    },
    #[command(flatten)]
    Person(PersonCommand),
    /// List the users, with those of the configuration and the removed ones
    List {
        /// Only users in this group
        #[arg(long)]
        group: Option<String>,
        /// Only users whose name or a group contains this text, whatever its case
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// Show at most this many users
        #[arg(long)]
        limit: Option<u32>,
        /// Only later names, for the next page
        #[arg(long)]
        after: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct PasswordArgs {
    /// Read the password from this file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl PasswordArgs {
    fn read(&self) -> Result<String, CtlError> {
        let read = password::obtain(self.password_file.as_deref());
        let mut password = read.map_err(|cause| CtlError::file("read", "the password", cause))?;
        Ok(std::mem::take(&mut *password))
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct Grants {
    /// A group of the user; may be repeated
    #[arg(long, value_delimiter = ',')]
    group: Vec<String>,
    /// A fixed virtual address, at most one of each family
    #[arg(long, value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// Disconnect and refuse the user from the start of this day in UTC (2027-03-01), from this
    /// time (2027-03-01T18:00+01:00), or "never"
    #[arg(long, value_name = "DATE", value_parser = parse_expiry)]
    expires: Option<u64>,
}

/// Reads an expiry as the API has it: 0 stands for never.
fn parse_expiry(text: &str) -> Result<u64, &'static str> {
    match text {
        "never" => Ok(0),
        _ => parse_moment(text).map(|unix_ms| unix_ms.max(1)),
    }
}

impl Grants {
    fn addresses(&self) -> Vec<String> {
        self.address.iter().map(ToString::to_string).collect()
    }
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &UserCommand,
) -> Result<String, CtlError> {
    let called = match command.call()? {
        Call::Add(request) => {
            let added = client.add_user(timed(arguments, request)).await;
            added.map(|user| done(arguments, user.get_ref(), "is added"))
        }
        Call::Update(request, what) => {
            let updated = client.update_user(timed(arguments, request)).await;
            updated.map(|user| done(arguments, user.get_ref(), what))
        }
        Call::Remove(request) => {
            let name = request.name.clone();
            let forget = request.forget;
            let removed = client.remove_user(timed(arguments, request)).await;
            removed.map(|response| {
                let known = response.get_ref().known;
                let what = if forget { "forgotten" } else { "removed" };
                let note = if known { "" } else { NO_ENTRY };
                let applied = response.get_ref().applied.as_ref();
                let lines = format!("user {name} is {what}{note}\n") + &effects(applied);
                let result = arguments.show(response.get_ref(), lines);
                with_remarks(arguments, result, &warned(&warnings_of(applied)))
            })
        }
        Call::Person(command) => people::run(client, arguments, &command).await,
        Call::List(request) => list(client, arguments, request).await,
    };
    called.map_err(|status| error_message(arguments, &status))
}

/// The call that a command makes.
enum Call {
    Add(AddUserRequest),
    /// An update, with the text that confirms it.
    Update(UpdateUserRequest, &'static str),
    Remove(RemoveUserRequest),
    List(ListUsersRequest),
    Person(PersonCommand),
}

impl Call {
    fn update(name: &str, what: &'static str, change: impl FnOnce(&mut UpdateUserRequest)) -> Self {
        let mut request = UpdateUserRequest {
            name: name.to_owned(),
            ..UpdateUserRequest::default()
        };
        change(&mut request);
        Self::Update(request, what)
    }
}

impl UserCommand {
    /// Reads the password, if one is needed, and makes the request.
    fn call(&self) -> Result<Call, CtlError> {
        Ok(match self {
            Self::Add {
                name,
                password,
                no_password,
                grants,
            } => Call::Add(AddUserRequest {
                name: name.clone(),
                password: (!no_password).then(|| password.read()).transpose()?,
                groups: grants.group.clone(),
                addresses: grants.addresses(),
                expires_at_ms: grants.expires.filter(|unix_ms| *unix_ms != 0),
            }),
            Self::Passwd { name, password } => {
                let password = Some(password.read()?);
                Call::update(name, "has a new password", |r| r.password = password)
            }
            Self::Set {
                name,
                grants,
                no_groups,
                no_addresses,
            } => {
                let groups = replacement(grants.group.clone(), *no_groups);
                let addresses = replacement(grants.addresses(), *no_addresses);
                if groups.is_none() && addresses.is_none() && grants.expires.is_none() {
                    return Err(CtlError::Usage(
                        "nothing to set: use --group, --address or --expires",
                    ));
                }
                Call::update(name, "is changed", |r| {
                    (r.groups, r.addresses) = (groups, addresses);
                    r.expires_at_ms = grants.expires;
                })
            }
            Self::Disable { name } => Call::update(name, DISABLED, |r| r.disabled = Some(true)),
            Self::Enable { name } => Call::update(name, "is enabled", |r| r.disabled = Some(false)),
            Self::Remove { name } | Self::Forget { name } => Call::Remove(RemoveUserRequest {
                name: name.clone(),
                forget: matches!(self, Self::Forget { .. }),
            }),
            Self::Person(command) => Call::Person(command.clone()),
            Self::List {
                group,
                search,
                limit,
                after,
            } => Call::List(ListUsersRequest {
                group: group.clone(),
                search: search.clone().unwrap_or_default(),
                page_size: limit.unwrap_or(0),
                after: after.clone(),
                name: None,
            }),
        })
    }
}

/// A new list, if there are items or it is to be emptied.
fn replacement(items: Vec<String>, is_emptied: bool) -> Option<Replacement> {
    (is_emptied || !items.is_empty()).then_some(Replacement { items })
}

/// The outcome of `user disable`. It suspends a user of the configuration, whose entry it leaves.
const DISABLED: &str = "is disabled";

fn done(arguments: &CtlArgs, user: &User, what: &str) -> String {
    let name = &user.name;
    let note = if user.suspended && what == DISABLED {
        format!(": the user is listed as suspended until `ctl user enable {name}`")
    } else if user.suspended {
        format!(
            ", and is suspended: the user has lost a connection, and would get one with other \
             networks; `ctl user enable {name}` accepts that"
        )
    } else if user.added && user.disabled {
        NO_ENTRY.to_owned()
    } else {
        String::new()
    };
    let applied = user.applied.as_ref();
    let lines = format!("user {name} {what}{note}\n") + &effects(applied);
    let result = arguments.show(user, lines);
    with_remarks(arguments, result, &warned(&warnings_of(applied)))
}

/// A line for each effect of a change of a user, and for each SA that it ends.
pub(super) fn effects(applied: Option<&ApplyConfigResponse>) -> String {
    applied.map_or_else(String::new, |done| losses::text(done, false))
}

fn state(user: &User) -> &'static str {
    match (user.removed, user.disabled, user.suspended) {
        (true, ..) => "removed",
        (_, true, _) => "disabled",
        (_, _, true) => "suspended",
        _ if user.expires_at_ms.is_some_and(|at| at <= now()) => "expired",
        _ => "enabled",
    }
}

async fn list(
    client: &mut Client,
    arguments: &CtlArgs,
    request: ListUsersRequest,
) -> Result<String, Status> {
    let all = collect(client.list_users(timed(arguments, request)).await?).await?;
    let head = [
        "USER",
        "STATE",
        "PASSWORD",
        "GROUPS",
        "ADDRESSES",
        "FROM",
        "EXPIRES",
        "LAST LOGIN",
    ];
    let row = |user: &User| {
        let word = |so: bool, yes: &str, no: &str| if so { yes } else { no }.to_owned();
        [
            user.name.clone(),
            state(user).to_owned(),
            word(user.has_password, "yes", "no"),
            word(user.groups.is_empty(), "-", &user.groups.join(",")),
            word(user.addresses.is_empty(), "-", &user.addresses.join(",")),
            word(
                user.removed,
                "-",
                &word(user.configured, "configuration", "ctl"),
            ),
            user.expires_at_ms.map_or_else(|| "-".to_owned(), moment),
            user.last_login_ms.map_or_else(|| "-".to_owned(), moment),
        ]
    };
    Ok(listed(arguments, &all, head, row))
}
