//! The diagnosis of a member that has not started, from its configuration file, its host and the
//! ports of the other members.

use super::{own::truncated, space};
use crate::{
    check::check_host_environment,
    subject::{Subject, severity},
};
use evergate_config::{Config, review};
use evergate_gateway::clock::calendar;
use evergate_member::waiting;
use evergate_proto::admin::{DiagnoseResponse, Finding, Severity, TrafficSummary};
use std::{cmp::Reverse, sync::Arc};

/// Examines the member of this configuration.
pub(crate) async fn diagnose_start(config: Arc<Config>) -> DiagnoseResponse {
    let own = config.member.as_ref().map(|member| member.name.clone());
    let own = own.unwrap_or_default();
    let (subject, why) = awaited(&own, &config).await;
    let text = format!("the member has not started and serves nothing: it is {why}");
    let mut findings = vec![subject.finding(Severity::Error, text)];
    findings.extend(
        evergate_api::blocking(move || local(&config))
            .await
            .unwrap_or_default(),
    );
    findings.iter_mut().for_each(|f| f.member.clone_from(&own));
    findings.sort_by_key(|finding| Reverse(finding.severity));
    DiagnoseResponse {
        findings,
        members: vec![own],
        lease: None,
        backup_age_ms: None,
        traffic: Some(TrafficSummary {
            passing: None,
            text: "this member carries no traffic; ask another member about the cluster".into(),
        }),
        unexamined: Vec::new(),
    }
}

/// Describes what the start waits for.
async fn awaited(own: &str, config: &Config) -> (Subject, String) {
    if let Some(member) = &config.member
        && let Some(why) = waiting::lack_of_room(&member.state_dir).await
    {
        return (Subject::Disk, why);
    }
    let why = match (&config.member, &config.cluster) {
        (Some(member), Some(cluster)) => {
            waiting::diagnosis(member, cluster, &waiting::absent(own, cluster).await)
        }
        _ => "reading its state".to_owned(),
    };
    (Subject::Quorum, why)
}

/// Returns the problems with the host, the disk and the policy in the file.
fn local(config: &Config) -> Vec<Finding> {
    let Some(member) = &config.member else {
        return Vec::new();
    };
    let mut found = check_host_environment(config, member);
    let disk = super::rules::nearly_full(space(&member.state_dir));
    found.extend(disk.map(|text| Subject::Disk.finding(Severity::Warning, text)));
    let concerns = review::policy(&config.policy, calendar()).into_iter();
    let concerns = truncated(concerns.map(|c| (severity(c.severity), c.text)).collect());
    found.extend(concerns.map(|(severity, text)| Subject::File.finding(severity, text)));
    found
}
