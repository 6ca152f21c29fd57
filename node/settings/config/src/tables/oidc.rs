//! `[oidc.NAME]`: the OpenID providers at which people sign in.

use crate::{
    Severity,
    exporter::Exporter,
    schema::{Named, Tracked, durations, items, table, unplaced},
    stored::{PREFIX, StoredValue},
    validator::Validator,
    values::{
        Password,
        texts::{Domain, Issuer, Label, Parameter, Scope, strings, typed},
    },
};
use evergate_model::{
    Secret,
    portal::{Admission, ConsoleGroups, OidcProvider},
};
use std::{collections::BTreeSet, ops::Range, path::PathBuf, time::Duration};
use toml::Spanned;
use zeroize::Zeroizing;

evergate_catalog::limits! {
    /// OpenID providers in a policy. The page for signing in has a link for each.
    const MAX_OIDC_PROVIDERS: usize = 16;

    /// Items in one list of an OpenID provider: scopes, groups or domains. Each sign-in searches
    /// them.
    const MAX_OIDC_ITEMS: usize = 256;

    /// Length of the secret of an OpenID client, in bytes. It is sent in a header.
    const MAX_CLIENT_SECRET: usize = 4096;
}

/// The scope that makes a request one of OpenID Connect.
const OPENID: &str = "openid";

/// The `check_interval` below which a provider is likely to limit our requests.
const SHORT_INTERVAL: Duration = Duration::from_secs(30);

table! {
    /// `[oidc.NAME]`: an OpenID provider, and the client that is registered there for the cluster.
    pub(crate) struct OidcTable {
        /// The issuer's URL, exactly as the provider's tokens have it.
        issuer: Spanned<Issuer>,
        /// The client's identifier.
        client_id: Label,
        /// The client's secret. A public client has none.
        client_secret: Option<Password>,
        /// File with the client's secret.
        client_secret_file: Option<Spanned<PathBuf>>,
        /// The CAs that are trusted for TLS with the provider.
        #[absent("those of the host")]
        cacert: Option<Spanned<PathBuf>>,
        /// The scopes to ask for; `openid` is added if it is missing. Most providers give a refresh
        /// token, which `check_interval` needs, only with `offline_access`.
        #[default(Vec::from([OPENID, "email", "profile", "offline_access"].map(|s| Scope(s.to_owned()))))]
        scopes: Vec<Scope>,
        /// The parameters by which the request asks for a refresh token, if `scopes` has
        /// `offline_access`.
        #[absent("`[\"prompt=consent\"]`, if the provider knows that scope")]
        offline_parameters: Option<Vec<Parameter>>,
        /// The claim from which a person's user name is taken at the first sign-in.
        #[default(Label("email".to_owned()))]
        name_claim: Label,
        /// Every e-mail address counts as verified. This is safe only if nobody can choose their
        /// own address at the provider.
        trust_email: bool,
        /// The claim with a person's groups: a list, or an object whose keys are the groups. Dots
        /// lead into nested objects.
        #[default(Label("groups".to_owned()))]
        groups_claim: Label,
        /// The longest time since the person last authenticated at the provider.
        #[absent("as the provider decides")]
        max_age: Option<Duration>,
        /// The interval at which the provider is asked whether a sign-in still holds.
        #[default(Tracked::unset(Duration::from_secs(300)))]
        #[range(durations(Duration::from_secs(1)..=Duration::from_secs(30 * 86_400)))]
        check_interval: Tracked<Duration>,
        /// A sign-in at the portal without a refresh token is refused. Without one, a person who is
        /// disabled at the provider keeps access until the sign-in lapses.
        #[default(true)]
        require_refresh_token: bool,
        /// People with one of these groups may use the portal.
        #[range(items(0..=MAX_OIDC_ITEMS))]
        allow_groups: Vec<Label>,
        /// People with a verified e-mail address in one of these domains may use the portal.
        #[range(items(0..=MAX_OIDC_ITEMS))]
        allow_domains: Vec<Domain>,
        /// A claim that a person needs besides, for `allow_domains` to count.
        domain_claim: Option<Label>,
        /// Everybody whom the provider signs in may use the portal.
        allow_everybody: bool,
        /// The groups whose members are readers in the console.
        #[range(items(0..=MAX_OIDC_ITEMS))]
        console_readers: Vec<Label>,
        /// The groups whose members are operators in the console.
        #[range(items(0..=MAX_OIDC_ITEMS))]
        console_operators: Vec<Label>,
        /// The groups whose members are administrators in the console.
        #[range(items(0..=MAX_OIDC_ITEMS))]
        console_administrators: Vec<Label>,
    }
}

impl Validator<'_> {
    pub(crate) fn providers(&mut self, tables: Named<OidcTable>) -> Vec<OidcProvider> {
        self.at_most(&tables, MAX_OIDC_PROVIDERS, "oidc");
        let mut issuers = BTreeSet::new();
        let providers = tables.0.into_iter().map(|(name, table)| {
            // A person is found by issuer and subject, which must lead to one provider.
            let issuer = table.issuer.get_ref().0.trim_end_matches('/');
            if !issuers.insert(issuer.to_ascii_lowercase()) {
                let what = "another provider has this issuer, expected each issuer once";
                self.error(table.issuer.span(), what);
            }
            self.provider(&name, table)
        });
        providers.collect()
    }

    fn provider(&mut self, name: &Spanned<String>, table: OidcTable) -> OidcProvider {
        self.name(name, "provider");
        let admission = Admission {
            groups: strings(table.allow_groups),
            domains: strings(table.allow_domains),
            everybody: table.allow_everybody,
        };
        let console = ConsoleGroups {
            readers: strings(table.console_readers),
            operators: strings(table.console_operators),
            administrators: strings(table.console_administrators),
        };
        if admission == Admission::default() && console == ConsoleGroups::default() {
            let what = "nobody may sign in with this provider, expected allow_groups, \
                        allow_domains, allow_everybody or groups for a role of the console";
            self.error(name.span(), what);
        }
        // A private account keeps a verified address of a company that its owner has left.
        if table.issuer.get_ref().0 == "https://accounts.google.com"
            && !admission.domains.is_empty()
            && table.domain_claim.is_none()
        {
            let what =
                "allow_domains would admit private Google accounts, expected domain_claim = \"hd\"";
            self.error(name.span(), what);
        }
        let mut scopes = strings(table.scopes);
        if !scopes.iter().any(|scope| scope == OPENID) {
            scopes.insert(0, OPENID.to_owned());
        }
        if scopes.len() > MAX_OIDC_ITEMS {
            let what = format!("too many scopes, expected up to {MAX_OIDC_ITEMS}");
            self.error(name.span(), what);
        }
        if table.check_interval.value < SHORT_INTERVAL {
            let what = "check_interval is below 30s: the provider gets a request for each \
                        sign-in that often, and may limit the requests";
            self.problem(table.check_interval.span(), Severity::Warning, what);
        }
        let authorities = table.cacert.iter().flat_map(|file| self.certificates(file));
        let authorities = authorities.map(|authority| authority.der).collect();
        let inline = table.client_secret;
        let file = table.client_secret_file;
        OidcProvider {
            name: name.get_ref().clone(),
            issuer: table.issuer.into_inner().0,
            client_id: table.client_id.0,
            client_secret: self.client_secret(inline, file, name.span()),
            authorities,
            scopes,
            name_claim: table.name_claim.0,
            groups_claim: table.groups_claim.0,
            domain_claim: table.domain_claim.map(String::from),
            trust_email: table.trust_email,
            offline_parameters: table.offline_parameters.map(strings),
            max_age: table.max_age,
            check_interval: table.check_interval.value,
            require_refresh_token: table.require_refresh_token,
            admission,
            console,
        }
    }

    /// Reads a client's secret. Unlike a key it is always text (RFC 6749 Appendix A.2).
    fn client_secret(
        &mut self,
        inline: Option<Password>,
        file: Option<Spanned<PathBuf>>,
        span: Range<usize>,
    ) -> Option<Secret> {
        let bytes = match (inline, file) {
            (None, None) => return None,
            (Some(secret), None) => Zeroizing::new(secret.0.expose().to_vec()),
            (None, Some(file)) => match self.stored(&file, StoredValue::client_secret) {
                Some(stored) => return stored,
                None => Zeroizing::new(self.secret_text(&file)?.as_bytes().to_vec()),
            },
            (Some(_), Some(_)) => {
                let what = "expected either \"client_secret\" or \"client_secret_file\"";
                self.error(span, what);
                return None;
            }
        };
        let text = bytes.trim_ascii();
        if !(1..=MAX_CLIENT_SECRET).contains(&text.len())
            || !text.iter().all(|byte| (b' '..=b'~').contains(byte))
            || text.starts_with(PREFIX.as_bytes())
        {
            let what = format!(
                "invalid client secret, expected one line of 1 to {MAX_CLIENT_SECRET} ASCII \
                 characters that is no `stored:` reference"
            );
            self.error(span, what);
        }
        Some(Secret::new(text.to_vec()))
    }
}

impl Exporter<'_> {
    pub(crate) fn provider(&mut self, provider: &OidcProvider) -> OidcTable {
        let OidcProvider {
            name,
            issuer,
            client_id,
            client_secret,
            authorities,
            scopes,
            name_claim,
            groups_claim,
            domain_claim,
            trust_email,
            offline_parameters,
            max_age,
            check_interval,
            require_refresh_token,
            admission:
                Admission {
                    groups,
                    domains,
                    everybody,
                },
            console:
                ConsoleGroups {
                    readers,
                    operators,
                    administrators,
                },
        } = provider.clone();
        let secret = client_secret.map(StoredValue::ClientSecret);
        let authorities = Some(authorities).filter(|all| !all.is_empty());
        OidcTable {
            issuer: unplaced(Issuer(issuer)),
            client_id: Label(client_id),
            client_secret: None,
            client_secret_file: secret.map(|secret| self.store_secret(&["oidc", &name], secret)),
            cacert: authorities.map(|all| self.store(StoredValue::Certificates(all))),
            scopes: typed(scopes, Scope),
            name_claim: Label(name_claim),
            groups_claim: Label(groups_claim),
            domain_claim: domain_claim.map(Label),
            trust_email,
            offline_parameters: offline_parameters.map(|all| typed(all, Parameter)),
            max_age,
            check_interval: Tracked::set(check_interval),
            require_refresh_token,
            allow_groups: typed(groups, Label),
            allow_domains: typed(domains, Domain),
            allow_everybody: everybody,
            console_readers: typed(readers, Label),
            console_operators: typed(operators, Label),
            console_administrators: typed(administrators, Label),
        }
    }
}
