//! Commands about callers: the caller's identity, tokens, and the audit log.

use super::{
    Client, CtlArgs, cluster,
    listed::{collect, listed, moment},
    timed, token_output,
};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use evergate_files::Readers;
use evergate_proto::admin::{
    AuditEntry, CreateTokenRequest, GetCallerRequest, ListAuditEntriesRequest, ListTokensRequest,
    RevokeTokenRequest, Role, Token,
};
use std::{path::PathBuf, time::Duration};
use tonic::{Code, Status};

#[derive(Debug, clap::Subcommand)]
pub(super) enum AccessCommand {
    /// Show your identity and role, as the member sees them
    Whoami,
    /// Create, list or revoke tokens for the API
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show who has changed what
    Audit {
        /// Show only entries with a higher number
        #[arg(long, default_value_t = 0)]
        after: u64,
        /// Show only entries with a lower number
        #[arg(long)]
        before: Option<u64>,
        /// Show the newest entries first
        #[arg(long)]
        newest_first: bool,
        /// Show at most this many entries
        #[arg(long)]
        limit: Option<u32>,
    },
    /// Make the member read its keys and TLS files again and fetch CRLs anew; a standalone member
    /// also applies the policy of its file
    Reload {
        /// Apply the file even if that ends tunnels which it does not name
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum TokenCommand {
    /// Create a token, and print it once
    Create {
        /// The token's name in the audit log
        name: String,
        /// What the token may do
        #[arg(long, value_parser = role_parser())]
        role: Role,
        /// The token's lifetime, such as 12h or 90d; 30 days by default
        #[arg(long, value_parser = cluster::duration)]
        valid_for: Option<Duration>,
        /// Write the token to this file, which only its owner can read; - is standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// List the tokens
    List,
    /// Revoke a token
    Revoke {
        /// The token's name
        name: String,
    },
}

pub(super) fn role_name(role: Role) -> String {
    role.as_str_name()
        .trim_start_matches("ROLE_")
        .to_lowercase()
}

pub(super) fn role_parser() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(["reader", "operator", "administrator"]).try_map(|name| {
        Role::from_str_name(&format!("ROLE_{}", name.to_uppercase())).ok_or("no such role")
    })
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &AccessCommand,
) -> Result<String, Status> {
    match command {
        AccessCommand::Whoami => {
            let me = client
                .get_caller(timed(arguments, GetCallerRequest {}))
                .await?
                .into_inner();
            let role = role_name(me.role());
            let until = me.expires_at_ms.map(|at| format!(" until {}", moment(at)));
            let line = format!("{}: {role}{}\n", me.name, until.unwrap_or_default());
            Ok(arguments.show(&me, line))
        }
        AccessCommand::Token(command) => token(client, arguments, command).await,
        AccessCommand::Audit {
            after,
            before,
            newest_first,
            limit,
        } => {
            let request = ListAuditEntriesRequest {
                after: *after,
                before: *before,
                newest_first: *newest_first,
                page_size: limit.unwrap_or(0),
            };
            let entries =
                collect(client.list_audit_entries(timed(arguments, request)).await?).await?;
            Ok(audit(arguments, &entries))
        }
        AccessCommand::Reload { force } => {
            let request = evergate_proto::admin::ReloadCredentialsRequest { force: *force };
            let done = client.reload_credentials(timed(arguments, request)).await?;
            let policy = &done.get_ref().policy;
            let text = format!(
                "{policy}\nthe member reads its keys and TLS files again; its log shows the \
                 result\nit also asks CAs and DNS anew about the tunnels that it serves itself\n"
            );
            Ok(arguments.show(done.get_ref(), text))
        }
    }
}

async fn token(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &TokenCommand,
) -> Result<String, Status> {
    match command {
        TokenCommand::Create {
            name,
            role,
            valid_for,
            out,
        } => {
            let request = CreateTokenRequest {
                name: name.clone(),
                role: i32::from(*role),
                valid_for: valid_for.map_or(0, |d| d.as_secs()),
            };
            let made = client
                .create_token(timed(arguments, request))
                .await?
                .into_inner();
            token_output(
                arguments,
                &made.token,
                &made,
                out.as_deref(),
                Readers::Owner,
            )
        }
        TokenCommand::List => {
            let all = client
                .list_tokens(timed(arguments, ListTokensRequest {}))
                .await?;
            let head = ["TOKEN", "ROLE", "EXPIRES", "CREATED BY", "STATE"];
            let row = |t: &Token| {
                [
                    t.name.clone(),
                    role_name(t.role()),
                    moment(t.expires_at_ms),
                    t.creator.clone(),
                    t.refusal.clone().unwrap_or_else(|| "valid".into()),
                ]
            };
            Ok(listed(arguments, &all.get_ref().tokens, head, row))
        }
        TokenCommand::Revoke { name } => {
            let request = RevokeTokenRequest { name: name.clone() };
            let done = client.revoke_token(timed(arguments, request)).await?;
            let line = format!("token {name} is revoked\n");
            Ok(arguments.show(done.get_ref(), line))
        }
    }
}

fn audit(arguments: &CtlArgs, entries: &[AuditEntry]) -> String {
    let status = |e: &AuditEntry| e.code.map(|code| format!("{:?}", Code::from(code)));
    let head = [
        "NUMBER", "TIME", "MEMBER", "CALLER", "FROM", "CALL", "RESULT",
    ];
    let row = |e: &AuditEntry| {
        [
            e.number.to_string(),
            moment(e.time_ms),
            e.member.clone(),
            e.caller.clone(),
            e.from.clone(),
            format!("{} {}", e.call, e.arguments),
            status(e).map_or_else(
                || "not known".into(),
                |code| format!("{code}: {}", e.result),
            ),
        ]
    };
    listed(arguments, entries, head, row)
}
