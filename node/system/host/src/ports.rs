//! Finds the process that holds a port.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

/// The process name of a member.
const MEMBER: &str = "evergate";

/// Describes other programs that hold any of these UDP ports.
pub fn taken(ports: &[u16]) -> Vec<String> {
    let read = |name: &str| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let sockets = read("udp") + &read("udp6");
    let mut found = Vec::new();
    for port in ports {
        let inodes = inodes_at(&sockets, *port);
        let Some(inode) = inodes.first() else {
            continue;
        };
        match holder(inode) {
            Some((name, _)) if name == MEMBER => {}
            Some((name, pid)) => {
                found.push(format!(
                    "UDP port {port} is in use by {name} (process {pid})"
                ));
            }
            // A member's sockets are invisible without CAP_SYS_PTRACE, for example in a container.
            None if is_member_there() => {}
            None => found.push(format!("UDP port {port} is in use by another program")),
        }
    }
    found
}

/// The inodes of the sockets at a port, as `/proc/net/udp` lists them.
fn inodes_at(sockets: &str, port: u16) -> Vec<String> {
    let suffix = format!(":{port:04X}");
    let rows = sockets.lines().map(|line| line.split_whitespace());
    let at_port = rows.filter_map(|mut row| {
        let is_it = row.nth(1)?.ends_with(&suffix);
        row.nth(7).filter(|_| is_it).map(str::to_owned)
    });
    at_port.collect()
}

/// Returns the name and PID of a process that holds this socket, if visible to us.
fn holder(inode: &str) -> Option<(String, String)> {
    let wanted = format!("socket:[{inode}]");
    let has = |process: &Path| {
        let descriptors = fs::read_dir(process.join("fd"))
            .into_iter()
            .flatten()
            .flatten();
        let mut links = descriptors.filter_map(|d| fs::read_link(d.path()).ok());
        links.any(|link| link.as_os_str() == &*wanted)
    };
    let found = processes().find(|p| has(p))?;
    let pid = found.file_name()?.to_string_lossy().into_owned();
    Some((name_of(&found)?, pid))
}

/// Whether another process is a member.
fn is_member_there() -> bool {
    let own = std::process::id().to_string();
    let mut others = processes().filter(|p| !p.ends_with(&own));
    others.any(|p| name_of(&p).is_some_and(|name| name == MEMBER))
}

fn processes() -> impl Iterator<Item = PathBuf> {
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    // Besides processes there are files, and `self`.
    all.map(|p| p.path())
        .filter(|path| path.file_name().is_some_and(is_number))
}

fn name_of(process: &Path) -> Option<String> {
    let name = fs::read_to_string(process.join("comm")).ok()?;
    Some(name.trim().to_owned())
}

fn is_number(name: &OsStr) -> bool {
    name.as_encoded_bytes().iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn who_has_a_port_is_named() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        let said = taken(&[port]);
        let pid = std::process::id();
        assert!(
            said.len() == 1 && said[0].contains(&format!("process {pid}")),
            "{said:?}"
        );
        drop(socket);
        assert_eq!(
            inodes_at(
                "  12: 00000000:01F4 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 815 2 0 0\n",
                500
            ),
            ["815"]
        );
    }
}
