//! The member in this pod, by its administration socket.

use crate::files::RunDirectory;
use evergate_proto::admin::{
    GetStatusRequest, GetStatusResponse, ListGatewaysRequest, ListMembersRequest, Member,
    ServedGateway, WatchGatewaysRequest, admin_client::AdminClient,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::{sync::watch, time::sleep};
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint},
};
use tracing::debug;

/// The deadline of calls that only read.
const READ_DEADLINE: Duration = Duration::from_secs(3);

/// The interval of pings. A member that leaves one unanswered for twice as long counts as dead.
const PING: Duration = Duration::from_secs(2);

/// The pause between attempts to reach a member that is not running.
const RECONNECT: Duration = Duration::from_millis(100);

/// The gateways that the member serves with a valid lease; none while it does not answer.
pub(crate) type Served = watch::Receiver<Vec<ServedGateway>>;

/// A connection to the member, which is renewed whenever the member restarts.
#[derive(Clone)]
pub(crate) struct LocalMember(AdminClient<Channel>);

/// A request with a deadline.
pub(crate) fn within<T>(deadline: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(deadline);
    request
}

impl LocalMember {
    /// Prepares the connection. The member need not run yet.
    pub(crate) fn new(directory: &RunDirectory) -> anyhow::Result<Self> {
        let socket = format!("unix://{}", directory.admin_socket().display());
        let endpoint = Endpoint::from_shared(socket)?
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING * 2);
        let client = AdminClient::new(endpoint.connect_lazy());
        Ok(Self(
            client.max_decoding_message_size(evergate_proto::MAX_RESPONSE),
        ))
    }

    /// A client for any call.
    pub(crate) fn admin(&self) -> AdminClient<Channel> {
        self.0.clone()
    }

    /// The member's status.
    pub(crate) async fn status(&self) -> Result<GetStatusResponse, Status> {
        let request = within(READ_DEADLINE, GetStatusRequest {});
        Ok(self.admin().get_status(request).await?.into_inner())
    }

    /// The members of the cluster, including those that hold a token.
    pub(crate) async fn members(&self) -> Result<Vec<Member>, Status> {
        let request = within(READ_DEADLINE, ListMembersRequest {});
        let response = self.admin().list_members(request).await?;
        Ok(response.into_inner().members)
    }

    /// The names of the cluster's gateways.
    pub(crate) async fn gateway_names(&self) -> Result<BTreeSet<String>, Status> {
        let request = within(READ_DEADLINE, ListGatewaysRequest {});
        let response = self.admin().list_gateways(request).await?.into_inner();
        Ok(response.gateways.into_iter().map(|g| g.name).collect())
    }

    /// Asks whether the member serves a gateway in this epoch right now.
    pub(crate) async fn serves(&self, gateway: &ServedGateway) -> Result<bool, Status> {
        let request = within(READ_DEADLINE, WatchGatewaysRequest {});
        let mut stream = self.admin().watch_gateways(request).await?.into_inner();
        let first = stream.message().await?;
        Ok(first.is_some_and(|served| served.gateways.contains(gateway)))
    }

    /// Publishes the gateways that the member serves, for ever.
    pub(crate) async fn follow(self, served: watch::Sender<Vec<ServedGateway>>) {
        let publish = |now: Vec<ServedGateway>| {
            served.send_if_modified(|before| std::mem::replace(before, now) != *before);
        };
        loop {
            let followed = async {
                let response = self.admin().watch_gateways(WatchGatewaysRequest {}).await?;
                let mut stream = response.into_inner();
                while let Some(now) = stream.message().await? {
                    publish(now.gateways);
                }
                Ok::<(), Status>(())
            };
            if let Err(status) = followed.await {
                debug!("the member does not answer: {}", status.message());
            }
            publish(Vec::new());
            sleep(RECONNECT).await;
        }
    }
}

/// Whether a member leads a majority. Only its controller changes members and policy.
pub(crate) fn leads(status: &GetStatusResponse) -> bool {
    status.leads && status.without_majority_ms.is_none()
}
