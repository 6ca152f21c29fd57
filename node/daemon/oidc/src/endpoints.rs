//! The addresses that a browser needs for signing in, which stay open when a sign-in has lapsed.

use crate::{
    Providers,
    discovery::origin,
    following::{commit, portal_providers},
};
use evergate_catalog::log;
use evergate_dns::names::resolve;
use evergate_handle::MemberHandle;
use evergate_ike::policy::AccessPolicy;
use evergate_model::portal::Admission;
use evergate_state::{Command, MAX_SIGN_IN_ENDPOINTS};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

evergate_catalog::limits! {
    /// Interval at which the leader resolves the names of the portal and of the OpenID providers.
    /// Their records often live for a minute.
    const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

    /// Time for which an address of such a name stays open after the name last had it. Content
    /// delivery networks rotate their addresses.
    const ENDPOINT_RETENTION: Duration = Duration::from_secs(3600);
}

/// Time for resolving one name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader's memory of the endpoints.
#[derive(Default)]
pub(crate) struct Endpoints {
    /// The configured URLs; `None` until this member has led.
    urls: Option<Vec<String>>,
    /// When each endpoint was last found.
    seen: BTreeMap<SocketAddr, Instant>,
    /// Whether the last round has failed in part.
    is_failing: bool,
}

impl Endpoints {
    /// Keeps the replicated endpoints current. Returns once they cannot change under this policy.
    pub(crate) async fn keep(
        &mut self,
        node: &MemberHandle,
        providers: &Providers,
        access: &AccessPolicy,
    ) {
        let mut used = portal_providers(access);
        used.retain(|provider| provider.admission != Admission::default());
        let mut urls = Vec::from_iter(access.portal.as_ref().map(|portal| portal.url.clone()));
        urls.extend(used.iter().map(|provider| provider.issuer.clone()));
        let committed = || {
            node.replica
                .read(|state| state.sign_in_endpoints().to_vec())
        };
        match self.urls.replace(urls.clone()) {
            None => self
                .seen
                .extend(committed().into_iter().map(|at| (at, Instant::now()))),
            Some(former) if former != urls => self.seen.clear(),
            Some(_) => {}
        }
        loop {
            let mut origins = BTreeSet::from_iter(urls.iter().filter_map(|url| origin(url)));
            let mut failure = None;
            for provider in &used {
                match providers.discover(provider).await {
                    Ok(known) => origins.extend(origin(&known.metadata.authorization_endpoint)),
                    Err(error) => failure = Some(error.to_string()),
                }
            }
            let began = Instant::now();
            let mut has_names = false;
            for (host, port) in &origins {
                has_names |= host.parse::<IpAddr>().is_err();
                match timeout(RESOLVE_TIMEOUT, resolve(host, 0)).await {
                    Ok(Ok(found)) => self.note(&found, *port, began),
                    _ => failure = Some(format!("{host} does not resolve")),
                }
            }
            match &failure {
                Some(why) if !self.is_failing => log!(
                    SignInEndpointUnknown,
                    "not all addresses that signing in needs are known: {why}"
                ),
                _ => {}
            }
            self.is_failing = failure.is_some();
            let retention = if has_names {
                ENDPOINT_RETENTION
            } else {
                Duration::ZERO
            };
            let wanted = self.current(began, retention);
            let is_settled = wanted == committed()
                || commit(node, Command::SetSignInEndpoints(wanted))
                    .await
                    .is_some();
            if is_settled && !has_names && !self.is_failing {
                return;
            }
            sleep(RESOLVE_INTERVAL).await;
        }
    }

    /// A host's own name often resolves to a loopback address, which no tunnel may reach.
    fn note(&mut self, found: &[IpAddr], port: u16, now: Instant) {
        let usable = found
            .iter()
            .filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
        self.seen
            .extend(usable.map(|ip| (SocketAddr::new(*ip, port), now)));
    }

    /// The most recent endpoints, sorted. None expires while a name cannot be resolved.
    fn current(&mut self, now: Instant, retention: Duration) -> Vec<SocketAddr> {
        let mut all = Vec::from_iter(std::mem::take(&mut self.seen));
        all.retain(|(_, at)| self.is_failing || now.duration_since(*at) <= retention);
        all.sort_by_key(|(_, at)| Reverse(*at));
        self.seen
            .extend(all.into_iter().take(MAX_SIGN_IN_ENDPOINTS));
        self.seen.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_address_stays_for_a_while_and_during_a_failure() {
        let mut endpoints = Endpoints::default();
        let start = Instant::now();
        let [old, new] = [1_u8, 2].map(|n| IpAddr::from([192, 0, 2, n]));
        endpoints.note(&[old, IpAddr::from([127_u8, 0, 1, 1])], 443, start);
        let later = start + ENDPOINT_RETENTION;
        endpoints.note(&[new], 443, later);
        assert_eq!(endpoints.current(later, ENDPOINT_RETENTION).len(), 2);
        let last = later + RESOLVE_INTERVAL;
        endpoints.is_failing = true;
        assert_eq!(endpoints.current(last, ENDPOINT_RETENTION).len(), 2);
        endpoints.is_failing = false;
        assert_eq!(
            endpoints.current(last, ENDPOINT_RETENTION),
            [SocketAddr::new(new, 443)]
        );
    }
}
