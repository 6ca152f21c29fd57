//! The Secrets that the policy refers to, as files that a document can name.

use super::fragment::SecretFile;
use crate::{
    api::{ApiError, ApiServer},
    files::write_private,
};
use k8s_openapi::api::core::v1::Secret;
use kube::{ResourceExt, api::ListParams, core::PartialObjectMeta};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The Secrets that are referred to, by name. Of others, only metadata is ever read.
#[derive(Default)]
pub(super) struct Secrets(BTreeMap<String, Secret>);

impl Secrets {
    /// Reads those of the wanted Secrets that have changed, and forgets all others.
    pub(super) async fn refresh(
        &mut self,
        api: &ApiServer,
        wanted: &BTreeSet<&SecretFile>,
    ) -> Result<(), ApiError> {
        let secrets = api.objects::<Secret>();
        let listed = api.list::<PartialObjectMeta<Secret>>("list Secrets", ListParams::default());
        let wanted: BTreeSet<&String> = wanted.iter().map(|file| &file.secret).collect();
        let mut versions: BTreeMap<String, Option<String>> = listed
            .await?
            .iter()
            .map(|secret| (secret.name_any(), secret.resource_version()))
            .collect();
        versions.retain(|name, _| wanted.contains(name) && !api.release.is_own_secret(name));
        self.0
            .retain(|name, known| versions.get(name) == Some(&known.resource_version()));
        versions.retain(|name, _| !self.0.contains_key(name));
        for name in versions.into_keys() {
            let secret = api.call("read a Secret", secrets.get_opt(&name)).await?;
            self.0.extend(secret.map(|secret| (name, secret)));
        }
        Ok(())
    }

    /// Texts that change with the Secrets.
    pub(super) fn revisions(&self) -> impl Iterator<Item = String> {
        self.0.values().filter_map(ResourceExt::resource_version)
    }

    /// Writes the wanted keys below a directory.
    pub(super) fn write(
        &self,
        api: &ApiServer,
        wanted: &BTreeSet<&SecretFile>,
        directory: &Path,
    ) -> anyhow::Result<SecretFiles> {
        let mut files = SecretFiles {
            directory: directory.to_owned(),
            missing: BTreeMap::new(),
        };
        for &file in wanted {
            let SecretFile { secret: name, key } = file;
            let value = self.0.get(name).map(|s| s.data.as_ref()?.get(key));
            let reason = match value {
                Some(Some(value)) => {
                    write_private(&directory.join(file.to_string()), &value.0)?;
                    continue;
                }
                Some(None) => format!("Secret {name} has no key {key}"),
                None if api.release.is_own_secret(name) => {
                    format!("Secret {name} is the cluster's own, expected another one")
                }
                None => format!("there is no Secret {name}"),
            };
            files.missing.insert(file.clone(), reason);
        }
        Ok(files)
    }
}

/// Keys of Secrets as files, which are removed when this is dropped.
pub(super) struct SecretFiles {
    pub(super) directory: PathBuf,
    /// The files that could not be written, with the reason.
    pub(super) missing: BTreeMap<SecretFile, String>,
}

impl Drop for SecretFiles {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}
