//! Certificates that are ordered by ACME (RFC 8555): their accounts, their orders, and the time of
//! the next order.
//!
//! None of this is part of the policy. A renewal therefore makes no version of the policy, and no
//! version of the policy undoes a renewal.

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use evergate_ike::{
    identity::Identity,
    policy::{AcmeCertificate, Policy},
};
use evergate_model::{GatewayId, Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

evergate_catalog::limits! {
    /// Pause after a failed ACME order. It doubles with each further failure, which stays within
    /// Let's Encrypt's limit on failed validations.
    const FIRST_ORDER_PAUSE: Duration = Duration::from_secs(60);

    /// Longest pause between failed ACME orders, unless the CA asks for more. It is also at most a
    /// sixteenth of the lifetime of the certificate that is to be renewed.
    const MAX_ORDER_PAUSE: Duration = Duration::from_secs(6 * 3600);
}

/// The shortest pause, whatever lifetime a CA gives its certificates.
const MIN_ORDER_PAUSE: Duration = Duration::from_secs(5);

/// The lifetime below which a certificate is renewed after half of it, and not after two thirds.
const SHORT_LIFETIME: Duration = Duration::from_secs(10 * 86_400);

/// The state of all ACME certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acme {
    issued: u64,
    /// An entry for each name in a kept version of the policy, so that a rollback needs no order.
    entries: BTreeMap<String, AcmeEntry>,
}

/// The state of one [`AcmeCertificate`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeEntry {
    /// The number of the current or next attempt to get a certificate.
    pub attempt: u64,
    /// The account that was last registered.
    pub account: Option<AcmeAccount>,
    /// The certificate that was last issued.
    pub certificate: Option<IssuedCertificate>,
    /// The order in progress.
    pub order: Option<AcmeOrder>,
    /// The number of consecutive attempts that have failed.
    pub failures: u32,
    /// The reason for the last of these failures.
    pub error: String,
    /// The cluster's time before which no order begins.
    paused_until: UnixMillis,
    /// Whether an operator has asked for a new certificate.
    is_forced: bool,
}

/// An account at a CA (RFC 8555 §7.1.2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// The URL of the CA's directory.
    pub directory: String,
    /// The e-mail addresses that the account was registered with.
    pub contact: Vec<String>,
    /// The account's URL.
    pub url: String,
    /// The account's private key: PKCS #8 in DER.
    pub key: Secret,
}

/// An order (RFC 8555 §7.1.3), with all that another member needs to continue it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeOrder {
    /// The private key of the future certificate: PKCS #8 in DER.
    pub key: Secret,
    /// The order's URL, once the CA has the order.
    pub url: Option<String>,
    /// The key authorizations of the pending HTTP-01 challenges, by token (RFC 8555 §8.3).
    pub challenges: BTreeMap<String, String>,
    /// The gateways whose owners answer these challenges.
    pub listening: BTreeSet<GatewayId>,
}

/// A certificate that a CA has issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The URL of the CA's directory.
    pub directory: String,
    /// The names that were ordered.
    pub names: BTreeSet<Identity>,
    /// The profile that was ordered.
    pub profile: Option<String>,
    /// The certificate and its intermediates, in DER.
    pub chain: Vec<Vec<u8>>,
    /// The private key: PKCS #8 in DER.
    pub key: Secret,
    /// The start of the validity period, by the calendar.
    pub not_before: UnixMillis,
    /// The end of the validity period, by the calendar.
    pub not_after: UnixMillis,
}

/// An attempt to get a certificate, and the owner of a gateway that takes part in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAttempt {
    /// The name of the [`AcmeCertificate`].
    pub name: String,
    /// See [`AcmeEntry::attempt`].
    pub number: u64,
    /// The gateway.
    pub gateway: GatewayId,
    /// The owner's epoch.
    pub epoch: u32,
}

/// A step of an [`AcmeAttempt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeStep {
    /// Begins an order with this private key. Refused if an order is in progress.
    Begin(Secret),
    /// The CA has registered an account.
    Registered(AcmeAccount),
    /// The CA has the order under this URL.
    Placed(String),
    /// Replaces [`AcmeOrder::challenges`].
    Challenges(BTreeMap<String, String>),
    /// The gateway's owner answers the challenges.
    Listening,
    /// Ends the attempt with a certificate.
    Issued {
        /// The certificate.
        certificate: IssuedCertificate,
        /// The proposer's calendar time.
        calendar: UnixMillis,
    },
    /// Ends the attempt without a certificate.
    Failed {
        /// The reason, for the operator.
        error: String,
        /// The pause that the CA has asked for (RFC 8555 §6.6); zero for none.
        retry_after: Duration,
        /// Whether the CA no longer knows the account.
        is_account_gone: bool,
    },
}

impl IssuedCertificate {
    fn lifetime(&self) -> Duration {
        self.not_after.since(self.not_before)
    }

    /// The calendar time from which the certificate is renewed.
    fn renewal(&self) -> UnixMillis {
        match self.lifetime() {
            short if short < SHORT_LIFETIME => self.not_before + short / 2,
            long => self.not_before + long / 3 * 2,
        }
    }

    fn advised_renewal(&self, advised: Option<UnixMillis>) -> UnixMillis {
        // A CA that finds every new certificate due must not cause a series of orders.
        let earliest = self.not_before + self.lifetime() / 64;
        let own = self.renewal();
        advised.map_or(own, |at| at.max(earliest).min(own))
    }

    fn is_for(&self, wanted: &AcmeCertificate) -> bool {
        (&self.directory, &self.profile) == (&wanted.directory, &wanted.profile)
            && self.names.iter().all(|name| wanted.names.contains(name))
            && wanted.names.iter().all(|name| self.names.contains(name))
    }
}

impl AcmeEntry {
    /// The time until the next order is due, given the cluster's time and the calendar time. It is
    /// zero while an order is in progress.
    pub fn due_in(
        &self,
        wanted: &AcmeCertificate,
        now: UnixMillis,
        calendar: UnixMillis,
    ) -> Duration {
        self.due_as_advised_in(wanted, None, now, calendar)
    }

    /// Likewise, if the CA has advised to renew the certificate at this calendar time. The advice
    /// can only bring a renewal forward.
    pub fn due_as_advised_in(
        &self,
        wanted: &AcmeCertificate,
        advised: Option<UnixMillis>,
        now: UnixMillis,
        calendar: UnixMillis,
    ) -> Duration {
        if self.order.is_some() {
            return Duration::ZERO;
        }
        let kept = self.certificate.as_ref();
        let kept = kept.filter(|certificate| !self.is_forced && certificate.is_for(wanted));
        let renewal = kept.map_or(calendar, |kept| kept.advised_renewal(advised));
        renewal.since(calendar).max(self.paused_until.since(now))
    }

    /// The pause after the failures so far.
    fn back_off(&self) -> Duration {
        let factor = 2_u32.saturating_pow(self.failures.saturating_sub(1));
        let share = self.certificate.as_ref().map(|old| old.lifetime() / 16);
        let pause = FIRST_ORDER_PAUSE.saturating_mul(factor);
        let pause = pause.min(share.unwrap_or(Duration::MAX));
        pause.clamp(MIN_ORDER_PAUSE, MAX_ORDER_PAUSE)
    }

    fn end_attempt(&mut self) {
        self.attempt = self.attempt.wrapping_add(1);
        self.order = None;
    }

    fn forget_failures(&mut self) {
        (self.failures, self.paused_until) = (0, UnixMillis(0));
        self.error.clear();
    }

    fn take_step(&mut self, step: &AcmeStep, gateway: GatewayId, now: UnixMillis) {
        match (step, self.order.as_mut()) {
            (AcmeStep::Begin(key), _) => {
                self.order = Some(AcmeOrder {
                    key: key.clone(),
                    ..AcmeOrder::default()
                });
            }
            (AcmeStep::Registered(account), _) => self.account = Some(account.clone()),
            (AcmeStep::Placed(url), Some(order)) => order.url = Some(url.clone()),
            (AcmeStep::Challenges(challenges), Some(order)) => {
                order.challenges.clone_from(challenges);
                order.listening.clear();
            }
            (AcmeStep::Listening, Some(order)) => {
                order.listening.insert(gateway);
            }
            (AcmeStep::Placed(_) | AcmeStep::Challenges(_) | AcmeStep::Listening, None) => {}
            (
                AcmeStep::Issued {
                    certificate,
                    calendar,
                },
                _,
            ) => self.accept(certificate, now, *calendar),
            (
                AcmeStep::Failed {
                    error,
                    retry_after,
                    is_account_gone,
                },
                _,
            ) => {
                self.end_attempt();
                self.failures = self.failures.saturating_add(1);
                self.error.clone_from(error);
                self.paused_until = now + self.back_off().max(*retry_after);
                if *is_account_gone {
                    self.account = None;
                }
            }
        }
    }

    fn accept(&mut self, certificate: &IssuedCertificate, now: UnixMillis, calendar: UnixMillis) {
        self.end_attempt();
        self.forget_failures();
        self.is_forced = false;
        self.certificate = Some(certificate.clone());
        // A clock that is far ahead of the CA's would find every new certificate due again.
        let least = (certificate.lifetime() / 4).max(MIN_ORDER_PAUSE);
        if certificate.renewal() < calendar + least {
            self.paused_until = now + least;
        }
    }
}

impl Acme {
    /// The number of certificates that were issued so far.
    pub fn issued(&self) -> u64 {
        self.issued
    }

    /// The settings of each ACME certificate of a policy, with its state.
    pub fn of<'a>(
        &'a self,
        policy: &'a Policy,
    ) -> impl Iterator<Item = (&'a AcmeCertificate, &'a AcmeEntry)> {
        let all = policy.acme.iter();
        all.filter_map(move |wanted| Some((wanted, self.entries.get(&wanted.name)?)))
    }

    /// The state of the ACME certificate of this name.
    pub fn entry(&self, name: &str) -> Option<&AcmeEntry> {
        self.entries.get(name)
    }

    /// The private key of each issued certificate, by name.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&str, &Secret)> {
        let all = self.entries.iter();
        all.filter_map(|(name, entry)| Some((&name[..], &entry.certificate.as_ref()?.key)))
    }

    /// Forgets all accounts and orders, and makes all certificates due.
    pub(crate) fn renew_all(&mut self) {
        for entry in self.entries.values_mut() {
            entry.end_attempt();
            entry.forget_failures();
            entry.account = None;
            entry.is_forced = true;
        }
    }

    /// The policy with the issued certificates among the credentials of its connections.
    pub fn added_to(&self, policy: &Arc<Policy>) -> Arc<Policy> {
        let mut whole = Arc::clone(policy);
        for (wanted, entry) in self.of(policy) {
            if let Some(issued) = &entry.certificate {
                Arc::make_mut(&mut whole).add_issued(&wanted.name, &issued.chain, &issued.key);
            }
        }
        whole
    }

    /// The part that the next generation inherits: nothing that the policy has removed, and no
    /// order, which the CA may have forgotten when a backup is restored.
    pub(crate) fn inherited(&self, policy: &Policy) -> Self {
        let mut inherited = self.clone();
        let entries = &mut inherited.entries;
        entries.retain(|name, _| policy.acme_certificate(name).is_some());
        entries.values_mut().for_each(AcmeEntry::end_attempt);
        inherited
    }
}

impl State {
    /// The state of the ACME certificates.
    pub fn acme(&self) -> &Arc<Acme> {
        &self.body.acme
    }

    /// Whether an attempt goes on, and its epoch still owns the gateway.
    pub fn is_current_attempt(&self, attempt: &AcmeAttempt) -> bool {
        let entry = self.body.acme.entry(&attempt.name);
        entry.is_some_and(|entry| entry.attempt == attempt.number)
            && self.check_epoch(attempt.gateway, attempt.epoch).is_ok()
    }

    /// Applies [`Command::AdvanceOrder`](crate::Command::AdvanceOrder).
    pub(crate) fn advance_order(
        &mut self,
        attempt: &AcmeAttempt,
        step: &AcmeStep,
    ) -> Result<Outcome, Refusal> {
        let stale = || Refusal::StaleOrder(attempt.name.clone());
        if !self.is_current_attempt(attempt) {
            return Err(stale());
        }
        let now = self.clock();
        let acme = Arc::make_mut(&mut self.body.acme);
        let entry = acme.entries.get_mut(&attempt.name).ok_or_else(stale)?;
        if matches!(step, AcmeStep::Begin(_)) && entry.order.is_some() {
            return Err(stale());
        }
        entry.take_step(step, attempt.gateway, now);
        if matches!(step, AcmeStep::Issued { .. }) {
            acme.issued = acme.issued.wrapping_add(1);
        }
        Ok(Outcome::Applied)
    }

    /// Applies [`Command::RenewCertificate`](crate::Command::RenewCertificate).
    pub(crate) fn renew_certificate(&mut self, name: &str) -> Result<Outcome, Refusal> {
        let is_configured = self.policy().acme_certificate(name).is_some();
        let entry = Arc::make_mut(&mut self.body.acme).entries.get_mut(name);
        let entry = entry.filter(|_| is_configured);
        let entry = entry.ok_or_else(|| Refusal::UnknownCertificate(name.to_owned()))?;
        (entry.is_forced, entry.paused_until) = (true, UnixMillis(0));
        Ok(Outcome::Applied)
    }

    /// Follows a new version of the policy. Changed settings end an order and a pause, since the
    /// change may be the remedy for a failure.
    pub(crate) fn adopt_acme(&mut self) {
        let kept: Vec<_> = self.revisions().map(|r| Arc::clone(&r.policy)).collect();
        let [current, former, ..] = &kept[..] else {
            return;
        };
        let entries = &mut Arc::make_mut(&mut self.body.acme).entries;
        for wanted in &current.acme {
            entries.entry(wanted.name.clone()).or_default();
        }
        entries.retain(|name, entry| {
            if current.acme_certificate(name) != former.acme_certificate(name) {
                entry.end_attempt();
                entry.forget_failures();
            }
            kept.iter()
                .any(|policy| policy.acme_certificate(name).is_some())
        });
    }
}
