//! `evergate ctl upgrade`: the members' releases, and the last step of an upgrade.

use super::{Client, CtlArgs, tables::table, timed};
use evergate_proto::admin::{
    FinalizeUpgradeRequest, GetUpgradeStatusRequest, MemberRelease, UpgradeStatus,
};
use tonic::Status;

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    finalize: bool,
) -> Result<String, Status> {
    let answer = if finalize {
        let request = timed(arguments, FinalizeUpgradeRequest {});
        client.finalize_upgrade(request).await?
    } else {
        let request = timed(arguments, GetUpgradeStatusRequest {});
        client.get_upgrade_status(request).await?
    };
    let status = answer.into_inner();
    Ok(arguments.show(&status, text(&status)))
}

fn text(status: &UpgradeStatus) -> String {
    let row = |m: &MemberRelease| {
        let (release, format) = match m.release.is_empty() {
            true => ("-".to_owned(), "-".to_owned()),
            false => (m.release.clone(), m.format_version.to_string()),
        };
        [m.member.clone(), release, format]
    };
    let rows = status.members.iter().map(row).collect();
    let step = match status.next_step.as_str() {
        "" => "nothing is left to do",
        step => step,
    };
    format!(
        "{}the cluster uses format {}\n{step}\n",
        table(["MEMBER", "RELEASE", "FORMAT"], rows),
        status.format_version
    )
}
