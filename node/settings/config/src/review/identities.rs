//! Finds distinguished names that are probably in the wrong order.

use super::Concern;
use crate::Severity;
use evergate_ike::policy::Policy;

/// Windows and RFC 4514 write a name from its end, so a copy of it matches no certificate.
pub(super) fn review(policy: &Policy) -> Vec<Concern> {
    let reversed = policy.connections.iter().filter_map(|connection| {
        let name = &connection.name;
        let id = connection.remote_id.to_string();
        let last = id.rsplit(", ").next()?;
        let ends_widest = last.starts_with("C=") || last.starts_with("DC=");
        (ends_widest && (id.starts_with("CN=") || id.starts_with("E="))).then(|| {
            let text = format!(
                "remote.id of connection {name:?} ends with {last}: it is probably reversed, expected the order that `openssl x509 -subject` prints"
            );
            Concern::new(Severity::Warning, "connection", name, text)
        })
    });
    reversed.collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{nothing, only};

    #[test]
    fn names_in_the_order_of_windows_are_found() {
        let with = |id: &str| {
            format!(
                "[connections.a]\nremote.id = '{id}'\nchildren.x = {{}}\n[secrets.s]\nsecret = 'k'"
            )
        };
        for id in ["CN=gw, O=Example, C=CH", "CN=*, DC=corp, DC=example"] {
            only(&with(id), "connection.a", "probably reversed");
        }
        nothing(&with("C=CH, O=Example, CN=gw"));
        nothing(&with("CN=gw"));
    }
}
