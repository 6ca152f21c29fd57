//! The fuzz targets, and the code that each is meant for.

/// Each target, with the files and directories of its code below `node`.
const TARGETS: [(&str, &[&str]); 18] = [
    ("message", &["protocols/ike/src/wire"]),
    ("payloads", &["protocols/ike/src/wire"]),
    (
        "certificates",
        &[
            "protocols/ike/src/certificate",
            "protocols/ike/src/signature",
        ],
    ),
    ("ocsp", &["protocols/ike/src/certificate/ocsp"]),
    ("configuration", &["settings/config/src"]),
    ("sa", &["protocols/ike/src/sa", "protocols/ike/src/record"]),
    (
        "unauthenticated",
        &[
            "protocols/ike/src/sa/auth",
            "protocols/ike/src/sa/fragments.rs",
            "protocols/ike/src/sa/intermediate.rs",
        ],
    ),
    ("esp", &["protocols/esp/src"]),
    ("replicated", &["replication/state/src"]),
    (
        "radius",
        &[
            "protocols/radius/src/packet.rs",
            "protocols/radius/src/attribute.rs",
            "protocols/radius/src/dynamic.rs",
            "protocols/radius/src/mppe.rs",
        ],
    ),
    ("eap", &["protocols/eap/src"]),
    ("import", &["tools/import/src"]),
    ("ipseckey", &["protocols/ike/src/ipseckey.rs"]),
    ("dhcp", &["daemon/aaa/src/dhcp/answer.rs"]),
    (
        "enrolment",
        &[
            "replication/interconnect/src/enrolment.rs",
            "replication/interconnect/src/token.rs",
        ],
    ),
    (
        "oidc",
        &["daemon/oidc/src/token.rs", "daemon/oidc/src/claims.rs"],
    ),
    (
        "web",
        &[
            "tools/web/src/fields.rs",
            "tools/web/src/session.rs",
            "tools/web/src/server/proxy.rs",
            "tools/web/src/server/request.rs",
        ],
    ),
    ("relay", &["daemon/member/src/relay/wire.rs"]),
];

pub(super) fn names() -> [&'static str; TARGETS.len()] {
    TARGETS.map(|(name, _)| name)
}

/// The files and directories below `node` that a target is meant for.
pub(super) fn code_of(name: &str) -> &'static [&'static str] {
    let target = TARGETS.iter().find(|(own, _)| *own == name);
    target.map_or(&[], |(_, code)| code)
}

#[cfg(test)]
mod tests {
    use super::{super::source, *};
    use crate::project::top;
    use std::{collections::BTreeSet, fs};

    #[test]
    fn each_corpus_has_a_target_whose_code_exists() {
        let corpora = fs::read_dir(source("corpus")).unwrap();
        let corpora = corpora.map(|entry| entry.unwrap().file_name());
        let listed = BTreeSet::from(names().map(|name| format!("{name}.tar").into()));
        assert_eq!(BTreeSet::from_iter(corpora), listed);
        for path in names().into_iter().flat_map(code_of) {
            assert!(top().join("node").join(path).exists(), "{path}");
        }
    }
}
