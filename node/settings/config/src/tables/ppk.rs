//! `[ppks.NAME]`: post-quantum pre-shared keys (RFC 8784), and their use by connections.

use crate::{
    exporter::Exporter,
    schema::{Named, items, keywords, table, unplaced},
    stored::StoredValue,
    validator::Validator,
};
use evergate_ike::policy::{Connection, Policy, Ppk, PpkIntermediate, PpkUse};
use evergate_model::Secret;
use std::path::PathBuf;
use toml::Spanned;

evergate_catalog::limits! {
    /// Length of the name of a post-quantum pre-shared key, in bytes. The same as for other
    /// identities.
    const MAX_PPK_ID: usize = 2048;
}

table! {
    /// `[ppks.NAME]`: a post-quantum pre-shared key.
    pub(crate) struct PpkTable {
        /// IDs by which peers refer to the key, sent and compared as bytes.
        #[range(items(1..=usize::MAX))]
        ids: Spanned<Vec<String>>,
        /// The key itself: at least 32 random bytes.
        secret: Option<Secret>,
        /// File with [the key](#secrets).
        secret_file: Option<Spanned<PathBuf>>,
    }
}

keywords!(PpkIntermediate, "a use of IKE_INTERMEDIATE":
    "no" => No, "yes" => Yes, "require" => Require);

impl Validator<'_> {
    /// Post-quantum pre-shared keys.
    pub(crate) fn ppks(&mut self, ppks: Named<Spanned<PpkTable>>) -> Vec<Ppk> {
        let mut done: Vec<Ppk> = Vec::new();
        for (name, ppk) in ppks.0 {
            self.name(&name, "PPK");
            let span = ppk.span();
            let ppk = ppk.into_inner();
            let ids: Vec<Vec<u8>> = ppk
                .ids
                .into_inner()
                .into_iter()
                .map(String::into_bytes)
                .collect();
            let bad = |id: &Vec<u8>| {
                id.is_empty() || id.len() > MAX_PPK_ID || done.iter().any(|p| p.ids.contains(id))
            };
            if ids.iter().any(bad) {
                let what = format!(
                    "invalid ids, expected strings of 1 to {MAX_PPK_ID} bytes that no other key has"
                );
                self.error(span.clone(), what);
            }
            let secret = self.secret(ppk.secret, ppk.secret_file, span);
            done.extend(secret.map(|secret| Ppk {
                name: name.into_inner(),
                ids,
                secret,
            }));
        }
        done
    }

    /// Resolves a connection's post-quantum pre-shared key.
    pub(crate) fn ppk_use(
        &mut self,
        id: Option<Spanned<String>>,
        required: bool,
        intermediate: PpkIntermediate,
        ppks: &[Ppk],
    ) -> Option<PpkUse> {
        if let Some(id) = &id
            && !ppks
                .iter()
                .any(|p| p.ids.iter().any(|i| i == id.get_ref().as_bytes()))
            && !self.has_refused("PPK", ppks.iter().map(|p| &p.name))
        {
            let what = format!(
                "there is no key {:?}, expected a [ppks.NAME] table with that id",
                id.get_ref()
            );
            self.error(id.span(), what);
        }
        let required = required || intermediate == PpkIntermediate::Require;
        let used = id.is_some() || required || !ppks.is_empty();
        used.then(|| PpkUse {
            id: id.map(|id| id.into_inner().into_bytes()),
            required,
            intermediate,
        })
    }
}

/// Makes the connections that say nothing about PPKs use them if, and only if, the policy has any.
/// The two tables may have come from different documents.
pub(crate) fn align_connections(policy: &mut Policy) {
    let optional = PpkUse {
        id: None,
        required: false,
        intermediate: PpkIntermediate::default(),
    };
    let wanted = (!policy.ppks.is_empty()).then_some(optional);
    let differs = |connection: &Connection| match &connection.auth.ppk {
        Some(ppk) => wanted.is_none() && ppk.id.is_none() && !ppk.required,
        None => wanted.is_some(),
    };
    let align = |connection: &mut Connection| connection.auth.ppk.clone_from(&wanted);
    policy.connections.update(differs, align);
}

impl Exporter<'_> {
    pub(crate) fn ppk(&mut self, ppk: &Ppk) -> PpkTable {
        let Ppk { name, ids, secret } = ppk.clone();
        let ids = ids
            .iter()
            .map(|id| String::from_utf8_lossy(id).into_owned());
        PpkTable {
            ids: unplaced(ids.collect()),
            secret: None,
            secret_file: Some(self.store_secret(&["ppks", &name], StoredValue::Secret(secret))),
        }
    }
}
