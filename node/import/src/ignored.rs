//! The keys that are called ignored: with or without them, the source's daemon treats peers and
//! traffic alike. Tests add each to a source, and compare what results.

use crate::{
    Format::{self, Libreswan, StrongSwan, Swanctl},
    NoteKind,
    tree::Section,
};

/// The part of a source that a key is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// `config setup`; for [`Format::Swanctl`], the section `charon` of any strongswan.conf.
    Daemon,
    /// A connection, or a `conn`.
    Connection,
    /// A `conn`, after the `left` or `right` that stands for the peer.
    Peer,
}

/// Keys that have no effect on peers and traffic, for the same reason.
#[derive(Clone, Copy, Debug)]
pub struct IgnoredKeys {
    /// The format that has the keys.
    pub format: Format,
    /// The part of the source that has the keys.
    pub place: Place,
    /// Each as `KEY=VALUE`, separated by spaces. A key with dots stands for its whole section.
    examples: &'static str,
    /// Why the keys have no effect.
    pub reason: &'static str,
}

const IKEV1: &str = "only for IKEv1";
const LOGS: &str = "this concerns only the old daemon's logs";
const TUNING: &str = "this concerns only the old daemon's process";
const OTHER_END: &str = "this takes effect only on the peer";

/// All keys that get a note of the kind [`NoteKind::Ignored`].
#[rustfmt::skip]
pub const IGNORED: &[IgnoredKeys] = &[
    keys(Swanctl, Place::Connection, IKEV1, "aggressive=yes dpd_timeout=1s pull=no"),
    keys(Swanctl, Place::Daemon, IKEV1,
        "accept_unencrypted_mainmode_messages=yes max_ikev1_exchanges=1 \
         i_dont_care_about_security_and_use_aggressive_mode_psk=yes"),
    keys(Swanctl, Place::Daemon, LOGS,
        "filelog.stderr.default=0 syslog.daemon.default=-1 journal.ike=-1"),
    keys(Swanctl, Place::Daemon, TUNING, "threads=24 ikesa_table_size=32 ikesa_table_segments=4"),
    keys(StrongSwan, Place::Daemon, LOGS, "charondebug=all"),
    keys(StrongSwan, Place::Connection, IKEV1,
        "aggressive=yes dpdtimeout=1s modeconfig=push pfs=yes xauth=server xauth_identity=a"),
    keys(StrongSwan, Place::Connection, "no end uses EAP", "eap_identity=a aaa_identity=a"),
    keys(StrongSwan, Place::Peer, OTHER_END, "updown=/bin/false"),
    keys(StrongSwan, Place::Peer, OTHER_END, "firewall=yes hostaccess=yes"),
    keys(Libreswan, Place::Daemon, IKEV1, "ikev1-policy=accept virtual-private=%v4:10.0.0.0/8"),
    keys(Libreswan, Place::Daemon, LOGS,
        "plutodebug=base logfile=/dev/stderr logappend=no logtime=no logip=no audit-log=no"),
    keys(Libreswan, Place::Daemon, TUNING, "nhelpers=1 dumpdir=/run protostack=xfrm"),
    keys(Libreswan, Place::Connection, IKEV1,
        "dpdtimeout=1 modecfgpull=yes nat-ikev1-method=drafts ikepad=no xauthby=alwaysok \
         xauthfail=soft"),
    keys(Libreswan, Place::Peer, OTHER_END, "updown=/bin/false nexthop=192.0.2.9"),
];

const fn keys(
    format: Format,
    place: Place,
    reason: &'static str,
    examples: &'static str,
) -> IgnoredKeys {
    IgnoredKeys {
        format,
        place,
        examples,
        reason,
    }
}

impl IgnoredKeys {
    /// Each key, with a value for tests.
    pub fn examples(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        self.examples.split(' ').filter_map(|e| e.split_once('='))
    }

    fn has(&self, key: &str) -> bool {
        let mut examples = self.examples();
        examples.any(|(listed, _)| listed.split('.').next() == key.split('.').next())
    }
}

/// Consumes the ignored keys of a section, and notes them.
pub(crate) fn take(section: &mut Section, format: Format, place: Place) {
    let is_here = |keys: &&IgnoredKeys| (keys.format, keys.place) == (format, place);
    for keys in IGNORED.iter().filter(is_here) {
        let settings = section.settings.extract_if(.., |s| keys.has(&s.key));
        let notes = settings.map(|setting| setting.note(NoteKind::Ignored, keys.reason));
        section.notes.extend(notes);
    }
}
