//! The paths between members, and the single points of failure. The rules are the doctor's, but
//! the members report only what they know without work.

use super::{
    cluster_facts, failure, is_detached, progress,
    rules::{self, MemberReport},
    silent_arbiters, unix_ms,
};
use crate::{forward, history::micros, subject::Subject};
use evergate_api::AdminError;
use evergate_member::cluster::MemberContext;
use evergate_proto::{
    admin::{GetTopologyResponse, MemberPath, Severity, SinglePointOfFailure},
    forward::{
        Examination, Survey, SurveyRequest, call_reply::Result as Answer, call_request::Call,
    },
};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the topology, as far as the members that answer know it.
pub(crate) async fn get(node: &MemberContext) -> GetTopologyResponse {
    let members = node.replica.cluster().members();
    let serving = members.iter().filter(|m| !m.is_arbiter());
    let names: BTreeSet<&str> = serving.map(|m| m.name.as_str()).collect();
    let surveys = join_all(names.iter().map(|name| ask(node, name))).await;
    let mut seen: BTreeMap<String, MemberReport> = silent_arbiters(node).collect();
    let mut paths = Vec::new();
    let local_ms = unix_ms(node);
    for (name, survey) in names.iter().zip(surveys) {
        let report = match survey {
            Some(survey) => {
                paths.extend(survey.paths);
                Ok(Examination {
                    failure: survey.failure,
                    findings: survey.findings,
                    ..Examination::default()
                })
            }
            None => Err(AdminError::Unavailable(format!("{name} does not answer"))),
        };
        seen.insert((*name).to_owned(), MemberReport { report, local_ms });
    }
    let silent = seen.iter().filter(|(_, seen)| seen.report.is_err());
    let silent = silent.map(|(name, _)| name.clone()).collect();
    let single_points_of_failure = match members.len() {
        0 | 1 => vec![only_member(&node.name)],
        _ => rules::single_points_of_failure(&cluster_facts(node, &members, seen)),
    };
    GetTopologyResponse {
        paths,
        silent,
        single_points_of_failure,
    }
}

/// Returns this member's paths and faults.
pub(crate) fn survey(node: &MemberContext) -> Survey {
    let mut paths = Vec::new();
    for (to, all) in node.replica.cluster().paths() {
        paths.extend(all.iter().map(|path| MemberPath {
            from: node.name.clone(),
            to: to.clone(),
            address: path.address.clone(),
            round_trip_us: path.round_trip.map(micros),
            down: forward::is_silent(path),
        }));
    }
    let measured = progress::own(node).into_iter();
    let measured = measured.map(|(subject, severity, text)| subject.finding(severity, text));
    let links = node.coordinator.uplinks.faults().into_iter();
    let links = links.map(|fault| Subject::Link.finding(Severity::Warning, fault.to_string()));
    Survey {
        paths,
        failure: failure(node),
        findings: measured.chain(links).collect(),
    }
}

async fn ask(node: &MemberContext, member: &str) -> Option<Survey> {
    if member == node.name {
        return Some(survey(node));
    }
    if is_detached(node) {
        return None;
    }
    let answer = forward::probe(node, member, Call::Survey(SurveyRequest {})).await;
    match answer.ok()?? {
        Answer::Survey(survey) => Some(survey),
        _ => None,
    }
}

fn only_member(name: &str) -> SinglePointOfFailure {
    SinglePointOfFailure {
        kind: "member".to_owned(),
        name: name.to_owned(),
        text: format!("the failure of {name} would stop all traffic: it is the only member"),
        remedy: "Run a cluster of three members, or of two members and an arbiter.".to_owned(),
    }
}
