//! Roles and API tokens.

use crate::harness::{Caller, Member, Result, Setup, pass, refused, scenario, secs, until};
use anyhow::ensure;
use evergate_proto::admin::{
    CreateTokenRequest, DiagnoseRequest, GetCallerRequest, ListAuditEntriesRequest, Role,
};
use tonic::Status;

fn create_token(at: Member, name: &str, role: Role, valid_for: u64) -> Result<String> {
    let request = CreateTokenRequest {
        name: name.to_owned(),
        role: role.into(),
        valid_for,
    };
    Ok(at.call(async |api| api.create_token(request).await)?.token)
}

fn role_of(caller: &Caller) -> Result<Role, Status> {
    let told = caller.call(async |api| api.get_caller(GetCallerRequest {}).await)?;
    Ok(told.role())
}

#[test]
fn a_token_has_its_role_at_another_member_until_it_expires() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start_founders()?;
        let [m1, m2, m3] = cluster.hosts();
        let reader = m2.bearer(&create_token(m1, "robot", Role::Reader, 5)?);
        ensure!(until(secs(1), "m2 knows the token", || Ok(role_of(&reader)?))? == Role::Reader);
        let diagnosed = reader.call(async |api| api.diagnose(DiagnoseRequest {}).await);
        refused(diagnosed, "needs the role operator")?;
        until(secs(3), "the refusal is in the audit log", || {
            let request = ListAuditEntriesRequest::default();
            let all = m3.list(async |api| api.list_audit_entries(request).await)?;
            let mut calls = all.iter().map(|entry| (&*entry.call, &*entry.caller));
            ensure!(calls.any(|c| c == ("Diagnose", "token robot")), "{all:?}");
            Ok(())
        })?;
        pass(secs(5));
        refused(role_of(&reader), "has expired")
    })
}
