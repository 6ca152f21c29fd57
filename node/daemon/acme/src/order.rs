//! One order, from the account to the certificate (RFC 8555 §7.3 to §7.5).
//!
//! The order's status at the CA decides on each step, so the same code continues the order of a
//! former owner.

use crate::{
    attempt::commit,
    certificate,
    https::{Https, RetryAfter},
};
use anyhow::{Context, bail, ensure};
use evergate_handle::MemberHandle;
use evergate_ike::{identity::Identity, policy::AcmeCertificate};
use evergate_model::Secret;
use evergate_state::{
    AcmeAccount, AcmeAttempt, AcmeOrder, AcmeStep, IssuedCertificate, State, Topic,
};
use evergate_tasks::Task;
use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, ChallengeStatus, ChallengeType, Error,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Time that an ACME order waits until all gateways answer its challenges. Then the CA is asked
    /// all the same, since no name may lead to a gateway that has no owner.
    const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
}

/// The longest token of a challenge that is replicated, in bytes. CAs use 43.
const MAX_TOKEN: usize = 256;

/// The problem type for too many requests (RFC 8555 §6.7).
const RATE_LIMITED: &str = "urn:ietf:params:acme:error:rateLimited";

/// The schedule for asking whether the CA has validated the names, or issued the certificate.
const POLL: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(120));

/// An attempt to get a certificate, with what the state had when this process took it up.
pub(crate) struct Job {
    pub(crate) attempt: AcmeAttempt,
    pub(crate) wanted: AcmeCertificate,
    pub(crate) account: Option<AcmeAccount>,
    /// The certificate that is to be replaced.
    pub(crate) former: Option<IssuedCertificate>,
    /// The order, if another process has begun it.
    pub(crate) begun: Option<AcmeOrder>,
}

impl Job {
    /// Gets the certificate. A pause that the CA asks for is noted in `retry_after`.
    pub(crate) async fn obtain(
        &self,
        node: &MemberHandle,
        retry_after: RetryAfter,
    ) -> anyhow::Result<IssuedCertificate> {
        // The key is committed first, so a member without a majority does not call the CA.
        let key = self.key(node).await?;
        let wanted = self.wanted.clone();
        let https = Task::contained("acme-trust")
            .spawn_blocking(move || Https::new(&wanted, retry_after))
            .await??;
        let account = self.account(node, https).await;
        let account = account.context("cannot use an account at the CA")?;
        let order = self.place(node, &account).await;
        let mut order = order.context("cannot place the order")?;
        if order.state().status == OrderStatus::Pending {
            let validated = self.validate(node, &mut order).await;
            validated.context("the names are not validated")?;
        }
        if order.state().status == OrderStatus::Invalid {
            let reason = why(&mut order).await?;
            bail!("the names are not validated: {reason}");
        }
        if order.state().status == OrderStatus::Ready {
            let request = certificate::request(&self.wanted, &key)?;
            let finalized = order.finalize_csr(&request).await;
            finalized.context("cannot finalize the order")?;
        }
        let pem = order.poll_certificate(&POLL).await;
        let pem = pem.context("cannot fetch the certificate")?;
        certificate::issued(&self.wanted, &pem, key).context("the certificate is unusable")
    }

    /// The private key of the order.
    async fn key(&self, node: &MemberHandle) -> anyhow::Result<Secret> {
        if let Some(begun) = &self.begun {
            return Ok(begun.key.clone());
        }
        let key = Task::contained("acme-key")
            .spawn_blocking(certificate::new_key)
            .await??;
        commit(node, &self.attempt, AcmeStep::Begin(key.clone())).await?;
        Ok(key)
    }

    /// The account, which is registered unless there is one for these settings.
    async fn account(&self, node: &MemberHandle, https: Https) -> anyhow::Result<Account> {
        let directory = self.wanted.directory.clone();
        let contact = self.wanted.contact.clone();
        let builder = Account::builder_with_http(Box::new(https));
        if let Some(known) = &self.account
            && known.directory == directory
            && known.contact == contact
        {
            return Ok(known_account(builder, known).await?);
        }
        let urls: Vec<String> = contact.iter().map(|to| format!("mailto:{to}")).collect();
        let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
        let request = NewAccount {
            contact: &urls,
            terms_of_service_agreed: self.wanted.accept_terms,
            only_return_existing: false,
        };
        let (account, credentials) = builder.create(&request, directory.clone(), None).await?;
        let registered = AcmeAccount {
            directory,
            contact,
            url: account.id().to_owned(),
            key: Secret::new(credentials.private_key().secret_pkcs8_der().to_vec()),
        };
        commit(node, &self.attempt, AcmeStep::Registered(registered)).await?;
        Ok(account)
    }

    /// The order at the CA, which is placed unless a former owner has done so.
    async fn place(&self, node: &MemberHandle, account: &Account) -> anyhow::Result<Order> {
        if let Some(AcmeOrder { url: Some(url), .. }) = &self.begun {
            return Ok(account.order(url.clone()).await?);
        }
        let identifiers: Vec<Identifier> = self.wanted.names.iter().map(identifier).collect();
        let request = || match &self.wanted.profile {
            Some(profile) => NewOrder::new(&identifiers).profile(profile),
            None => NewOrder::new(&identifiers),
        };
        let former = self.former.as_ref();
        let former = former.filter(|former| former.directory == self.wanted.directory);
        let order = match former.and_then(|former| certificate::identifier(former).ok()) {
            // A CA may exempt a replacement from its limits (RFC 9773 §5). It refuses one if the
            // account or all names are new, or if an earlier attempt has replaced the certificate.
            Some(id) => match account.new_order(&request().replaces(id)).await {
                Err(error) if !is_rate_limit(&error) => account.new_order(&request()).await?,
                placed => placed?,
            },
            None => account.new_order(&request()).await?,
        };
        let placed = AcmeStep::Placed(order.url().to_owned());
        commit(node, &self.attempt, placed).await?;
        Ok(order)
    }

    /// Has the gateways answer the challenges until the order is ready or invalid.
    async fn validate(&self, node: &MemberHandle, order: &mut Order) -> anyhow::Result<()> {
        ensure!(
            order.state().authorizations.len() <= self.wanted.names.len(),
            "the CA asks for more authorizations than there are names"
        );
        let challenges = AcmeStep::Challenges(pending_challenges(order).await?);
        commit(node, &self.attempt, challenges).await?;
        let name = self.attempt.name.clone();
        let is_answered = move |state: &State| all_listen(state, &name);
        let _ = timeout(
            LISTEN_TIMEOUT,
            node.replica.until(Topic::Cluster, is_answered),
        )
        .await;
        self.ask_for_validation(order).await?;
        order.poll_ready(&POLL).await?;
        commit(node, &self.attempt, AcmeStep::Challenges(BTreeMap::new())).await
    }

    async fn ask_for_validation(&self, order: &mut Order) -> anyhow::Result<()> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Pending
                && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
                && challenge.status == ChallengeStatus::Pending
            {
                match challenge.set_ready().await {
                    // The former owner may have asked, and the CA may have finished just now.
                    Err(Error::Api(_)) if self.begun.is_some() => {}
                    asked => asked?,
                }
            }
        }
        Ok(())
    }
}

/// An account that is registered already. This fetches the CA's directory.
pub(crate) async fn known_account(
    builder: AccountBuilder,
    known: &AcmeAccount,
) -> Result<Account, Error> {
    let key = PrivatePkcs8KeyDer::from(known.key.expose());
    builder
        .from_parts(known.url.clone(), key, known.directory.clone())
        .await
}

fn is_rate_limit(error: &Error) -> bool {
    matches!(error, Error::Api(problem) if problem.r#type.as_deref() == Some(RATE_LIMITED))
}

fn identifier(name: &Identity) -> Identifier {
    match name {
        Identity::Address(address) => Identifier::Ip(*address),
        name => Identifier::Dns(certificate::text(name)),
    }
}

/// The key authorizations of an order's pending HTTP-01 challenges, by token.
async fn pending_challenges(order: &mut Order) -> anyhow::Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let name = authorization.identifier().to_string();
            let challenge = authorization.challenge(ChallengeType::Http01);
            let challenge = challenge.filter(|found| (1..=MAX_TOKEN).contains(&found.token.len()));
            let Some(challenge) = challenge else {
                bail!("the CA offers no HTTP-01 challenge for {name}");
            };
            let answer = challenge.key_authorization().as_str().to_owned();
            all.insert(challenge.token.clone(), answer);
        }
    }
    Ok(all)
}

/// Whether the owners of all gateways answer the challenges of an order, if it has any.
fn all_listen(state: &State, name: &str) -> bool {
    let entry = state.acme().entry(name);
    let order = entry.and_then(|entry| entry.order.as_ref());
    order.is_none_or(|order| {
        let gateways = state.policy().gateway_ids();
        order.challenges.is_empty() || gateways.iter().all(|id| order.listening.contains(id))
    })
}

/// The CA's reason for an invalid order, which is in the challenge that has failed.
async fn why(order: &mut Order) -> anyhow::Result<String> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let challenges = &authorization.refresh().await?.challenges;
        if let Some(problem) = challenges.iter().find_map(|c| c.error.as_ref()) {
            return Ok(problem.to_string());
        }
    }
    Ok("the CA gives no reason".to_owned())
}
