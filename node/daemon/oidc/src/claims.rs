//! What a provider says about a person: the name, the groups, and whether the person is admitted.

use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::OidcProvider;
use serde_json::Value;

evergate_catalog::limits! {
    /// Groups that are kept of a person at an OpenID provider. Those that roles, access rules and
    /// quotas name come first.
    const MAX_PROVIDER_GROUPS: usize = 32;
}

/// Bytes in the name of a group, as in a user's entry.
const MAX_GROUP_NAME: usize = 253;

/// The reason why claims do not show whether a person is admitted. The text follows the provider's
/// name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecided {
    /// The person has more groups than the provider puts into a token.
    #[error(
        "has left the groups out because they are too many, and must send only those that the VPN uses"
    )]
    TooManyGroups,
    /// The person might be admitted by the domain of the e-mail address.
    #[error("has not said whether the e-mail address is verified (see trust_email)")]
    NoVerification,
}

/// The reason why claims give no user name. The text follows the provider's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unnamed {
    /// The claim of this name is absent or empty.
    #[error("has not sent the claim {0:?}, which gives the user name (see name_claim and scopes)")]
    Absent(String),
    /// The claim of this name is a list, or of another type.
    #[error("has not sent one text as the claim {0:?}, which gives the user name (see name_claim)")]
    NoText(String),
    /// The name would be an e-mail address that anybody may have entered.
    #[error(
        "has not verified the e-mail address, which gives the user name (see name_claim and trust_email)"
    )]
    Unverified,
}

/// A JSON object from a provider. A member of the wrong type counts as absent.
#[derive(Default)]
pub struct Claims(pub Value);

impl Claims {
    /// The claim with this name, or else at this path of names with dots between them.
    fn get(&self, name: &str) -> Option<&Value> {
        let nested = || {
            name.split('.')
                .try_fold(&self.0, |value, part| value.get(part))
        };
        self.0
            .get(name)
            .or_else(nested)
            .filter(|value| !value.is_null())
    }

    /// A string that is not empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str().filter(|text| !text.is_empty())
    }

    /// A time, which may have a fraction (RFC 7519 §2).
    pub(crate) fn seconds(&self, name: &str) -> Option<u64> {
        let time = std::time::Duration::try_from_secs_f64(self.get(name)?.as_f64()?);
        Some(time.ok()?.as_secs())
    }

    /// An array of strings, or a single string.
    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        match self.get(name) {
            Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
            _ => Vec::from_iter(self.text(name)),
        }
    }

    /// The groups as the provider names them. Zitadel's are the keys of an object.
    fn named_groups(&self, provider: &OidcProvider) -> Vec<&str> {
        match self.get(&provider.groups_claim) {
            Some(Value::Object(all)) => {
                let is_held = |value: &Value| !matches!(value, Value::Null | Value::Bool(false));
                let held = all.iter().filter(|(_, value)| is_held(value));
                held.map(|(name, _)| name.as_str()).collect()
            }
            _ => self.list(&provider.groups_claim),
        }
    }

    /// Whether the e-mail address is verified, if the provider says so. Entra ID has only the
    /// optional claim `xms_edov`, and some providers send a string.
    fn is_verified(&self, provider: &OidcProvider) -> Option<bool> {
        if provider.trust_email {
            return Some(true);
        }
        let claim = self.get("email_verified").or(self.get("xms_edov"))?;
        Some(claim.as_bool() == Some(true) || claim.as_str() == Some("true"))
    }

    /// Whether all claims are present that the provider's settings use.
    pub(crate) fn is_complete(&self, provider: &OidcProvider) -> bool {
        let uses_email = provider.name_claim == "email" || !provider.admission.domains.is_empty();
        let has_email = self.text("email").is_some() && self.is_verified(provider).is_some();
        let has_name = self.get(&provider.name_claim).is_some();
        let has_domain = provider
            .domain_claim
            .as_ref()
            .is_none_or(|claim| self.get(claim).is_some());
        has_name && has_domain && self.has_groups(provider) && (has_email || !uses_email)
    }

    /// Whether the claim for groups is present.
    pub(crate) fn has_groups(&self, provider: &OidcProvider) -> bool {
        self.get(&provider.groups_claim).is_some()
    }

    /// Whether the provider says that the person has groups which it has left out (OpenID Connect
    /// Core 1.0 §5.6.2; `hasgroups` is Entra ID's).
    pub(crate) fn omits_groups(&self, provider: &OidcProvider) -> bool {
        let is_elsewhere = self.0["_claim_names"].get(&provider.groups_claim).is_some();
        !self.has_groups(provider) && (is_elsewhere || self.get("hasgroups").is_some())
    }

    /// Whether the person may use the portal.
    ///
    /// # Errors
    /// If the person is not admitted by these claims, but might be by one that is missing.
    pub fn admission(&self, provider: &OidcProvider) -> Result<bool, Undecided> {
        let admission = &provider.admission;
        let has_address = self.text("email").is_some() && self.is_verified(provider).is_some();
        if self.is_admitted(provider) {
            Ok(true)
        } else if !admission.groups.is_empty() && self.omits_groups(provider) {
            Err(Undecided::TooManyGroups)
        } else if !admission.domains.is_empty() && !has_address {
            Err(Undecided::NoVerification)
        } else {
            Ok(false)
        }
    }

    /// Whether a sign-in can be decided by these claims, if UserInfo fails.
    pub(crate) fn suffice(&self, provider: &OidcProvider) -> bool {
        let is_decided = |is_admitted: bool| is_admitted || self.has_groups(provider);
        self.text(&provider.name_claim).is_some() && self.admission(provider).is_ok_and(is_decided)
    }

    /// Whether the claims describe the person. If they do, no claim for groups means no groups:
    /// many providers leave an empty list out.
    pub(crate) fn describes_person(&self, provider: &OidcProvider) -> bool {
        self.get(&provider.groups_claim)
            .or(self.get(&provider.name_claim))
            .is_some()
    }

    /// Adds the claims that are absent. The verification of one address never counts for another.
    pub fn complete_with(&mut self, mut other: Self) {
        if self
            .text("email")
            .is_some_and(|own| other.text("email") != Some(own))
            && let Some(theirs) = other.0.as_object_mut()
        {
            theirs.remove("email_verified");
            theirs.remove("xms_edov");
        }
        fill(&mut self.0, other.0);
    }

    /// The name claim.
    ///
    /// # Errors
    /// If it is no text, or an e-mail address that the provider calls unverified.
    pub fn name(&self, provider: &OidcProvider) -> Result<String, Unnamed> {
        let claim = &provider.name_claim;
        match (self.text(claim), self.get(claim)) {
            (None, None | Some(Value::String(_))) => Err(Unnamed::Absent(claim.clone())),
            (None, Some(_)) => Err(Unnamed::NoText(claim.clone())),
            _ if claim == "email" && self.is_verified(provider) == Some(false) => {
                Err(Unnamed::Unverified)
            }
            (Some(name), _) => Ok(name.to_owned()),
        }
    }

    /// Whether these claims admit the person. A domain counts only if the provider calls the
    /// address verified.
    pub(crate) fn is_admitted(&self, provider: &OidcProvider) -> bool {
        let admission = &provider.admission;
        let groups = self.named_groups(provider);
        let is_managed = provider
            .domain_claim
            .as_ref()
            .is_none_or(|claim| self.text(claim).is_some());
        let email = self
            .text("email")
            .filter(|_| is_managed && self.is_verified(provider) == Some(true));
        let domain = email.and_then(|email| email.rsplit_once('@'));
        admission.everybody
            || admission
                .groups
                .iter()
                .any(|group| groups.contains(&group.as_str()))
            || domain
                .is_some_and(|(_, domain)| admission.domains.contains(&domain.to_ascii_lowercase()))
    }

    /// The groups that fit into a user's entry, in an order that does not depend on the provider's.
    pub fn groups(&self, provider: &OidcProvider, access: &AccessPolicy) -> Vec<String> {
        let mut groups = self.named_groups(provider);
        groups.retain(|name| {
            let is_plain = !name.contains(char::is_control) && name.trim() == *name;
            (1..=MAX_GROUP_NAME).contains(&name.len()) && is_plain
        });
        let named = access.groups();
        let roles = &provider.console;
        let gives_role = |name: &str| {
            let all = [&roles.administrators, &roles.operators, &roles.readers];
            all.into_iter().flatten().any(|group| group == name)
        };
        groups.sort_by_cached_key(|name| (!gives_role(name), !named.contains(*name), *name));
        groups.dedup();
        groups
            .into_iter()
            .take(MAX_PROVIDER_GROUPS)
            .map(str::to_owned)
            .collect()
    }
}

/// Copies into `own` what it lacks. The JSON parser bounds the depth.
fn fill(own: &mut Value, other: Value) {
    match (own, other) {
        (Value::Object(own), Value::Object(other)) => {
            for (name, value) in other {
                fill(own.entry(name).or_insert(Value::Null), value);
            }
        }
        (own, other) if own.is_null() => *own = other,
        _ => {}
    }
}
