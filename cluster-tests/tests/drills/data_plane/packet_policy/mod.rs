//! The policy holds on the wire, on five fields and in both directions (invariants 8 and 19).

mod cluster;
mod differential;
mod exemptions;
mod packets;
mod policies;

use evergate_cluster_tests::Result;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;

/// Starts a member with the connection `c` to this peer. `dataplane` has keys of that table.
fn member(lab: &Lab, ends: (&str, &str), dataplane: &str, tables: &str) -> Result<Member> {
    let mut member = unstarted(lab, ends, dataplane, tables)?;
    member.start_again(&[])?;
    Ok(member)
}

fn unstarted(
    lab: &Lab,
    (host, peer): (&str, &str),
    dataplane: &str,
    tables: &str,
) -> Result<Member> {
    let config = format!(
        "[member]\nname = '{host}'\nstate_dir = '{{dir}}/state'\nkey_file = '{{dir}}/key'
admin_socket = '{{dir}}/admin.sock'\n[dataplane]\n{dataplane}
[secrets.c]\nsecret = 'a key that is long enough for a drill'
[connections.c]\nremote_addrs = ['{peer}']\n{tables}"
    );
    let member = Member::with_config(lab, host, &config)?;
    member.make_key()?;
    Ok(member)
}
