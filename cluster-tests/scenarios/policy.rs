//! Changes of the policy.

use crate::harness::{Result, Setup, pass, scenario, secs, until};
use anyhow::ensure;
use evergate_proto::admin::{ApplyConfigRequest, ListRevisionsRequest};

#[test]
fn the_rollback_of_an_unconfirmed_change_waits_for_a_majority() -> Result<()> {
    let setup = Setup {
        has_arbiter: true,
        ..Setup::default()
    };
    scenario(setup, |cluster| {
        let tunnel = cluster.start()?;
        let [m1, m2, arbiter] = cluster.hosts();
        let request = ApplyConfigRequest {
            toml: "[retransmit]\ntries = 5".to_owned(),
            confirm_within_seconds: 5,
            ..ApplyConfigRequest::default()
        };
        let applied = m1.call(async |api| api.apply_config(request).await)?;
        pass(secs(1));
        m1.power_off();
        arbiter.power_off();
        pass(secs(10));
        ensure!(m2.status()?.policy_version == applied.version);

        arbiter.start()?;
        until(secs(10), "the change is rolled back", || {
            let listed = m2.call(async |api| api.list_revisions(ListRevisionsRequest {}).await)?;
            let newest = &listed.revisions[0];
            ensure!(newest.author.contains("rollback"), "{newest:?}");
            Ok(())
        })?;
        cluster.keeps(&tunnel)
    })
}
