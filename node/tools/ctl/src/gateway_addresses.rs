//! The addresses of the first virtual gateway, which are the defaults of
//! `ctl remote-access`.

use super::{Client, CtlArgs, error::CtlError, error_message, timed};
use evergate_proto::admin::ListGatewaysRequest;
use ipnet::IpNet;

/// Both lists are empty on a standalone member.
pub(super) struct GatewayAddresses {
    pub(super) outer: Vec<IpNet>,
    pub(super) inner: Vec<IpNet>,
}

impl GatewayAddresses {
    pub(super) async fn of(client: &mut Client, arguments: &CtlArgs) -> Result<Self, CtlError> {
        let listed = client
            .list_gateways(timed(arguments, ListGatewaysRequest {}))
            .await;
        let listed = listed.map_err(|status| error_message(arguments, &status))?;
        let first = listed
            .into_inner()
            .gateways
            .into_iter()
            .next()
            .unwrap_or_default();
        let parse = |all: &[String]| all.iter().filter_map(|net| net.parse().ok()).collect();
        Ok(Self {
            outer: parse(&first.outer),
            inner: parse(&first.inner),
        })
    }

    /// The networks on our side of a tunnel: those that are given, or those of the inner addresses.
    pub(super) fn protected(&self, given: &[IpNet]) -> Result<Vec<String>, CtlError> {
        match if given.is_empty() { &self.inner } else { given } {
            [] => Err(CtlError::Usage(
                "the gateway has no inner address, so --local-net is needed, with the network on this side",
            )),
            all => Ok(networks(all)),
        }
    }

    /// Tells the operator how answers find their way to these networks.
    pub(super) fn route_advice(&self, networks: &[String]) -> String {
        let via = self.inner.first().map(|net| net.addr().to_string());
        format!(
            "Hosts on this side need a route to {} via {}.\n",
            networks.join(", "),
            via.as_deref().unwrap_or("the gateway")
        )
    }
}

/// Networks as a configuration has them.
pub(super) fn networks(all: &[IpNet]) -> Vec<String> {
    all.iter().map(|net| net.trunc().to_string()).collect()
}
