//! The replicated state of a cluster: commands go in, in one order, and every member computes the
//! same state.
//!
//! Pure: time comes with the entry, nothing is random, nothing does I/O. [`State::apply`] is the
//! only way in, and each command of an [`Entry`] is carried out whole or refused without any
//! effect.
//!
//! ```
//! use evergate_model::{GatewayId, UnixMillis};
//! use evergate_state::{Command, Entry, Outcome, State};
//!
//! let (member, incarnation, gateway) = ("m1".to_owned(), 7, GatewayId(1));
//! let register = Command::RegisterMember { member: member.clone(), incarnation };
//! let assign = Command::AssignGateway { gateway, member, incarnation, expected_epoch: 0 };
//! let entry = Entry { at: UnixMillis(1000), commands: vec![register, assign.clone(), assign] };
//!
//! let mut state = State::new();
//! let outcomes = state.apply(&entry);
//! assert_eq!(outcomes[1], Outcome::Epoch { epoch: 1 });
//! // The second assignment expects an epoch that is over.
//! assert!(matches!(outcomes[2], Outcome::Refused(_)));
//! assert_eq!(State::from_snapshot(&state.to_snapshot())?.epoch(gateway), 1);
//! # Ok::<(), evergate_state::SnapshotError>(())
//! ```

mod acme;
mod address_history;
mod api_tokens;
mod apply;
mod assertions;
mod audit;
mod calendar;
mod capabilities;
mod census;
mod changes;
mod command;
mod console;
mod devices;
mod document;
mod encoding;
mod endings;
mod enrolment;
mod evacuation;
mod events;
mod exposure;
mod format_version;
mod former_owners;
mod generation;
mod host_keys;
mod index;
mod intervals;
mod key_uses;
mod keys;
mod lease;
mod lease_terms;
mod limits;
mod load;
mod logins;
mod makers;
mod member_addresses;
mod migration;
mod moves;
mod ownership;
mod patch;
mod peers;
mod people;
mod pki;
mod reservation;
mod revisions;
mod revocations;
mod secrets;
mod section;
mod sessions;
mod sites;
mod snapshot;
mod staging;
mod state;
#[cfg(test)]
mod tests;
mod tickets;
mod topics;
mod usage;
mod user_records;
mod users;

pub use acme::{Acme, AcmeAccount, AcmeAttempt, AcmeEntry, AcmeOrder, AcmeStep, IssuedCertificate};
pub use address_history::{AddressHolder, Holding};
pub use api_tokens::{ApiRole, ApiToken, CertificateTag};
pub use audit::{AuditEntry, AuditResult};
pub use capabilities::MemberCapabilities;
pub use census::{ConnectionCounts, SaCounts};
pub use command::*;
pub use console::{ConsoleSession, ConsoleSessionCommand, ConsoleSessionKind, ConsoleSessions};
pub use encoding::DecodeError;
pub use endings::SaKey;
pub use enrolment::{Enrolment, EnrolmentStage, MemberPlacement};
pub use events::{Alert, Event, EventKind, EventSa, PackedEvent};
pub use exposure::{Compromise, Exposure, SecretKind, SecretsInUse};
pub use format_version::{FormatVersion, NotYet};
pub use former_owners::Tenure;
pub use host_keys::TokenClaim;
pub use key_uses::{BackupRecord, KeyNeeded};
pub use keys::{KeyId, MemberKeys};
pub use lease::{AddressLease, CONTEST_WAIT, PENDING_LEASE};
pub use lease_terms::LeaseTerms;
pub use limits::*;
pub use load::MemberLoad;
pub use logins::{LoginAttempt, LoginScope};
pub use makers::Maker;
pub use member_addresses::MemberPorts;
pub use migration::Migration;
pub use moves::{LastMove, MovedSa, SaMove};
pub use people::{
    AccessLimits, Account, Credential, DeviceLink, EnrolledDevice, Invitation, PeerAccess,
    PeerAttributes, PeopleCommand, PortalSession, ProviderGrant, Restriction, RuleChange,
    RuleCompiler, SignIn, SignInProof, SignInRefusal, Subject, TokenDigest,
};
pub use pki::{CertificateRecord, CertifiedKey, Issuer, Pki, PkiChange};
pub use reservation::Reservation;
pub use revisions::{PolicyTrial, Revision};
pub use revocations::CrlRecord;
pub use secrets::{ClusterSecrets, SecretPurpose, SecretRing};
pub use section::Unencodable;
pub use sessions::{
    AUTHORIZATION_WINDOW, AcceptedLogin, AccountingSession, AuthorizationChange, EndCause,
    SessionKey, SessionStage, SessionTerms, SessionUpdate, Traffic,
};
pub use sites::SiteRecord;
pub use snapshot::{SnapshotError, SnapshotSource};
pub use staging::{PolicyPart, PolicyProposal};
pub use state::{GatewayOwnership, Owner, RegisteredMember, State};
pub use topics::Topic;
pub use usage::{IkeSaUsage, Usage};
pub use user_records::RecordCommand;
pub use users::Bar;
