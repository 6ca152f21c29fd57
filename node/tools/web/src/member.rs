//! The connection to the member's socket for the console or the portal.

use crate::ClientAddress;
use evergate_http::grpc::{self, Connection, Dial};
use evergate_proto::admin::admin_client::AdminClient;
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::net::UnixStream;
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

/// The interval of pings while a call is open. A member that leaves one unanswered for twice as
/// long counts as dead.
const PING: Duration = Duration::from_secs(3);

/// A channel whose calls are made on behalf of one client.
pub type ChannelFor = InterceptedService<Channel, OnBehalf>;

/// A client of the admin API whose calls are made on behalf of one client of the console.
pub type Api = AdminClient<ChannelFor>;

/// A connection to the member, which is renewed when the member restarts.
#[derive(Clone)]
pub struct Member(Channel);

/// Adds a client's token and address to every call.
#[derive(Clone, Default)]
pub struct OnBehalf {
    authorization: Option<AsciiMetadataValue>,
    address: Option<AsciiMetadataValue>,
}

impl OnBehalf {
    /// A token that cannot stand in a header is left out, so the member refuses the call.
    pub fn new(token: Option<&str>, ClientAddress(address): ClientAddress) -> Self {
        let header = token.map(|token| AsciiMetadataValue::try_from(format!("Bearer {token}")));
        let mut authorization = header.and_then(Result::ok);
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        Self {
            authorization,
            address: address.to_string().try_into().ok(),
        }
    }
}

impl Interceptor for OnBehalf {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let headers = [
            ("authorization", &self.authorization),
            ("x-evergate-client", &self.address),
        ];
        for (name, value) in headers {
            if let Some(value) = value {
                request.metadata_mut().insert(name, value.clone());
            }
        }
        Ok(request)
    }
}

impl Member {
    /// Prepares a connection to the first of these sockets that accepts one. No member need run.
    pub fn new(sockets: Vec<PathBuf>) -> Self {
        let sockets: Arc<[PathBuf]> = sockets.into();
        let dial: Dial = Box::new(move || {
            let sockets = Arc::clone(&sockets);
            Box::pin(async move {
                let mut result = Err(io::ErrorKind::NotFound.into());
                for socket in sockets.iter() {
                    result = UnixStream::connect(socket).await;
                    if result.is_ok() {
                        break;
                    }
                }
                result.map(Connection::new)
            })
        });
        // The URI is a placeholder: the connector knows where to go.
        let endpoint = Endpoint::from_static("http://evergate")
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING * 2);
        Self(grpc::connect_lazily(&endpoint, dial))
    }

    /// A channel for the calls of any service.
    pub fn channel(&self, client: OnBehalf) -> ChannelFor {
        InterceptedService::new(self.0.clone(), client)
    }

    /// A client of the admin API.
    pub fn api(&self, client: OnBehalf) -> Api {
        AdminClient::new(self.channel(client))
    }
}

/// Whether the member has sent this error. Errors of the connection have a local cause.
pub fn is_from_member(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}
