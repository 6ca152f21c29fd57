//! Points a gateway's EndpointSlice to the pod that serves it.
//!
//! kube-proxy moves a UDP flow only when its endpoint is replaced by another. The owner therefore
//! replaces the one endpoint in a single write, and a former owner writes nothing: the slice is
//! never empty, and never lists an endpoint that is not ready.
//!
//! The slices of sibling gateways belong to one Service, which thus leads to every member that
//! serves a sibling. A selector would do that too, but would keep the pod of a dead node as an
//! endpoint for most of a minute. Here the takeover replaces it.

use super::{RetryTimer, current};
use crate::{
    api::{ApiError, ApiServer},
    member::{LocalMember, Served},
    release::Pod,
};
use evergate_catalog::log;
use evergate_proto::admin::ServedGateway;
use futures::future::join_all;
use k8s_openapi::api::{
    core::v1::ObjectReference,
    discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
};
use kube::{ResourceExt, api::PostParams};
use tracing::debug;

/// The annotation with the epoch in which the listed pod took the gateway.
const EPOCH: &str = "evergate.io/epoch";

/// The reason why an endpoint was not replaced.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the slice is of a later epoch, and the member does not confirm its lease")]
    Superseded,
}

/// The writer of the EndpointSlices of the gateways that this pod's member serves.
pub(crate) struct EndpointSliceWriter {
    api: ApiServer,
    member: LocalMember,
    pod: Pod,
}

impl EndpointSliceWriter {
    pub(crate) fn new(api: &ApiServer, member: &LocalMember, pod: &Pod) -> Self {
        Self {
            api: api.clone(),
            member: member.clone(),
            pod: pod.clone(),
        }
    }

    /// Runs for ever.
    pub(crate) async fn run(self, mut served: Served) {
        let mut pace = RetryTimer::new();
        loop {
            let gateways = current(&mut served);
            let claims = join_all(gateways.iter().map(|gateway| self.claim(gateway)));
            // A takeover must not wait for a slow call about another gateway.
            let outcomes = tokio::select! {
                outcomes = claims => outcomes,
                Ok(()) = served.changed() => continue,
            };
            for error in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
                debug!("an endpoint stays as it is: {error}");
            }
            let succeeded = outcomes.iter().all(Result::is_ok);
            pace.wait(succeeded, &mut served).await;
        }
    }

    /// Makes this pod the endpoint of a gateway, by compare-and-set on the version that was read.
    async fn claim(&self, gateway: &ServedGateway) -> Result<(), ClaimError> {
        let name = self.api.release.object(&gateway.name);
        let slices = self.api.objects::<EndpointSlice>();
        let read = self.api.call("read an EndpointSlice", slices.get(&name));
        let mut slice = read.await?;
        let endpoints = vec![self.endpoint(&slice.address_type)];
        let epoch = slice.annotations().get(EPOCH).and_then(|e| e.parse().ok());
        if epoch == Some(gateway.epoch) && slice.endpoints == endpoints {
            return Ok(());
        }
        // A later epoch means that our information is outdated, unless the member holds the lease
        // even after the read. Then that epoch is of a cluster that was since restored or founded
        // anew.
        if epoch >= Some(gateway.epoch) && !self.member.serves(gateway).await.unwrap_or(false) {
            return Err(ClaimError::Superseded);
        }
        slice.endpoints = endpoints;
        let annotations = slice.annotations_mut();
        annotations.insert(EPOCH.to_owned(), gateway.epoch.to_string());
        let options = PostParams::default();
        let replaced = slices.replace(&name, &options, &slice);
        self.api.call("replace an endpoint", replaced).await?;
        log!(
            EndpointReplaced,
            gateway = gateway.name,
            epoch = gateway.epoch,
            "EndpointSlice {name} leads to this pod"
        );
        Ok(())
    }

    /// This pod as an endpoint. MetalLB and `externalTrafficPolicy: Local` need its node, and AWS'
    /// controller ignores endpoints that refer to no pod.
    fn endpoint(&self, address_type: &str) -> Endpoint {
        let pod = &self.pod;
        let addresses = pod.addresses.iter();
        // A pod without such an address yields an endpoint that the API server refuses.
        let addresses = addresses.filter(|a| a.is_ipv6() == (address_type == "IPv6"));
        Endpoint {
            addresses: addresses.map(ToString::to_string).collect(),
            conditions: Some(EndpointConditions {
                ready: Some(true),
                serving: Some(true),
                terminating: Some(false),
            }),
            node_name: Some(pod.node.clone()),
            zone: Some(pod.zone.clone()).filter(|zone| !zone.is_empty()),
            target_ref: Some(ObjectReference {
                kind: Some("Pod".to_owned()),
                namespace: Some(self.api.release.namespace.clone()),
                name: Some(pod.name.clone()),
                uid: Some(pod.uid.clone()),
                ..ObjectReference::default()
            }),
            ..Endpoint::default()
        }
    }
}
