//! Asks the CA when each certificate should be renewed (RFC 9773). That is how a CA announces that
//! it revokes a certificate.
//!
//! The advice is not replicated: a successor asks again.

use crate::{
    certificate,
    https::{Https, RetryAfter},
    order::known_account,
    schedule::ordering_gateway,
};
use evergate_handle::MemberHandle;
use evergate_ike::policy::AcmeCertificate;
use evergate_model::UnixMillis;
use evergate_state::{AcmeAccount, IssuedCertificate, Owner, State, Topic};
use evergate_tasks::Task;
use instant_acme::{Account, Error, HttpClient};
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

evergate_catalog::limits! {
    /// Shortest time between two requests for the renewal information of an ACME certificate. The
    /// CA names the time.
    const MIN_ADVICE_PAUSE: Duration = Duration::from_secs(60);

    /// Longest time between two requests for the renewal information of an ACME certificate. A CA
    /// may revoke a certificate at a day's notice.
    const MAX_ADVICE_PAUSE: Duration = Duration::from_secs(6 * 3600);
}

/// The pause after a request that has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(3600);

/// The calendar times at which certificates should be renewed, by their chains.
pub(crate) type Advice = BTreeMap<Vec<Vec<u8>>, UnixMillis>;

/// A certificate about which this process asks.
struct Held {
    wanted: AcmeCertificate,
    account: AcmeAccount,
    certificate: IssuedCertificate,
}

/// Keeps the advice up to date while this process is the one that orders, until the log ends.
pub(crate) async fn follow(node: &MemberHandle, advice: &watch::Sender<Advice>) {
    let mut applied = node.replica.follow(Topic::Cluster);
    let mut next = BTreeMap::<Vec<Vec<u8>>, Instant>::new();
    loop {
        let calendar = node.clock.calendar();
        let all = node.replica.read(|state| held(state, &node.me, calendar));
        let is_held = |chain: &Vec<Vec<u8>>| all.iter().any(|h| h.certificate.chain == *chain);
        next.retain(|chain, _| is_held(chain));
        advice.send_if_modified(|advice| {
            advice.retain(|chain, _| is_held(chain));
            false
        });
        for held in &all {
            let chain = &held.certificate.chain;
            if next.get(chain).is_none_or(|at| *at <= Instant::now()) {
                let pause = held.update(advice).await;
                next.insert(chain.clone(), Instant::now() + pause);
            }
        }
        let changed = match next.values().min() {
            Some(at) => timeout_at(*at, applied.changed()).await.unwrap_or(Ok(())),
            None => applied.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn held(state: &State, me: &Owner, calendar: UnixMillis) -> Vec<Held> {
    if state.epoch_of(ordering_gateway(state), me).is_none() {
        return Vec::new();
    }
    let all = state.acme().of(state.policy());
    let held = all.filter_map(|(wanted, entry)| {
        let (account, certificate) = (entry.account.as_ref()?, entry.certificate.as_ref()?);
        let is_of_ca = [&account.directory, &certificate.directory] == [&wanted.directory; 2];
        // Nobody may ask about an expired certificate (RFC 9773 §4.3).
        (is_of_ca && certificate.not_after > calendar).then(|| Held {
            wanted: wanted.clone(),
            account: account.clone(),
            certificate: certificate.clone(),
        })
    });
    held.collect()
}

impl Held {
    /// Asks the CA, and returns the pause before the next request. Without an answer the former
    /// advice stands, or else the certificate's lifetime decides.
    async fn update(&self, advice: &watch::Sender<Advice>) -> Duration {
        let asked = async {
            let wanted = self.wanted.clone();
            let https = Task::contained("acme-trust")
                .spawn_blocking(move || Https::new(&wanted, RetryAfter::default()))
                .await??;
            ask(Box::new(https), &self.account, &self.certificate).await
        };
        match asked.await {
            Ok(Some((at, pause))) => {
                advice.send_modify(|advice| {
                    advice.insert(self.certificate.chain.clone(), at);
                });
                pause
            }
            Ok(None) => MAX_ADVICE_PAUSE,
            Err(error) => {
                let name = &self.wanted.name;
                tracing::debug!("no renewal information for ACME certificate {name}: {error:#}");
                FAILURE_PAUSE
            }
        }
    }
}

/// The time at which to renew a certificate, and the pause before the next request; `None` if the
/// CA gives no advice.
async fn ask(
    client: Box<dyn HttpClient>,
    account: &AcmeAccount,
    issued: &IssuedCertificate,
) -> anyhow::Result<Option<(UnixMillis, Duration)>> {
    let account = known_account(Account::builder_with_http(client), account).await?;
    let id = certificate::identifier(issued)?;
    let (info, pause) = match account.renewal_info(&id).await {
        Err(Error::Unsupported(_)) => return Ok(None),
        answer => answer?,
    };
    let window = [info.suggested_window.start, info.suggested_window.end];
    let [start, end] = window.map(|time| {
        let seconds = u64::try_from(time.unix_timestamp()).unwrap_or_default();
        UnixMillis(seconds.saturating_mul(1000))
    });
    anyhow::ensure!(start < end, "the window is empty");
    // The signature's last byte is as good as random, and the same for each request and owner.
    let random = issued.chain.first().and_then(|own| own.last());
    let at = start + end.since(start) / 256 * random.copied().map_or(0, u32::from);
    Ok(Some((at, pause.clamp(MIN_ADVICE_PAUSE, MAX_ADVICE_PAUSE))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use evergate_model::Secret;
    use hyper::{Request, Response, header::RETRY_AFTER};
    use instant_acme::{BodyWrapper, BytesResponse};
    use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair};
    use std::{collections::BTreeSet, pin::Pin};

    const DIRECTORY: &str = "https://ca.test/directory";

    /// A CA that gives this window, in hours of 1 January 1970, and this `Retry-After`.
    struct Ca(Option<([u8; 2], u64)>);

    impl HttpClient for Ca {
        fn request(
            &self,
            request: Request<BodyWrapper<Bytes>>,
        ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
            let urls = r#""newNonce": "n", "newAccount": "a", "newOrder": "o""#;
            let (body, pause) = match (request.uri() == DIRECTORY, self.0) {
                (_, None) => (format!("{{{urls}}}"), 0),
                (true, _) => (
                    format!(r#"{{{urls}, "renewalInfo": "https://ca.test/ari"}}"#),
                    0,
                ),
                (false, Some((hours, pause))) => {
                    // The serial number keeps the zero before its high bit (RFC 9773 §4.1).
                    assert_eq!(request.uri(), "https://ca.test/ari/AQID.AIdlQyE");
                    let [start, end] = hours.map(|hour| format!("1970-01-01T{hour:02}:00:00Z"));
                    let window = format!(r#"{{"start": "{start}", "end": "{end}"}}"#);
                    (format!(r#"{{"suggestedWindow": {window}}}"#), pause)
                }
            };
            let head = Response::builder().header(RETRY_AFTER, pause).body(());
            let (parts, ()) = head.unwrap().into_parts();
            let body = Box::new(Bytes::from(body));
            Box::pin(std::future::ready(Ok(BytesResponse { parts, body })))
        }
    }

    #[tokio::test]
    async fn the_advice_is_one_time_in_the_window_and_the_pause_is_bounded() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut ca = CertificateParams::default();
        ca.key_identifier_method = KeyIdMethod::PreSpecified(vec![1, 2, 3]);
        let mut own = CertificateParams::default();
        own.serial_number = Some(vec![0x87, 0x65, 0x43, 0x21].into());
        own.use_authority_key_identifier_extension = true;
        let own = own.signed_by(&key, &Issuer::from_params(&ca, &key));
        let issued = IssuedCertificate {
            directory: DIRECTORY.into(),
            names: BTreeSet::new(),
            profile: None,
            chain: vec![own.unwrap().der().to_vec()],
            key: Secret::default(),
            not_before: UnixMillis(0),
            not_after: UnixMillis(0),
        };
        let account = AcmeAccount {
            directory: DIRECTORY.into(),
            contact: Vec::new(),
            url: "https://ca.test/account".into(),
            key: Secret::new(key.serialize_der()),
        };
        let asked = |answer| ask(Box::new(Ca(answer)), &account, &issued);

        let (at, pause) = asked(Some(([1, 2], 1))).await.unwrap().unwrap();
        assert!((3_600_000..7_200_000).contains(&at.0));
        assert_eq!(pause, MIN_ADVICE_PAUSE);
        let again = asked(Some(([1, 2], 86_400))).await.unwrap();
        assert_eq!(again, Some((at, MAX_ADVICE_PAUSE)));
        assert!(asked(Some(([2, 1], 1))).await.is_err());
        assert_eq!(asked(None).await.unwrap(), None);
    }
}
