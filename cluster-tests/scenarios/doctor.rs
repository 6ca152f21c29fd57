//! Findings of the doctor.

use crate::harness::{G, Result, Setup, scenario, secs};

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
