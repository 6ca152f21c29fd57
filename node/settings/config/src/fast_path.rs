//! What cannot be combined with the fast path, which bypasses the host's firewall.

use crate::{
    ClusterConfig, DataplaneTable, PlaneKind, Severity,
    tables::dataplane::{MAX_DEVICE_NAME, is_device},
    validator::Validator,
};
use evergate_ike::policy::Policy;
use toml::Spanned;

/// Describes a part of a policy that needs the kernel's firewall to see ESP.
pub fn outer_obstacle(policy: &Policy) -> Option<String> {
    let gateway = policy.gateways.iter().find(|g| g.forwarded.is_some())?;
    let name = &gateway.name;
    Some(format!("gateway {name:?} is forwarded, which needs NAT"))
}

/// Describes a part of a policy that needs the kernel's firewall to see the packets of tunnels.
pub fn inner_obstacle(policy: &Policy) -> Option<String> {
    if let Some(interface) = policy.interfaces.first() {
        let name = &interface.name;
        return Some(format!(
            "the tunnel interface {name:?} needs the kernel's routing"
        ));
    }
    if let Some(pool) = policy.pools.iter().find(|p| p.masquerade || p.isolated) {
        let name = &pool.name;
        return Some(format!(
            "pool {name:?} is masqueraded or isolated, which needs the firewall"
        ));
    }
    policy.connections.representatives().find_map(|connection| {
        let mut children = connection.children.iter();
        let child = children.find(|child| !child.nat.is_empty() || !child.marks.is_none())?;
        let name = &child.name;
        let of = &connection.name;
        Some(format!(
            "child {name:?} of {of:?} has NAT or marks, which need the firewall"
        ))
    })
}

impl Validator<'_> {
    /// Checks the keys of the fast path against the rest of the document.
    pub(crate) fn fast_path(
        &mut self,
        table: &Spanned<DataplaneTable>,
        policy: &Policy,
        cluster: Option<&ClusterConfig>,
    ) {
        let span = table.span();
        let plane = table.get_ref();
        for (key, names) in [
            ("fast_path", &plane.fast_path),
            ("fast_path_inner", &plane.fast_path_inner),
            ("link_devices", &plane.link_devices),
        ] {
            if plane.kind == PlaneKind::Xfrm && !names.is_empty() {
                let what = format!(
                    "kind is xfrm, but {key} is set: the kernel's data plane has no fast path"
                );
                self.error(span.clone(), what);
            }
            for name in names.iter().filter(|name| !is_device(name)) {
                let what = format!(
                    "{key}: {name:?} is not the name of a device, expected up to {MAX_DEVICE_NAME} characters"
                );
                self.error(span.clone(), what);
            }
        }
        if !plane.link_devices.is_empty() {
            let what =
                "link_devices is now called fast_path, covers ESP in UDP too, and needs CAP_BPF";
            self.problem(span.clone(), Severity::Warning, what);
        }
        if let Some(why) = outer_obstacle(policy).filter(|_| !plane.fast_path.is_empty()) {
            let what = format!("fast_path bypasses the host's firewall and NAT, but {why}");
            self.error(span.clone(), what);
        }
        if plane.fast_path_inner.is_empty() {
            return;
        }
        if plane.fast_path_outer().is_empty() {
            let what =
                "fast_path_inner is set without fast_path, expected the outer interfaces too";
            self.error(span.clone(), what);
        }
        let replicates = cluster.is_some_and(|cluster| cluster.conntrack_sync);
        let tracking = "connection tracking is replicated: set conntrack_sync = false in [cluster]";
        let obstacles = [
            plane.masquerade.then(|| "masquerade is set".to_owned()),
            replicates.then(|| tracking.to_owned()),
            inner_obstacle(policy),
        ];
        for why in obstacles.into_iter().flatten() {
            let what = format!("fast_path_inner bypasses the host's firewall and NAT, but {why}");
            self.error(span.clone(), what);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn what_needs_the_firewall_is_refused_on_its_side_only() {
        let errors = |text: &str| {
            let problems = crate::parse(text, Path::new(".")).err().unwrap_or_default();
            let each = problems.into_iter().map(|problem| problem.message);
            each.collect::<Vec<_>>().join("\n")
        };
        let outer = "[dataplane]\nfast_path = ['eth0']\n";
        let both = format!("{outer}fast_path_inner = ['eth1']\n");
        assert_eq!(errors(&both), "");
        for (more, said) in [
            ("masquerade = true", "masquerade is set"),
            (
                "[pools.p]\naddrs = '10.9.0.0/24'\nmasquerade = true",
                "pool \"p\"",
            ),
        ] {
            assert_eq!(errors(&format!("{outer}{more}")), "");
            assert!(errors(&format!("{both}{more}")).contains(said), "{more}");
        }
        let forwarded = "[gateways.g]\nouter = ['192.0.2.1/32']\nforwarded = { ike_port = 10500, nat_port = 14500 }";
        assert!(errors(&format!("{outer}{forwarded}")).contains("is forwarded"));
        assert!(errors("[dataplane]\nfast_path_inner = ['eth1']").contains("without fast_path"));
        assert_eq!(errors("[dataplane]\nlink_devices = ['eth0']"), "");
    }
}
