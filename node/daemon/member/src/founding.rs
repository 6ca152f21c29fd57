//! A cluster that `evergate init` or `evergate grow` has set up is founded only once.
//!
//! If a member loses its state and its `members_file` while the others are down, nothing in its
//! configuration tells it from a new founder. So those commands leave a permit in the state
//! directory, and the first start removes it.

use anyhow::Context;
use evergate_config::{ClusterConfig, FOUNDING_PERMIT, MemberTable};
use std::fs;

/// Whether the member may found a cluster alone. Only a member with `ca_key`, which the commands
/// set, needs a permit: other configurations are kept up to date by whoever writes them.
pub(crate) fn is_permitted(member: &MemberTable, cluster: &ClusterConfig) -> bool {
    cluster.ca_key.is_none() || member.state_dir.join(FOUNDING_PERMIT).exists()
}

/// Removes the permit, if there is one. Called once the member has a log.
pub(crate) fn use_permit(member: &MemberTable) -> anyhow::Result<()> {
    let path = member.state_dir.join(FOUNDING_PERMIT);
    if !path.exists() {
        return Ok(());
    }
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_founder_with_the_key_of_the_ca_needs_a_permit_which_is_valid_once() {
        let directory = tempfile::tempdir().unwrap();
        let text = "[member]\nname = 'm'\n[cluster]\nlisten = '192.0.2.11:4510'\n\
                    members = [{ name = 'm', address = '192.0.2.11:4510' }]\n\
                    ca = 'ca.pem'\ncert = 'm.pem'\nkey = 'm.key'\n\
                    [gateways.default]\nouter = ['192.0.2.2/24']\n";
        let config = evergate_config::parse(text, directory.path()).unwrap();
        let mut member = config.member.unwrap();
        let mut cluster = config.cluster.unwrap();
        member.state_dir = directory.path().to_owned();
        assert!(is_permitted(&member, &cluster));
        cluster.ca_key = Some("ca.key".into());
        assert!(!is_permitted(&member, &cluster));
        fs::write(member.state_dir.join(FOUNDING_PERMIT), "").unwrap();
        assert!(is_permitted(&member, &cluster));
        for _ in 0..2 {
            use_permit(&member).unwrap();
            assert!(!is_permitted(&member, &cluster));
        }
    }
}
