//! The files of the API's Unix sockets.

use evergate_catalog::log;
use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};
use tokio::net::{UnixListener, UnixStream};

/// Creates the socket with owner-only access, replacing a stale one.
pub(crate) async fn listen(path: &Path) -> io::Result<UnixListener> {
    let listener = bind(path).await?;
    // Until now the umask has kept other users out.
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Creates a socket, replacing a stale one.
pub(crate) async fn bind(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    if path.exists() {
        if UnixStream::connect(path).await.is_ok() {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                "another process listens there",
            ));
        }
        fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

pub(crate) fn remove(path: &Path) {
    if let Err(e) = fs::remove_file(path) {
        log!(ApiSocketKept, "cannot remove {}: {e}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[tokio::test]
    async fn a_socket_is_private_and_only_a_dead_one_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/admin.sock");
        let first = listen(&path).await.unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            listen(&path).await.unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        drop(first);
        assert!(path.exists());
        // Child processes of other tests hold the socket too, until they exec.
        let end = Instant::now() + Duration::from_secs(20);
        while let Err(error) = listen(&path).await {
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
            assert!(Instant::now() < end, "it is dead");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
