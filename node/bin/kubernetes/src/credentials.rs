//! `evergate-kubernetes credentials`: the cluster key and the members' certificates, as Secrets.
//!
//! The Secrets do not belong to the release. They outlive `helm uninstall` as the volumes do, whose
//! contents are unreadable without the key.

use crate::{
    api::ApiServer,
    release::{MAX_MEMBERS, Release},
};
use anyhow::anyhow;
use evergate_catalog::log;
use evergate_provision::pki;
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::api::{ObjectMeta, PostParams};
use std::collections::BTreeMap;

/// The key of the trusted CAs in the members' Secret, and the name of their file.
pub(crate) const AUTHORITIES: &str = "ca.crt";

/// The same for the CRL.
pub(crate) const CRL: &str = "ca.crl";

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

/// Creates the Secrets and certificates that are missing. It never replaces the cluster key.
pub(crate) async fn run(arguments: CredentialsArgs) -> anyhow::Result<()> {
    let api = ApiServer::new(arguments.release).await?;
    ensure(&api, "key", new_cluster_key).await?;
    if arguments.key_only {
        return Ok(());
    }
    let members = api.release.object("members");
    let present = read(&api, &members).await?;
    let known = present.as_ref().and_then(|secret| secret.data.clone());
    let Some(data) = completed(&api.release, known.unwrap_or_default())? else {
        return Ok(());
    };
    match present {
        None => drop(create(&api, members, data).await?),
        Some(mut secret) => {
            secret.data = Some(data);
            let secrets = api.objects::<Secret>();
            let options = PostParams::default();
            let renewed = secrets.replace(&members, &options, &secret);
            api.call("renew the certificates", renewed).await?;
            log!(SecretWritten, "renewed Secret {members}");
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
    let secrets = api.objects();
    let options = PostParams::default();
    let created = secrets.create(&options, &secret);
    let created = api.call("create a Secret", created).await?;
    log!(SecretWritten, "created Secret {name}");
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

fn new_cluster_key() -> anyhow::Result<Data> {
    let mut key = [0; 32];
    aws_lc_rs::rand::fill(&mut key).map_err(|_| anyhow!("the system gives no random bytes"))?;
    let line = base16ct::lower::encode_string(&key) + "\n";
    Ok([entry("cluster.key", &line)].into())
}

/// Adds certificates for all members that the release may ever have, so that scaling needs none. A
/// certificate whose key was removed is revoked and replaced. Returns `None` if nothing is missing.
///
/// Each call that issues has a CA of its own, which it adds to the trusted ones. That CA's key is
/// never stored: the controller may read every Secret.
fn completed(release: &Release, mut data: Data) -> anyhow::Result<Option<Data>> {
    let files = |name: &str| [format!("{name}.crt"), format!("{name}.key")];
    let names = (0..MAX_MEMBERS).map(|ordinal| release.member(ordinal));
    let names = names.chain([release.arbiter()]);
    let is_lacking = |name: &String| !files(name).iter().all(|file| data.contains_key(file));
    let lacking: Vec<String> = names.filter(is_lacking).collect();
    if lacking.is_empty() && data.contains_key(CRL) {
        return Ok(None);
    }
    let authority = pki::authority()?;
    let mut revoked = Vec::new();
    for name in &lacking {
        let [certificate, key] = files(name);
        let pair = match *name == release.arbiter() {
            true => pki::issue_lasting_arbiter(&authority, name)?,
            false => pki::issue_lasting(&authority, name, &release.api_name())?,
        };
        revoked.extend(data.remove(&certificate).map(|former| former.0));
        data.extend([entry(certificate, &pair.certificate), entry(key, &pair.key)]);
    }
    let former = data.get(CRL).map(|list| &list.0[..]);
    let list = pki::extend_list(&authority, former, &revoked)?;
    data.extend([entry(CRL, &list)]);
    let trusted = data.entry(AUTHORITIES.to_owned()).or_default();
    trusted.0.extend(authority.certificate.bytes());
    Ok(Some(data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_interconnect::{TlsCredentials, TlsError};

    #[test]
    fn no_key_of_a_ca_is_kept_and_a_removed_key_revokes_its_certificate() {
        let release = Release::example();
        let complete = |data: &Data| completed(&release, data.clone()).unwrap();
        let without = |data: &Data, key: &str| {
            let mut data = data.clone();
            data.remove(key);
            complete(&data).unwrap()
        };
        let first = complete(&Data::new()).unwrap();
        assert!(complete(&first).is_none());
        let last = without(&without(&first, "vpn-1.key"), "vpn-2.key");
        let is_key = |value: &&ByteString| String::from_utf8_lossy(&value.0).contains("PRIVATE");
        assert_eq!(last.values().filter(is_key).count(), 8);
        let check = |own: &Data, name: &str| {
            let credentials = TlsCredentials {
                authority: last[AUTHORITIES].0.clone(),
                certificate: own[&format!("{name}.crt")].0.clone(),
                key: own[&format!("{name}.key")].0.clone().into(),
                crl: Some(last[CRL].0.clone()),
            };
            credentials.check(name, name == "vpn-arbiter-0")
        };
        check(&first, "vpn-0").unwrap();
        check(&first, "vpn-arbiter-0").unwrap();
        for name in ["vpn-1", "vpn-2"] {
            assert!(matches!(check(&first, name), Err(TlsError::Revoked)));
            check(&last, name).unwrap();
        }
    }
}
