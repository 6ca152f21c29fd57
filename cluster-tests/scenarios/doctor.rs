//! Findings of the doctor.

use crate::harness::{G, Result, Setup, scenario, secs};
use evergate_proto::admin::{BackupRecord, BackupRequest, ConfirmBackupRequest};

#[test]
fn a_member_that_hangs_is_told_from_one_that_has_crashed_and_from_a_dead_host() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start()?;
        let asked = cluster.owner(G)?;
        let [silent, _] = cluster.others(asked);
        let finding = format!(
            "error: {}: quorum: the member does not answer",
            silent.name()
        );
        asked.doctor_says(&["warning: cluster: backup: there is no usable backup"])?;
        let mut chunks = asked.list(async |api| api.backup(BackupRequest {}).await)?;
        let record = chunks.swap_remove(0).record;
        asked.call(async |api| api.confirm_backup(ConfirmBackupRequest { record }).await)?;
        asked.doctor_says(&["nothing is wrong"])?;
        silent.pause(secs(8));
        asked.doctor_says(&[&finding, "the member's process exists"])?;
        silent.kill();
        asked.doctor_says(&[&finding, "the host is up"])?;
        silent.power_off();
        asked.doctor_says(&[&finding, "the member's host is down"])?;
        silent.start()?;
        asked.doctor_says(&["nothing is wrong"])
    })
}

#[test]
fn a_backup_whose_key_no_member_has_is_not_usable() -> Result<()> {
    scenario(Setup::default(), |cluster| {
        cluster.start_founders()?;
        let asked = cluster.leader()?;
        let record = Some(BackupRecord {
            key: "0123456789abcdef".into(),
            taken_ms: 1,
            ..BackupRecord::default()
        });
        asked.call(async |api| api.confirm_backup(ConfirmBackupRequest { record }).await)?;
        asked.doctor_says(&["no usable backup: the newest needs cluster key 0123456789abcdef"])
    })
}
