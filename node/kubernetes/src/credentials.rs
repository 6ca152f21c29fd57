//! `evergate-kubernetes credentials`: the cluster key and the members' certificates, as Secrets.
//!
//! The Secrets do not belong to the release. They outlive `helm uninstall` as the volumes do, whose
//! contents are unreadable without the key.

use crate::{
    api::ApiServer,
    release::{MAX_MEMBERS, Release},
};
use anyhow::{Context, anyhow};
use evergate_ike::certificate::Certificate;
use evergate_links::pki::{self, PemPair};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::api::{ObjectMeta, PostParams};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tracing::info;

/// The remaining lifetime below which an upgrade renews the certificates.
const RENEW_BEFORE: Duration = Duration::from_secs(2 * 365 * 24 * 3600);

/// The contents of a Secret.
type Data = BTreeMap<String, ByteString>;

/// Arguments of `evergate-kubernetes credentials`.
#[derive(Debug, clap::Args)]
pub(crate) struct CredentialsArgs {
    #[command(flatten)]
    release: Release,
    /// Create only the cluster key, because cert-manager issues the certificates
    #[arg(long)]
    key_only: bool,
}

/// Creates the Secrets that are missing. It never replaces the cluster key or the CA.
pub(crate) async fn run(arguments: CredentialsArgs) -> anyhow::Result<()> {
    let api = ApiServer::new(arguments.release).await?;
    ensure(&api, "key", new_cluster_key).await?;
    if arguments.key_only {
        return Ok(());
    }
    let members = api.release.object("members");
    let present = read(&api, &members).await?;
    // A new CA beside old certificates would split the cluster, so the CA is needed only to issue.
    if present.as_ref().is_some_and(|s| last(&api.release, s)) {
        return Ok(());
    }
    let authority = match &present {
        None => ensure(&api, "ca", new_authority).await?,
        Some(_) => read(&api, &api.release.object("ca"))
            .await?
            .with_context(|| {
                format!(
                    "the certificates in Secret {members} are due, but their CA's Secret is gone"
                )
            })?,
    };
    let authority = PemPair {
        certificate: text(&authority, "tls.crt")?,
        key: text(&authority, "tls.key")?.into(),
    };
    let data = issue_all(&api.release, &authority)?;
    match present {
        None => drop(create(&api, members, data).await?),
        Some(mut secret) => {
            secret.data = Some(data);
            let (secrets, options) = (api.objects::<Secret>(), PostParams::default());
            let renewed = secrets.replace(&members, &options, &secret);
            api.call("renew the certificates", renewed).await?;
            info!(event = "secret-written", "renewed Secret {members}");
        }
    }
    Ok(())
}

async fn read(api: &ApiServer, name: &str) -> anyhow::Result<Option<Secret>> {
    let secrets = api.objects::<Secret>();
    Ok(api.call("read a Secret", secrets.get_opt(name)).await?)
}

async fn create(api: &ApiServer, name: String, data: Data) -> anyhow::Result<Secret> {
    let secret = Secret {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            ..ObjectMeta::default()
        },
        data: Some(data),
        ..Secret::default()
    };
    let (secrets, options) = (api.objects(), PostParams::default());
    let created = secrets.create(&options, &secret);
    let created = api.call("create a Secret", created).await?;
    info!(event = "secret-written", "created Secret {name}");
    Ok(created)
}

/// Returns one of the release's Secrets, which is created if it is missing.
async fn ensure(
    api: &ApiServer,
    suffix: &str,
    contents: fn() -> anyhow::Result<Data>,
) -> anyhow::Result<Secret> {
    let name = api.release.object(suffix);
    match read(api, &name).await? {
        Some(present) => Ok(present),
        None => create(api, name, contents()?).await,
    }
}

fn entry(key: impl Into<String>, value: &str) -> (String, ByteString) {
    (key.into(), ByteString(value.into()))
}

fn text(secret: &Secret, key: &str) -> anyhow::Result<String> {
    let name = secret.metadata.name.as_deref().unwrap_or_default();
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    let value = value.with_context(|| format!("Secret {name} has no key {key}"))?;
    Ok(String::from_utf8_lossy(&value.0).into_owned())
}

fn new_cluster_key() -> anyhow::Result<Data> {
    let mut key = [0; 32];
    aws_lc_rs::rand::fill(&mut key).map_err(|_| anyhow!("the system gives no random bytes"))?;
    let line = base16ct::lower::encode_string(&key) + "\n";
    Ok([entry("cluster.key", &line)].into())
}

fn new_authority() -> anyhow::Result<Data> {
    let PemPair { certificate, key } = pki::authority()?;
    Ok([entry("tls.crt", &certificate), entry("tls.key", &key)].into())
}

/// Issues certificates for all members that the release may ever have, so that scaling needs none.
fn issue_all(release: &Release, authority: &PemPair) -> anyhow::Result<Data> {
    let mut data = Data::from([entry("ca.crt", &authority.certificate)]);
    for name in (0..MAX_MEMBERS).map(|ordinal| release.member(ordinal)) {
        let PemPair { certificate, key } = pki::issue(authority, &name)?;
        data.extend([
            entry(format!("{name}.crt"), &certificate),
            entry(format!("{name}.key"), &key),
        ]);
    }
    Ok(data)
}

/// Whether every member has a certificate that is not yet due for renewal.
fn last(release: &Release, secret: &Secret) -> bool {
    let expiry = |ordinal| {
        let pem = text(secret, &format!("{}.crt", release.member(ordinal))).ok()?;
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        Some(UNIX_EPOCH + Duration::from_millis(Certificate::parse(&der).ok()?.not_after.0))
    };
    let due = SystemTime::now() + RENEW_BEFORE;
    (0..MAX_MEMBERS).all(|ordinal| expiry(ordinal).is_some_and(|expiry| expiry > due))
}
