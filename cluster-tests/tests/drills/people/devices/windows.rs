//! PowerShell runs the scripts for Windows.

use super::{LeaderView, TESTS, TITLE};
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::process::run;
use serde_json::Value;

#[drill(everything)]
fn powershell_runs_the_profile_of_each_login() -> Result<()> {
    let powershell = run(&[&format!("{TESTS}/scripts/powershell")])?;
    let office = LeaderView::start()?;
    let by_eap = "--user dave@example.org --certificate pki/users/dave@example.org.pem";
    for (options, place, expected) in [
        // The code that saves the password compiles, and fails only for want of Windows.
        (
            "--user carol --password-file password",
            "/warnings",
            r#"Exception calling "Save""#,
        ),
        (
            "--user carol --connect on-demand --trusted-domain lan.example",
            "/Add-VpnConnectionTriggerDnsConfiguration/0/DnsIPAddress",
            "10.10.2.53",
        ),
        (
            by_eap,
            "/Add-VpnConnection/0/EapConfigXmlStream",
            "XmlDocument",
        ),
        (
            &format!("{by_eap} --connection machines"),
            "/Import-PfxCertificate/0/CertStoreLocation",
            "LocalMachine",
        ),
    ] {
        let said = office.run(&format!(
            r#"script=$(evergate ctl profile --format windows --force --title "$(cat title)" {options})
            export HOME=$PWD POWERSHELL_TELEMETRY_OPTOUT=1 DOTNET_ROOT=$(dirname {0})/../lib/dotnet
            unshare --net {0} -NoProfile -File {TESTS}/devices/cmdlets.ps1 "$script""#,
            powershell.trim()
        ))?;
        let calls: Value =
            serde_json::from_str(said.lines().last().unwrap_or_default()).context(said)?;
        for (place, expected) in [
            ("/root", "Example VPN"),
            ("/Add-VpnConnection/0/Name", TITLE),
            (
                "/Add-VpnConnectionRoute/0/DestinationPrefix",
                "10.10.2.0/24",
            ),
            (place, expected),
        ] {
            let found = calls.pointer(place).and_then(Value::as_str);
            ensure!(
                found.is_some_and(|text| text.contains(expected)),
                "{place}: {calls}"
            );
        }
    }
    office.finish();
    Ok(())
}
