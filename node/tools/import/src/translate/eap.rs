//! EAP rounds.

use super::{
    identity,
    users::{Passwords, name},
};
use crate::{NoteKind::LeftOut, document::Table, tree::Section};
use evergate_ike::identity::IdPattern;

/// The methods that have the same name and meaning here.
pub(super) fn is_supported(method: &str) -> bool {
    matches!(method, "eap" | "eap-dynamic" | "eap-mschapv2" | "eap-tls")
}

/// Writes our user name and password. `id` is the round's IKE identity.
pub(super) fn own(round: &mut Section, table: &mut Table, id: &IdPattern, passwords: &Passwords) {
    let eap_id = round.take("eap_id").map(|setting| setting.value);
    let eap_id = eap_id.filter(|id| !id.starts_with('%'));
    if let Some(eap_id) = &eap_id {
        table.text("eap_id", eap_id);
    }
    if let Some(aaa_id) = round.take("aaa_id") {
        table.text("aaa_id", &aaa_id.value);
    }
    let user = name(&eap_id.unwrap_or_else(|| id.to_string()));
    if let Some(password) = user.and_then(|user| passwords.get(&user)) {
        table.password(password.clone());
    }
}

/// Writes which users are accepted.
pub(super) fn accepted(round: &mut Section, table: &mut Table) {
    let Some(setting) = round.take("eap_id") else {
        return;
    };
    let is_asked = setting.value == "%identity";
    match identity::pattern(if is_asked { "%any" } else { &setting.value }) {
        Some(pattern) => table.text("eap_id", &pattern.to_string()),
        None => round.note(&setting, LeftOut, "this form of identity is not supported"),
    }
}
