//! The entries that turn the portal on, with access rules for its connection.

use super::{
    DocumentError, PolicyCall,
    entries::{Entries, refused},
    named_files,
    remote_access::NAME,
    resources::parse,
    sites::site::violation,
};
use evergate_config::{
    PolicyTable,
    edit::{Edit, Edited},
    https_origin,
};
use evergate_ike::policy::{Connection, Policy};
use evergate_model::selector::SelectorTemplate;
use evergate_proto::EVERYBODY;
use evergate_proto::admin::{ApplyConfigResponse, EnablePortalRequest, EnablePortalResponse};
use toml::toml;

impl PolicyCall<'_> {
    /// Answers EnablePortal.
    pub(crate) async fn enable_portal(
        &self,
        request: EnablePortalRequest,
    ) -> Result<(ApplyConfigResponse, EnablePortalResponse), DocumentError> {
        self.apply_harmless(move |present| enabled(present, &request))
            .await
    }
}

fn wrong(field: &str, message: &str) -> DocumentError {
    DocumentError::Fields(vec![violation(field, message.to_owned())])
}

/// The policy with the portal.
fn enabled(
    present: &Policy,
    request: &EnablePortalRequest,
) -> Result<(Edited, EnablePortalResponse), DocumentError> {
    let expected = "expected https://HOST or https://HOST:PORT, without a path";
    let (url, host) = https_origin(&request.url).ok_or_else(|| wrong("url", expected))?;
    if present.access.portal.is_some() {
        return Err(refused(
            "the portal is enabled already; `ctl set portal` changes it",
        ));
    }
    let name = Some(&request.connection[..]).filter(|name| !name.is_empty());
    let name = name.unwrap_or(NAME);
    let connection = present.connection(name).ok_or_else(|| {
        refused(&format!(
            "there is no connection {name:?}: run `ctl remote-access enable` first, or name another one"
        ))
    })?;
    // A connection that has access rules already must not get wider by default.
    let is_open = present.access.rules.is_empty() && !connection.access_rules;
    let needed = "the connection's local_ts is not a list of networks, so destinations are needed";
    let allowed = match request.allow.is_empty() && is_open {
        true => destinations(connection).ok_or_else(|| wrong("allow", needed))?,
        false => request.allow.clone(),
    };
    let mut entries = Entries::default();
    entries.files = named_files(request.files.clone());
    let keys = vec!["access_rules".to_owned()];
    let settings = toml! { access_rules = true };
    entries.edit(
        PolicyTable::Connections,
        name,
        Edit::Update { keys, settings },
    );
    if !allowed.is_empty() {
        let to = allowed.clone();
        entries.add(
            PolicyTable::Access,
            EVERYBODY,
            toml! { everybody = true to = to },
        );
    }
    if let Some(order) = &request.acme {
        entries.order("portal", &host, order);
    }
    let portal = toml! {
        url = (url.clone())
        connection = name
        approve_devices = (request.approve_devices)
    };
    entries.add(PolicyTable::Portal, "", portal);
    if !request.provider.is_empty() {
        let settings = parse(request.provider_settings.clone())?.unwrap_or_default();
        entries.add(PolicyTable::Oidc, &request.provider, settings);
    }
    let fields = [
        ("access.everybody.to", "allow"),
        ("acme.portal.names", "url"),
    ];
    let response = EnablePortalResponse {
        applied: None,
        url,
        allowed,
    };
    Ok((entries.apply(present, &fields)?, response))
}

/// The local selectors of a connection's tunnels; `None` if there is none, or a dynamic one.
fn destinations(connection: &Connection) -> Option<Vec<String>> {
    let mut all = Vec::new();
    for template in connection.children.iter().flat_map(|child| &child.local_ts) {
        let SelectorTemplate::Fixed(selector) = template else {
            return None;
        };
        if !all.contains(&selector.to_string()) {
            all.push(selector.to_string());
        }
    }
    Some(all).filter(|all| !all.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{remote_access::tests::with_remote_access, sites::entry};
    use evergate_proto::admin::{AcmeOrder, Settings, settings::Text};

    fn request() -> EnablePortalRequest {
        EnablePortalRequest {
            url: "https://portal.example.org".into(),
            ..EnablePortalRequest::default()
        }
    }

    fn edited(table: PolicyTable, name: &str, edit: Edit) -> Policy {
        let now = evergate_gateway::clock::calendar();
        let edited = entry(table, name, edit).apply(&with_remote_access(), now);
        edited.unwrap().policy
    }

    #[test]
    fn nobody_loses_or_gains_access_by_default() {
        let allowed = |policy: &Policy, request| Some(enabled(policy, &request).ok()?.1.allowed);
        let set = |key: &str, text: &str| {
            let keys = vec![key.to_owned()];
            let settings = text.parse().unwrap();
            edited(
                PolicyTable::Connections,
                NAME,
                Edit::Update { keys, settings },
            )
        };
        let policy = with_remote_access();
        assert_eq!(allowed(&policy, request()).unwrap(), ["10.1.0.0/16"]);
        let allow = vec!["10.1.2.0/24".to_owned()];
        let narrow = EnablePortalRequest { allow, ..request() };
        assert_eq!(allowed(&policy, narrow).unwrap(), ["10.1.2.0/24"]);
        let rule = Edit::Create(toml! { groups = ["staff"] to = ["10.1.0.1"] });
        for restricted in [
            edited(PolicyTable::Access, "r", rule),
            set("access_rules", "access_rules = true"),
        ] {
            assert!(allowed(&restricted, request()).unwrap().is_empty());
        }
        assert_eq!(
            allowed(&set("children.c", "children.c = {}"), request()),
            None
        );
        let connection = "other".to_owned();
        assert_eq!(
            allowed(
                &policy,
                EnablePortalRequest {
                    connection,
                    ..request()
                }
            ),
            None
        );
    }

    #[test]
    fn the_provider_and_the_certificate_are_added_once() {
        let provider = "issuer = 'https://id.test'\nclient_id = 'vpn'\nallow_groups = ['staff']";
        let text = Some(Text::Toml(provider.into()));
        let all = EnablePortalRequest {
            acme: Some(AcmeOrder::default()),
            provider: "company".into(),
            provider_settings: Some(Settings { text }),
            ..request()
        };
        let policy = enabled(&with_remote_access(), &all).unwrap().0.policy;
        assert!(policy.access.provider("company").is_some());
        assert_eq!(
            crate::config::remote_access::describe(&policy).open_rules,
            [EVERYBODY]
        );
        assert!(PolicyTable::Acme.names(&policy).contains(&"portal"));
        assert!(enabled(&policy, &request()).is_err());
    }
}
