//! Commands about the cluster.

use super::{
    Client, CtlArgs, CtlArgumentError, CtlCommand, CtlError, error_message, tables::table, timed,
    token_output, warned, with_remarks,
};
use evergate_files::Readers;
use evergate_proto::admin::{
    AddMemberRequest, AddMemberResponse, DiagnoseRequest, DrainMemberRequest, ListGatewaysRequest,
    ListMembersRequest, Member, MemberStage, MoveGatewayRequest, PromoteMemberRequest,
    RemoveMemberRequest, RemoveMemberResponse, SetMemberAddressRequest, Severity,
};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tonic::Status;

/// `evergate ctl member`
#[derive(Debug, clap::Subcommand)]
pub(super) enum MemberCommand {
    /// Print a single-use token with which any host can run `evergate join`
    Invite {
        /// Make the token for an arbiter, which gets none of the cluster's keys
        #[arg(long)]
        arbiter: bool,
        /// Add the member as a non-voting learner
        #[arg(long, conflicts_with = "arbiter")]
        learner: bool,
        /// Token lifetime, such as 30m or 1d; one hour by default
        #[arg(long, value_parser = duration)]
        valid_for: Option<Duration>,
        /// Write the token to this file; - is standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Create a single-use join token for a new member of this name
    Add {
        /// The member's name, as in its certificate
        name: String,
        /// Address for other members to connect to: host and port
        address: String,
        /// Add the member as a non-voting learner
        #[arg(long)]
        learner: bool,
        /// Token lifetime, such as 30m or 1d; one hour by default
        #[arg(long, value_parser = duration)]
        valid_for: Option<Duration>,
        /// Write the token to this file, in a mode that a member accepts; - is standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Promote a learner to voter and wait for completion
    Promote {
        /// The member
        name: String,
    },
    /// Change the address of a member that is stopped
    SetAddress {
        /// The member
        name: String,
        /// Host and port for each path, with commas between them, as in the member's `listen`
        address: String,
    },
    /// Drain and remove a member, or withdraw its token, and wait for completion
    Remove {
        /// The member
        name: String,
        /// Remove the member even if no other member takes its gateways
        #[arg(long)]
        force: bool,
    },
    /// Remove a stolen member, void all tokens and devices, and list the secrets to replace
    Compromised {
        /// The member, which may have been removed already
        name: String,
        /// Confirm that all tunnels end, and that all users need new passwords and devices
        #[arg(long, required = true)]
        yes: bool,
        /// Accept a name that the cluster does not know, or has declared compromised already
        #[arg(long)]
        force: bool,
    },
    /// Create a join token for a new member that replaces an existing one
    Replace {
        /// The member to replace
        old: String,
        /// Name of the new member
        new: String,
        /// Address of the new member: host and port
        address: String,
        /// Token lifetime, such as 30m or 1d; one hour by default
        #[arg(long, value_parser = duration)]
        valid_for: Option<Duration>,
        /// Write the token to this file, in a mode that a member accepts; - is standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

/// Parses a lifetime of at least a second.
pub(super) fn duration(text: &str) -> Result<Duration, CtlArgumentError> {
    let read = evergate_config::duration(text)?;
    match read.as_secs() {
        0 => Err(CtlArgumentError::TooShort),
        _ => Ok(read),
    }
}

async fn member(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &MemberCommand,
) -> Result<String, Status> {
    match command {
        MemberCommand::Invite {
            arbiter,
            learner,
            valid_for,
            out,
        } => {
            let request = AddMemberRequest {
                arbiter: *arbiter,
                learner: *learner,
                valid_for: valid_for.map_or(0, |d| d.as_secs()),
                ..AddMemberRequest::default()
            };
            add(client, arguments, request, out.as_deref()).await
        }
        MemberCommand::Add {
            name,
            address,
            learner,
            valid_for,
            out,
        } => {
            let request = AddMemberRequest {
                name: name.clone(),
                address: address.clone(),
                learner: *learner,
                valid_for: valid_for.map_or(0, |d| d.as_secs()),
                ..AddMemberRequest::default()
            };
            add(client, arguments, request, out.as_deref()).await
        }
        MemberCommand::Replace {
            old,
            new,
            address,
            valid_for,
            out,
        } => {
            let request = AddMemberRequest {
                name: new.clone(),
                address: address.clone(),
                learner: false,
                valid_for: valid_for.map_or(0, |d| d.as_secs()),
                replaces: old.clone(),
                arbiter: false,
            };
            add(client, arguments, request, out.as_deref()).await
        }
        MemberCommand::Promote { name } => {
            let request = PromoteMemberRequest { name: name.clone() };
            let done = client.promote_member(timed(arguments, request)).await?;
            let warnings = &done.get_ref().warnings;
            let text = with_remarks(arguments, format!("{name} votes\n"), &warned(warnings));
            Ok(arguments.show(done.get_ref(), text))
        }
        MemberCommand::SetAddress { name, address } => {
            let request = SetMemberAddressRequest {
                name: name.clone(),
                address: address.clone(),
            };
            let done = client.set_member_address(timed(arguments, request)).await?;
            Ok(arguments.show(done.get_ref(), format!("{name} is expected at {address}\n")))
        }
        MemberCommand::Remove { name, force } => remove(client, arguments, name, *force).await,
        MemberCommand::Compromised {
            name,
            force,
            yes: _,
        } => super::compromise::declare(client, arguments, name, *force).await,
    }
}

async fn remove(
    client: &mut Client,
    arguments: &CtlArgs,
    name: &str,
    force: bool,
) -> Result<String, Status> {
    let request = RemoveMemberRequest {
        name: name.to_owned(),
        force,
    };
    let done = client.remove_member(timed(arguments, request)).await?;
    let RemoveMemberResponse {
        moved,
        withdrawn,
        warnings,
        known_secrets,
    } = done.get_ref().clone();
    let mut text = match withdrawn {
        true => format!("the token for {name} was revoked\n"),
        false => format!("{name} is removed, {moved} gateways moved\n"),
    };
    if !known_secrets.is_empty() {
        let list = known_secrets.join("\n- ");
        text += &format!(
            "The host still knows:\n- {list}\nRun `evergate reset` there. If you cannot trust it, run `ctl member compromised {name}`.\n"
        );
    } else if !withdrawn {
        text += "The host knows none of the cluster's secrets.\n";
    }
    let text = with_remarks(arguments, text, &warned(&warnings));
    Ok(arguments.show(done.get_ref(), text))
}

/// Requests a join token. Standard output holds only the token, so that it can go to a file.
async fn add(
    client: &mut Client,
    arguments: &CtlArgs,
    request: AddMemberRequest,
    out: Option<&Path>,
) -> Result<String, Status> {
    let made = client.add_member(timed(arguments, request)).await?;
    let AddMemberResponse { token, warnings } = made.get_ref().clone();
    let text = token_output(arguments, &token, made.get_ref(), out, Readers::Service)?;
    Ok(with_remarks(arguments, text, &warned(&warnings)))
}

/// Runs a cluster command.
pub(super) async fn call(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    match &arguments.command {
        CtlCommand::Members => members(client, arguments).await,
        CtlCommand::Member(command) => member(client, arguments, command).await,
        CtlCommand::Gateways => gateways(client, arguments).await,
        CtlCommand::Move { gateway, member } => {
            move_gateway(client, arguments, gateway, member).await
        }
        CtlCommand::Drain(wanted) => match &wanted.member {
            Some(member) if !wanted.redirect => drain(client, arguments, member, wanted.undo).await,
            _ => super::redirect::drain(client, arguments, wanted).await,
        },
        _ => Err(Status::internal("not a cluster command")),
    }
}

/// A member's role in the cluster, in a word.
pub(super) fn role(m: &Member) -> &'static str {
    match (m.leader, m.voter, m.stage()) {
        (true, ..) => "leader",
        (false, _, MemberStage::Leaving) => "leaving",
        (false, true, _) if m.arbiter => "arbiter",
        (false, true, _) => "follower",
        (false, false, MemberStage::Invited | MemberStage::Joining | MemberStage::Stopped) => {
            stage(m.stage())
        }
        (false, false, _) => "learner",
    }
}

async fn members(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let request = timed(arguments, ListMembersRequest {});
    let all = client.list_members(request).await?.into_inner().members;
    let rows = all.iter().map(|m| {
        let heard = m
            .acknowledged_ms
            .map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms ago"));
        let draining = if m.draining { "draining" } else { "" };
        [
            m.name.clone(),
            m.address.clone(),
            role(m).to_owned(),
            m.gateways.to_string(),
            heard,
            m.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            shown(&m.zone),
            if m.arbiter {
                shown("")
            } else {
                m.weight.to_string()
            },
            m.ike_sas.to_string(),
            m.setups_per_second.to_string(),
            m.megabits_per_second.to_string(),
            format!("{} %", m.cpu_percent),
            draining.to_owned(),
        ]
    });
    let head = [
        "MEMBER", "ADDRESS", "ROLE", "GATEWAYS", "HEARD", "LAG", "ZONE", "WEIGHT", "IKE", "NEW/S",
        "MBIT/S", "CPU", "",
    ];
    Ok(arguments.show_all(&all, table(head, rows.collect())))
}

fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
        Severity::Info | Severity::Unspecified => "info",
    }
}

/// Returns the doctor's report, as [`CtlError::Unhealthy`] if it has an error.
pub(super) async fn doctor(client: &mut Client, arguments: &CtlArgs) -> Result<String, CtlError> {
    let told = client.diagnose(timed(arguments, DiagnoseRequest {})).await;
    let told = told.map_err(|s| error_message(arguments, &s))?.into_inner();
    let is_outage = told
        .traffic
        .as_ref()
        .is_some_and(|t| t.passing == Some(false));
    let has_error = is_outage
        || told
            .findings
            .iter()
            .any(|f| f.severity() == Severity::Error);
    let line = |f: &evergate_proto::admin::Finding| {
        let who = if f.member.is_empty() {
            "cluster"
        } else {
            &f.member
        };
        let mut line = format!(
            "{}: {who}: {}: {}\n",
            severity(f.severity()),
            f.subject,
            f.text
        );
        if f.severity() == Severity::Error && !f.remedy.is_empty() {
            line += &format!("  {}\n", f.remedy);
        }
        line
    };
    let findings: String = told.findings.iter().map(line).collect();
    let examined = told.members.join(", ");
    let mut text = String::from_iter(told.traffic.iter().map(|t| format!("{}\n", t.text)));
    text += &match told.findings.iter().all(|f| f.severity() == Severity::Info) {
        true if !is_outage => {
            format!("nothing is wrong in what was examined: {examined}\n{findings}")
        }
        _ => format!("{findings}examined: {examined}\n"),
    };
    text.extend(
        told.unexamined
            .iter()
            .map(|what| format!("not examined: {what}\n")),
    );
    text += &match told.backup_age_ms {
        Some(age) => format!("the last backup is {} old\n", super::tables::duration(age)),
        None => "no backup is known to this member\n".to_owned(),
    };
    text.extend(told.lease.as_ref().map(|l| {
        let advice = match l.recommended_ms == l.lease_ms {
            true => format!("the lease of {} ms is as recommended", l.lease_ms),
            false => format!(
                "recommended: lease = \"{}ms\" (now {} ms)",
                l.recommended_ms, l.lease_ms
            ),
        };
        let observed = super::tables::duration(l.observed_seconds.saturating_mul(1000));
        let delay = l.longest_delay_ms;
        let member = &l.member;
        format!("{advice}; in {observed}, renewals were at most {delay} ms late, at {member}\n")
    }));
    let report = arguments.show(&told, text);
    match has_error {
        true => Err(CtlError::Unhealthy(report)),
        false => Ok(report),
    }
}

fn shown(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

/// Returns the label of a membership stage.
fn stage(stage: MemberStage) -> &'static str {
    match stage {
        MemberStage::Unspecified => "in",
        MemberStage::Invited => "invited",
        MemberStage::Joining => "joining",
        MemberStage::Stopped => "stopped",
        MemberStage::Leaving => "leaving",
    }
}

async fn gateways(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let request = timed(arguments, ListGatewaysRequest {});
    let all = client.list_gateways(request).await?.into_inner().gateways;
    let rows = all.iter().map(|g| {
        let outer = g.outer.join(" ") + if g.shared { " (shared)" } else { "" };
        [
            shown(&g.name),
            shown(&g.member),
            g.epoch.to_string(),
            g.ike_sas.to_string(),
            g.children.to_string(),
            [outer, g.inner.join(" ")].join("  "),
        ]
    });
    let head = ["GATEWAY", "MEMBER", "EPOCH", "IKE", "CHILD", "ADDRESSES"];
    let mut text = table(head, rows.collect());
    // The table shows assignments, which stay during an outage.
    if !arguments.json
        && let Some(traffic) = super::observed::summary(client.clone(), arguments).await
        && traffic.passing == Some(false)
    {
        text += &format!("\n{}\n", traffic.text);
    }
    Ok(arguments.show_all(&all, text))
}

async fn move_gateway(
    client: &mut Client,
    arguments: &CtlArgs,
    gateway: &str,
    member: &str,
) -> Result<String, Status> {
    let request = MoveGatewayRequest {
        gateway: gateway.to_owned(),
        member: member.to_owned(),
    };
    let moved = client.move_gateway(timed(arguments, request)).await?;
    let epoch = moved.get_ref().epoch;
    let line = format!("gateway {gateway} is owned by {member}, in epoch {epoch}\n");
    Ok(arguments.show(moved.get_ref(), line))
}

async fn drain(
    client: &mut Client,
    arguments: &CtlArgs,
    member: &str,
    undo: bool,
) -> Result<String, Status> {
    let request = DrainMemberRequest {
        member: member.to_owned(),
        undo,
        until_restart: false,
    };
    let drained = client.drain_member(timed(arguments, request)).await?;
    let moved = drained.get_ref().moved;
    let line = if undo {
        format!("{member} may have gateways again\n")
    } else {
        format!("{member} has no gateways any more, {moved} moved\n")
    };
    Ok(arguments.show(drained.get_ref(), line))
}
