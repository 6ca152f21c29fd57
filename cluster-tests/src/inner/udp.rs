//! A UDP flow that a client has begun, and on which the server may speak first later.

use super::new_port;
use crate::flow::End;
use crate::lab::Lab;
use crate::{Result, millis, secs, until};
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The two sockets of the flow.
#[derive(Debug)]
pub struct UdpConnection {
    client: UdpSocket,
    server: UdpSocket,
    port: u16,
    seen_as: SocketAddr,
}

impl UdpConnection {
    /// Sends a datagram from the client, and one back.
    pub fn open(lab: &Lab, client: End<'_>, server: End<'_>) -> Result<Self> {
        let port = new_port();
        let bind = |(host, address): End<'_>, port: u16| -> Result<UdpSocket> {
            let address = SocketAddr::new(address.parse()?, port);
            let socket = lab.on(host, move || Ok(UdpSocket::bind(address)?))?;
            socket.set_read_timeout(Some(millis(200)))?;
            Ok(socket)
        };
        let client = bind(client, 0)?;
        let server = bind(server, port)?;
        client.connect(server.local_addr()?)?;
        let mut seen_as = client.local_addr()?;
        until(secs(20), "the server gets a datagram", || {
            client.send(&[0])?;
            seen_as = server.recv_from(&mut [0])?.1;
            Ok(true)
        })?;
        let connection = Self {
            client,
            server,
            port,
            seen_as,
        };
        connection.survived("its opening")?;
        Ok(connection)
    }

    /// The server's port, which no other connections of this process have.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The client's address, as the server sees it.
    #[must_use]
    pub fn source(&self) -> IpAddr {
        self.seen_as.ip()
    }

    /// Fails unless the server reaches the client, which stays silent and so cannot create a new
    /// conntrack entry. `what` names the event before, for the error.
    pub fn survived(&self, what: &str) -> Result<()> {
        // Late datagrams of an earlier check must not count.
        let text = what.as_bytes();
        let mut buffer = vec![0; text.len() + 1];
        until(secs(20), &format!("UDP passes after {what}"), || {
            self.server.send_to(text, self.seen_as)?;
            loop {
                let size = self.client.recv(&mut buffer)?;
                if buffer[..size] == *text {
                    return Ok(true);
                }
            }
        })
    }
}
