//! The format of a source, and the other inputs of an import.

use std::{net::IpAddr, path::PathBuf};

/// The format of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// strongSwan's swanctl.conf.
    Swanctl,
    /// strongSwan's ipsec.conf and ipsec.secrets.
    StrongSwan,
    /// Libreswan's ipsec.conf and ipsec.secrets.
    Libreswan,
}

/// The inputs of an import besides the file.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The format; by default it is recognised from the content.
    pub format: Option<Format>,
    /// The secrets of an ipsec.conf; by default ipsec.secrets beside it, if that exists.
    pub secrets: Option<PathBuf>,
    /// strongSwan's settings; by default strongswan.conf beside the file, or above a swanctl.conf,
    /// if that exists.
    pub strongswan_conf: Option<PathBuf>,
    /// The directory that absolute paths in the source start from, if it is a copy.
    pub root: Option<PathBuf>,
    /// The gateway's addresses, which tell whether it is `left` or `right` in an ipsec.conf.
    pub addresses: Vec<IpAddr>,
}
