//! Restricts the policy to the capabilities of all members' data planes.

use evergate_catalog::log;
use evergate_dataplane::DataPlane;
use evergate_ike::policy::{ChildConfig, ChildMode, Connection, EnableTcp, Policy, Wesp};
use evergate_model::HwOffload;
use evergate_state::MemberCapabilities;
use std::sync::Arc;

/// Converts data plane capabilities to the form announced to other members.
pub(crate) fn of(plane: &dyn DataPlane) -> MemberCapabilities {
    let relays = plane.directory().is_some();
    let plane = plane.capabilities();
    let all = [
        (
            MemberCapabilities::IMPLICIT_IV,
            plane.encryption.iter().any(|e| e.implicit_iv()),
        ),
        (MemberCapabilities::TRANSPORT_MODE, plane.transport_mode),
        (MemberCapabilities::WESP, plane.wesp),
        (MemberCapabilities::IPTFS, plane.iptfs),
        (MemberCapabilities::TCP, plane.tcp),
        (MemberCapabilities::MARKS, plane.marks),
        (MemberCapabilities::ALIASES, plane.aliases),
        (MemberCapabilities::OFFLOAD, plane.offload),
        (MemberCapabilities::RELAY, relays),
    ];
    let can = all.into_iter().filter(|(_, can)| *can);
    can.map(|(ability, _)| ability).collect()
}

/// Removes features that some members lack from a policy, along with children that require them.
pub(crate) fn narrowed(policy: &Arc<Policy>, can: MemberCapabilities) -> Arc<Policy> {
    if can.has(MemberCapabilities::KNOWN) {
        return Arc::clone(policy);
    }
    let mut narrow = Policy::clone(policy);
    let restrict = |connection: &mut Connection| {
        if !can.has(MemberCapabilities::TCP) {
            connection.enable_tcp = EnableTcp::No;
        }
        let name = &connection.name;
        connection.children.retain_mut(|child| {
            narrow_child(child, can);
            let lack = lack(child, can);
            if let Some(lack) = lack {
                log!(
                    ChildUnsupported,
                    connection = name,
                    child = child.name,
                    "child {} of connection {name} is disabled: not all members support {lack}",
                    child.name
                );
            }
            lack.is_none()
        });
    };
    let is_restricted = |connection: &Connection| {
        let is_changed = |child: &ChildConfig| {
            let mut narrow = child.clone();
            narrow_child(&mut narrow, can);
            narrow != *child || lack(child, can).is_some()
        };
        (connection.enable_tcp != EnableTcp::No && !can.has(MemberCapabilities::TCP))
            || connection.children.iter().any(is_changed)
    };
    narrow.connections.update(is_restricted, restrict);
    Arc::new(narrow)
}

/// Removes unsupported optional features from a child.
fn narrow_child(child: &mut ChildConfig, can: MemberCapabilities) {
    let needs = match child.mode {
        ChildMode::Transport => MemberCapabilities::TRANSPORT_MODE,
        ChildMode::Iptfs(settings) if !settings.is_paced() => MemberCapabilities::IPTFS,
        ChildMode::Iptfs(_) | ChildMode::Tunnel => MemberCapabilities::NONE,
    };
    if !can.has(needs) {
        child.mode = ChildMode::Tunnel;
    }
    if child.wesp == Wesp::Yes && !can.has(MemberCapabilities::WESP) {
        child.wesp = Wesp::No;
    }
    if !can.has(MemberCapabilities::IMPLICIT_IV) {
        for proposal in &mut child.esp_proposals {
            proposal.encryption.retain(|e| !e.implicit_iv());
        }
        child.esp_proposals.retain(|p| !p.encryption.is_empty());
    }
}

/// Returns a feature that a child requires and some members lack. Marks are required because they
/// decide which packets may pass.
fn lack(child: &ChildConfig, can: MemberCapabilities) -> Option<&'static str> {
    if child.esp_proposals.is_empty() {
        Some("any of its proposals")
    } else if child.wesp == Wesp::Require && !can.has(MemberCapabilities::WESP) {
        Some("WESP")
    } else if !child.marks.is_none() && !can.has(MemberCapabilities::MARKS) {
        Some("its marks")
    } else if !child.aliases.is_empty() && !can.has(MemberCapabilities::ALIASES) {
        Some("its alias")
    } else if child.mode.is_paced() && !can.has(MemberCapabilities::IPTFS) {
        Some("its iptfs_bandwidth")
    } else if child.hw_offload == HwOffload::Crypto && !can.has(MemberCapabilities::OFFLOAD) {
        Some("its hw_offload")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_config::parse;
    use std::path::Path;

    fn policy() -> Arc<Policy> {
        let text = "[connections.a]\nremote_addrs = ['192.0.2.1']\nenable_tcp = 'fallback'\n\
                    [connections.a.children.both]\nmode = 'transport'\nesp_proposals = ['aes256gcm16iiv-aes256gcm16']\n\
                    [connections.a.children.only]\nesp_proposals = ['aes256gcm16iiv']\n[secrets.s]\nsecret = 'k'";
        Arc::new(parse(text, Path::new(".")).unwrap().policy)
    }

    #[test]
    fn who_can_do_all_changes_nothing() {
        let policy = policy();
        assert!(Arc::ptr_eq(
            &narrowed(&policy, MemberCapabilities::ALL),
            &policy
        ));
    }

    #[test]
    fn what_a_member_cannot_do_is_not_negotiated() {
        let narrow = narrowed(&policy(), MemberCapabilities::NONE);
        let connection = &narrow.connections[0];
        assert_eq!(connection.enable_tcp, EnableTcp::No);
        let [both] = &connection.children[..] else {
            panic!("not one child");
        };
        assert_eq!((both.name.as_str(), both.mode), ("both", ChildMode::Tunnel));
        let encryption = &both.esp_proposals[0].encryption;
        assert!(encryption.len() == 1 && !encryption[0].implicit_iv());
    }

    #[test]
    fn a_child_is_not_without_its_marks_or_the_card_that_it_requires() {
        let text = "[dataplane]\nkind = 'xfrm'\nmark = '0xe6/0xff'\n[connections.a.children.plain]\nhw_offload = 'auto'\n\
                    [connections.a.children.marked]\nset_mark_out = '0x700/0xf00'\n\
                    [connections.a.children.card]\nhw_offload = 'crypto'\n[secrets.s]\nsecret = 'k'";
        let policy = Arc::new(parse(text, Path::new(".")).unwrap().policy);
        let left = |without| {
            let narrow = narrowed(&policy, MemberCapabilities::ALL.without(without));
            let children = &narrow.connections[0].children;
            children.iter().map(|c| c.name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(left(MemberCapabilities::NONE), ["plain", "marked", "card"]);
        assert_eq!(left(MemberCapabilities::MARKS), ["plain", "card"]);
        assert_eq!(left(MemberCapabilities::OFFLOAD), ["plain", "marked"]);
    }

    #[test]
    fn wesp_is_given_up_unless_it_is_required() {
        let text = "[connections.a.children.wished]\nwesp = 'yes'\n\
                    [connections.a.children.required]\nwesp = 'require'\n[secrets.s]\nsecret = 'k'";
        let policy = Arc::new(parse(text, Path::new(".")).unwrap().policy);
        let narrow = narrowed(
            &policy,
            MemberCapabilities::ALL.without(MemberCapabilities::WESP),
        );
        let children = narrow.connections[0].children.iter();
        let left: Vec<_> = children.map(|c| (c.name.as_str(), c.wesp)).collect();
        assert_eq!(left, [("wished", Wesp::No)]);
    }

    #[test]
    fn without_iptfs_a_paced_child_is_left_out_and_another_is_a_tunnel() {
        let text = "[connections.a.children.paced]\nmode = 'iptfs'\niptfs_bandwidth = '1Mbit'\n\
                    [connections.a.children.other]\nmode = 'iptfs'\n[secrets.s]\nsecret = 'k'";
        let policy = Arc::new(parse(text, Path::new(".")).unwrap().policy);
        let modes = |without| {
            let narrow = narrowed(&policy, MemberCapabilities::ALL.without(without));
            let children = &narrow.connections[0].children;
            children.iter().map(|c| c.mode).collect::<Vec<_>>()
        };
        assert_eq!(modes(MemberCapabilities::IPTFS), [ChildMode::Tunnel]);
        let kept = modes(MemberCapabilities::TRANSPORT_MODE);
        assert!(matches!(
            kept[..],
            [ChildMode::Iptfs(_), ChildMode::Iptfs(_)]
        ));
    }

    #[test]
    fn one_lack_leaves_the_rest() {
        let can = MemberCapabilities::ALL.without(MemberCapabilities::TCP);
        let narrow = narrowed(&policy(), can);
        let connection = &narrow.connections[0];
        assert_eq!(connection.enable_tcp, EnableTcp::No);
        assert_eq!(connection.children, policy().connections[0].children);
    }
}
