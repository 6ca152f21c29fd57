//! The Helm chart, rendered by Helm 3 and 4 and judged by a real API server.
//! `cluster-tests/scripts/chart` does the work, and `cargo xtask kubernetes` runs the chart's pods.

use evergate_cluster_tests::{Result, member::binary, process::run};

#[drill(long)]
fn good_values_give_valid_objects_and_bad_ones_a_sentence() -> Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/chart");
    let evergate = binary()?;
    // Installing them needs the machine's network.
    run(&[concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/scripts/kubernetes-tools"
    )])?;
    // The API server gets a loopback of its own, and ends with this process.
    let alone = "setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child";
    let mut command: Vec<&str> = alone.split(' ').collect();
    command.extend(["sh", "-ec", r#"ip link set lo up; "$0" "$1""#]);
    command.extend([script, &evergate]);
    eprint!("{}", run(&command)?);
    Ok(())
}
