//! The roles at the console that the groups of an OpenID provider give.

use evergate_api::AdminError;
use evergate_model::portal::{ConsoleGroups, OidcProvider};
use evergate_oidc::OidcError;
use evergate_state::ApiRole;

/// Whether a provider can give anybody a role.
pub fn gives_roles(provider: &OidcProvider) -> bool {
    provider.console != ConsoleGroups::default()
}

/// The highest role that one of these groups gives.
pub fn role_of(roles: &ConsoleGroups, groups: &[String]) -> Option<ApiRole> {
    let all = [
        (ApiRole::Administrator, &roles.administrators),
        (ApiRole::Operator, &roles.operators),
        (ApiRole::Reader, &roles.readers),
    ];
    let mut held = all.into_iter();
    let highest = held.find(|(_, named)| named.iter().any(|group| groups.contains(group)));
    highest.map(|(role, _)| role)
}

/// The failure of a sign-in, as an operator reads it.
pub fn failed(error: OidcError) -> AdminError {
    match error {
        OidcError::Refused(why) => AdminError::Denied(why),
        OidcError::Unavailable(why) => AdminError::Unavailable(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_role_counts_and_other_groups_give_none() {
        let roles = ConsoleGroups {
            readers: vec!["staff".into()],
            operators: vec!["noc".into()],
            administrators: vec!["root".into()],
        };
        let role = |groups: [&str; 2]| role_of(&roles, &groups.map(String::from));
        assert_eq!(role(["staff", "noc"]), Some(ApiRole::Operator));
        assert_eq!(role(["staff", "root"]), Some(ApiRole::Administrator));
        assert_eq!(role(["Root", "guests"]), None);
    }
}
