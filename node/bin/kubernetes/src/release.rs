//! The names of a Helm release's objects, and the pod that this process runs in.

use std::net::{IpAddr, SocketAddr};

/// The most members of a release: all vote, and a cluster has at most seven voters.
pub(crate) const MAX_MEMBERS: u32 = 7;

/// The members with ordinals below this and below `replicas` form the cluster. Others join it.
pub(crate) const FOUNDERS: u32 = 3;

/// The number of replicas with which a release has an arbiter.
pub(crate) const PAIR: u32 = 2;

/// One installation of the chart.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Release {
    /// The name of the StatefulSet
    #[arg(long = "cluster", env = "EVERGATE_CLUSTER")]
    pub(crate) name: String,
    /// The namespace of the StatefulSet
    #[arg(long, env = "POD_NAMESPACE")]
    pub(crate) namespace: String,
    /// The DNS domain of the Kubernetes cluster
    #[arg(long, env = "EVERGATE_CLUSTER_DOMAIN", default_value = "cluster.local")]
    cluster_domain: String,
    /// The TCP port on which members talk to each other
    #[arg(long, env = "EVERGATE_CLUSTER_PORT", default_value_t = 4510)]
    pub(crate) cluster_port: u16,
}

impl Release {
    /// The name of one of the release's objects.
    pub(crate) fn object(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    /// The name of a member, which is that of its pod.
    pub(crate) fn member(&self, ordinal: u32) -> String {
        self.object(&ordinal.to_string())
    }

    /// The ordinal of a member, unless it runs outside the StatefulSet.
    pub(crate) fn ordinal(&self, member: &str) -> Option<u32> {
        let ordinal = member.rsplit_once('-')?.1.parse().ok()?;
        (self.member(ordinal) == member).then_some(ordinal)
    }

    /// The name of the arbiter, which is the one pod of a second StatefulSet.
    pub(crate) fn arbiter(&self) -> String {
        self.object("arbiter-0")
    }

    /// Whether a member is a pod that the release does not have with this number of replicas.
    pub(crate) fn is_surplus(&self, member: &str, replicas: u32) -> bool {
        match member == self.arbiter() {
            true => replicas != PAIR,
            false => self.ordinal(member) >= Some(replicas),
        }
    }

    /// The DNS name of the Service for the admin API.
    pub(crate) fn api_name(&self) -> String {
        format!("{}.{}.svc", self.object("admin"), self.namespace)
    }

    /// The host and port at which a member is reached, wherever its pod runs.
    pub(crate) fn address(&self, member: &str) -> String {
        let service = self.object("members");
        let namespace = &self.namespace;
        let domain = &self.cluster_domain;
        let port = self.cluster_port;
        format!("{member}.{service}.{namespace}.svc.{domain}:{port}")
    }

    /// The label selector of the objects that make up the policy.
    pub(crate) fn selector(&self) -> String {
        format!("evergate.io/cluster={}", self.name)
    }

    /// Whether a Secret holds the cluster's own keys or tokens.
    pub(crate) fn is_own_secret(&self, name: &str) -> bool {
        let suffix = name.strip_prefix(&self.object(""));
        suffix.is_some_and(|s| s == "key" || s == "ca" || s.starts_with("member"))
    }

    #[cfg(test)]
    pub(crate) fn example() -> Self {
        Self {
            name: "vpn".to_owned(),
            namespace: "edge".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            cluster_port: 4510,
        }
    }
}

/// This pod, as the downward API describes it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Pod {
    /// The name of this pod
    #[arg(id = "pod", long = "pod", env = "POD_NAME")]
    pub(crate) name: String,
    /// The pod's UID
    #[arg(long = "pod-uid", env = "POD_UID")]
    pub(crate) uid: String,
    /// The pod's addresses, the primary one first
    #[arg(
        long = "pod-ips",
        env = "POD_IPS",
        value_delimiter = ',',
        required = true
    )]
    pub(crate) addresses: Vec<IpAddr>,
    /// The name of the pod's node
    #[arg(long, env = "NODE_NAME")]
    pub(crate) node: String,
    /// The zone of the pod's node
    #[arg(long, env = "EVERGATE_ZONE", default_value = "")]
    pub(crate) zone: String,
}

impl Pod {
    /// Returns the listen address: the pod's own address unless another is named. On the host's
    /// network, the unspecified address would include the gateways' public ones.
    pub(crate) fn listener(&self, address: SocketAddr) -> SocketAddr {
        match self.addresses.first() {
            Some(own) if address.ip().is_unspecified() => SocketAddr::new(*own, address.port()),
            _ => address,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_of_the_stateful_set_have_ordinals() {
        let release = Release::example();
        assert_eq!(release.ordinal("vpn-4"), Some(4));
        for other in ["vpn", "vpn-", "vpn-04", "vpn-+4", "vpn-east-4", "other-4"] {
            assert_eq!(release.ordinal(other), None, "{other}");
        }
    }
}
