//! The connection to a member: its Unix socket, or TLS over TCP.

use super::{
    CtlArgs,
    error::{CtlArgumentError, CtlError},
};
use evergate_files::{ContentError, certificates, private_key, secret_line};
use evergate_http::grpc::{self, Connection, Dial};
use evergate_proto::admin::admin_client::AdminClient;
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};
use zeroize::Zeroizing;

/// Time to connect to one member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle time after which a member is pinged over TCP, and the time that it has to answer.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// A client of the API.
pub(super) type Client = AdminClient<InterceptedService<Channel, Bearer>>;

/// How to reach a member over TCP.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Over the network")]
pub(super) struct RemoteArgs {
    /// Members to try in turn, as [NAME=]HOST:PORT; NAME is the one in the certificate, HOST by
    /// default
    #[arg(long, global = true, env = "EVERGATE_SERVER", value_delimiter = ',', value_parser = server)]
    server: Vec<Server>,
    /// Certificate of the CA that certifies the members
    #[arg(long, global = true, env = "EVERGATE_CA")]
    ca: Option<PathBuf>,
    /// Your certificate
    #[arg(long, global = true, env = "EVERGATE_CERT")]
    cert: Option<PathBuf>,
    /// The private key of your certificate
    #[arg(long, global = true, env = "EVERGATE_KEY")]
    key: Option<PathBuf>,
    /// File with a token, instead of a certificate
    #[arg(
        long,
        global = true,
        env = "EVERGATE_TOKEN_FILE",
        hide_env_values = true
    )]
    token_file: Option<PathBuf>,
}

impl RemoteArgs {
    /// Whether calls go over the network instead of the socket.
    pub(super) fn is_used(&self) -> bool {
        !self.server.is_empty()
    }
}

#[derive(Clone, Debug)]
struct Server {
    name: ServerName<'static>,
    address: String,
}

fn server(text: &str) -> Result<Server, CtlArgumentError> {
    let (name, address) = text
        .split_once('=')
        .map_or((None, text), |(name, at)| (Some(name), at));
    let host = address
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    let (host, _) = host.ok_or(CtlArgumentError::NotAServer)?;
    let name = name.unwrap_or(host.trim_matches(['[', ']'])).to_owned();
    Ok(Server {
        name: name.try_into().map_err(|_| CtlArgumentError::NotAServer)?,
        address: address.to_owned(),
    })
}

/// Adds the token, if there is one, to every call.
#[derive(Clone)]
pub(super) struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// Connects to the socket, or to the first server that answers.
pub(super) async fn connect(arguments: &CtlArgs) -> Result<Client, CtlError> {
    connect_from(arguments, 0).await
}

/// Like `connect`, but begins further down the list of servers.
pub(super) async fn connect_from(arguments: &CtlArgs, first: usize) -> Result<Client, CtlError> {
    let remote = &arguments.remote;
    if !remote.is_used() {
        let channel = to_socket(&arguments.socket).await?;
        return Ok(client(channel, Bearer(None)));
    }
    let tls = tls(remote)?;
    let bearer = bearer(remote)?;
    let count = remote.server.len();
    let mut failures = Vec::new();
    for server in remote.server.iter().cycle().skip(first % count).take(count) {
        match to_server(server, &tls).await {
            Ok(channel) => return Ok(client(channel, bearer)),
            Err(error) => failures.push(format!("{}: {}", server.address, innermost(&error))),
        }
    }
    Err(CtlError::NoServer(failures))
}

fn client(channel: Channel, bearer: Bearer) -> Client {
    AdminClient::with_interceptor(channel, bearer)
        .max_decoding_message_size(evergate_proto::MAX_RESPONSE)
}

/// The URI is a placeholder: the connectors know where to go.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://evergate").connect_timeout(CONNECT_TIMEOUT)
}

async fn to_socket(socket: &Path) -> Result<Channel, CtlError> {
    let path = socket.to_owned();
    let dial: Dial = Box::new(move || {
        let path = path.clone();
        Box::pin(async move { UnixStream::connect(path).await.map(Connection::new) })
    });
    let connected = grpc::connect(endpoint(), dial).await;
    connected.map_err(|error| CtlError::Unreachable {
        socket: socket.to_owned(),
        cause: innermost(&error),
    })
}

async fn to_server(
    server: &Server,
    tls: &TlsConnector,
) -> Result<Channel, tonic::transport::Error> {
    let server = server.clone();
    let tls = tls.clone();
    let dial: Dial = Box::new(move || {
        let server = server.clone();
        let tls = tls.clone();
        Box::pin(async move {
            let tcp = TcpStream::connect(&server.address).await?;
            tcp.set_nodelay(true)?;
            let mut stream = tls.connect(server.name, tcp).await?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            if chain
                .first()
                .is_some_and(evergate_interconnect::tls::is_arbiters)
            {
                return Err(io::Error::other(
                    "the certificate is an arbiter's, which has no API",
                ));
            }
            // In TLS 1.3 a refusal of our certificate follows the handshake. Waiting for the
            // member's first bytes reveals the refusal here, with its reason.
            tokio::io::AsyncBufReadExt::fill_buf(&mut stream).await?;
            io::Result::Ok(Connection::new(stream))
        })
    });
    let endpoint = endpoint()
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    grpc::connect(endpoint, dial).await
}

/// The cause at the bottom of an error.
fn innermost(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => innermost(source),
        None => error.to_string(),
    }
}

fn unusable(file: &Path, why: impl Display) -> CtlError {
    CtlError::file("use", file.display(), io::Error::other(why.to_string()))
}

fn read<T>(file: &Path, reader: fn(&[u8]) -> Result<T, ContentError>) -> Result<T, CtlError> {
    let bytes = fs::read(file).map_err(|e| CtlError::unreadable(file, e))?;
    reader(&Zeroizing::new(bytes)).map_err(|e| unusable(file, e))
}

fn tls(remote: &RemoteArgs) -> Result<TlsConnector, CtlError> {
    let ca = remote
        .ca
        .as_deref()
        .ok_or(CtlError::Usage("--server needs --ca"))?;
    let mut roots = RootCertStore::empty();
    for certificate in read(ca, certificates)? {
        roots.add(certificate).map_err(|e| unusable(ca, e))?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder
        .map_err(|e| unusable(ca, e))?
        .with_root_certificates(roots);
    let mut config = match (&remote.cert, &remote.key) {
        (None, None) => builder.with_no_client_auth(),
        (Some(cert), Some(key)) => {
            let secret = read(key, private_key)?;
            let config = builder.with_client_auth_cert(read(cert, certificates)?, secret);
            config.map_err(|e| unusable(key, e))?
        }
        _ => return Err(CtlError::Usage("--cert and --key go together")),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

fn bearer(remote: &RemoteArgs) -> Result<Bearer, CtlError> {
    let Some(file) = &remote.token_file else {
        return Ok(Bearer(None));
    };
    let token = read(file, secret_line)?.text;
    let value = AsciiMetadataValue::try_from(format!("Bearer {}", *token));
    let mut value =
        value.map_err(|_| unusable(file, "the file holds something other than a token"))?;
    value.set_sensitive(true);
    Ok(Bearer(Some(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_checked_for_its_host_unless_it_is_named() {
        let name = |text| server(text).ok().map(|s| s.name.to_str().into_owned());
        assert_eq!(name("vpn.example:4512").as_deref(), Some("vpn.example"));
        assert_eq!(name("[2001:db8::1]:4512").as_deref(), Some("2001:db8::1"));
        assert_eq!(name("m1=192.0.2.1:4512").as_deref(), Some("m1"));
        assert_eq!(
            [name("vpn.example"), name("=a:1"), name("a:b")],
            [None, None, None]
        );
    }
}
