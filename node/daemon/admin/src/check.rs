//! Host checks of `evergate check`: whether a member could run on this host.

use crate::{access::ApiTls, host, subject::Subject};
use anyhow::Context;
use evergate_config::{ClusterConfig, Config, MemberTable, PlaneKind};
use evergate_host::ports;
use evergate_interconnect::{TlsError, enrolment::Invitation};
use evergate_member::{own_certificate::is_issued_at_start, reload, resolver};
use evergate_ownership::paths::split;
use evergate_proto::admin::{Finding, Severity};
use evergate_store::KeyRing;
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::Path,
};

/// Lists the problems and routing changes to expect if the member ran on this host.
pub fn check_host(config: &Config, member: &MemberTable) -> Vec<String> {
    if let Some(cluster) = config.cluster.as_ref().filter(|_| config.is_arbiter()) {
        return Vec::from_iter(credentials(cluster, &member.name));
    }
    let mut found = ports::taken(&[member.ike_port, member.nat_port]);
    let others = check_host_environment(config, member).into_iter();
    found.extend(others.map(|finding| finding.text));
    let is_client = config.policy.connections.iter().any(|c| !c.vips.is_empty());
    if is_client && let Some(why) = resolver::needs_root(member.resolver) {
        found.push(format!(
            "evergate.service cannot use the DNS servers of peers: {why}"
        ));
    }
    found
}

/// Reads the files that a start needs beside the configuration: the cluster key, the TLS files and
/// the join token.
///
/// # Errors
/// For the first file with which a start as this process's user would fail.
pub fn check_start_files(config: &Config) -> anyhow::Result<()> {
    let member = config.member.as_ref();
    let member = member.context("the configuration has no [member] table")?;
    let issues = |cluster| is_issued_at_start(cluster, &member.name);
    let has_certificate = !config.cluster.as_ref().is_some_and(issues);
    if let Some(cluster) = &config.cluster {
        if has_certificate {
            reload::credentials_for_start(cluster, &member.name)?;
        }
        let token = cluster.join_token_file.as_ref();
        if let Some(file) = token.filter(|file| !cluster.join.is_empty() && file.is_file()) {
            Invitation::from_file(file)?;
        }
    }
    if config.is_arbiter() {
        return Ok(());
    }
    // A pipe gives its content only once.
    if member.key_file.is_file() || !member.key_file.exists() {
        KeyRing::from_file(&member.key_file)?;
    }
    let admin = config.admin.as_ref().filter(|_| has_certificate);
    let tls = admin.map(ApiTls::new).transpose();
    tls.map(drop)
        .context("the TLS files of [admin] are unusable")
}

/// Like `check_host`, but does not check the ports, which a starting member may have bound itself.
pub(crate) fn check_host_environment(config: &Config, member: &MemberTable) -> Vec<Finding> {
    let policy = &config.policy;
    let plane = &config.dataplane;
    let mut found = Vec::new();
    if let Err(error) = KeyRing::from_file(&member.key_file) {
        found.push(Subject::Keys.finding(Severity::Error, error.to_string()));
    }
    let unusable = config
        .cluster
        .as_ref()
        .and_then(|cluster| credentials(cluster, &member.name));
    found.extend(unusable.map(|text| Subject::Certificate.finding(Severity::Error, text)));
    let issues = |cluster| is_issued_at_start(cluster, &member.name);
    let has_certificate = !config.cluster.as_ref().is_some_and(issues);
    let admin = config.admin.as_ref().filter(|_| has_certificate);
    if let Some(Err(error)) = admin.map(ApiTls::new) {
        let text = format!("the files of [admin] cannot be used: {error:#}");
        found.push(Subject::Certificate.finding(Severity::Error, text));
    }
    if plane.kind == PlaneKind::Userspace && !Path::new("/dev/net/tun").exists() {
        let text = "there is no /dev/net/tun: the kernel lacks the module tun".to_owned();
        found.push(Subject::Kernel.finding(Severity::Error, text));
    }
    let members = members(config);
    let way = (&plane.tun[..], plane.route_table);
    let rerouted = host::reached_otherwise(policy, &members, way).into_iter();
    found.extend(rerouted.map(|text| Subject::Network.finding(Severity::Info, text)));
    let peers: Vec<(IpAddr, IpAddr)> = host::peers(policy, source).into_iter().collect();
    let mut picture = host::snapshot(policy, &plane.tun, &peers, &members);
    picture.heed_priority(plane.route_table);
    picture.ignore_routes();
    found.extend(host::evaluate(&picture, policy, &plane.tun));
    found
}

/// Returns the members' IP addresses, skipping host names.
fn members(config: &Config) -> BTreeSet<IpAddr> {
    let cluster = config.cluster.iter();
    let named = cluster.flat_map(|c| c.members.iter().map(|m| &m.address).chain(&c.join));
    let addresses = named
        .flat_map(|at| split(at))
        .filter_map(|at| at.parse().ok());
    addresses.map(|at: SocketAddr| at.ip()).collect()
}

/// Returns the source address this host uses for a destination.
fn source(to: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect((to, 500)).ok()?;
    socket.local_addr().ok().map(|at| at.ip())
}

/// Checks the member's credential files and returns the problem, if any.
fn credentials(cluster: &ClusterConfig, name: &str) -> Option<String> {
    if is_issued_at_start(cluster, name) {
        return None;
    }
    match reload::credentials(cluster) {
        Ok(_) => wrong_credentials(cluster, name),
        Err(error) => Some(format!("{error:#}")),
    }
}

/// Returns the error in credential files that are readable here, but would be unusable on any host.
pub fn wrong_credentials(cluster: &ClusterConfig, name: &str) -> Option<String> {
    let credentials = reload::credentials(cluster).ok()?;
    let wrong = credentials
        .check(name, cluster.arbiters.contains(name))
        .err()?;
    let is_out_of_date = matches!(wrong, TlsError::OutOfDate(_));
    if (cluster.ca_key.is_some() && is_out_of_date) || is_issued_at_start(cluster, name) {
        return None;
    }
    Some(reload::describe(cluster, &wrong))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_list_of_the_api_that_is_missing_is_named() {
        let text = "[member]\nname = 'm'\n[admin]\nlisten = '[::1]:2'\n\
                    ca = 'a'\ncert = 'b'\nkey = 'c'\ncrl = 'lost.crl'";
        let config = evergate_config::parse(text, Path::new("/nowhere")).unwrap();
        let found = check_host_environment(&config, config.member.as_ref().unwrap());
        let is_named = |finding: &Finding| finding.text.contains("lost.crl");
        assert!(found.iter().any(is_named), "{found:?}");
    }
}
