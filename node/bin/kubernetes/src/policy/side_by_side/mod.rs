//! The controller and the operator at one door, in one process.

mod invalid;
mod operator;

use super::{
    fragment::Fragment,
    in_force::InForce,
    merge::{Inputs, Merged, Rejection, ValidationContext},
    settle::{Applier, settle},
    source::{Kind, Source},
    tests::{config_map, connection, object, pool, user},
    users,
};
use crate::{files::write_private, resources::VpnAuthority};
use evergate_changes::{Change, Origin, Refused, UserChange, admit, admit_user};
use evergate_config::{NamedFiles, PolicyTable, parse_sent, schema::Defaults};
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Managed, Policy, User},
};
use evergate_model::UnixMillis;
use evergate_proto::admin::{ApplyConfigResponse, Resource, Settings, settings::Text};
use evergate_provision::pki;
use evergate_state::{Command, Entry, FormatVersion, State};
use futures::FutureExt;
use serde_json::{Value, json};
use std::{cell::RefCell, collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};
use tempfile::TempDir;

/// A member's state, and the Secret "there".
struct Cluster {
    state: RefCell<State>,
    secrets: TempDir,
}

impl Cluster {
    fn of_previous_format() -> Self {
        let cluster = Self {
            state: RefCell::new(State::new()),
            secrets: tempfile::tempdir().unwrap(),
        };
        cluster.set_key("the first key");
        cluster
    }

    fn new() -> Self {
        let cluster = Self::of_previous_format();
        cluster.finalise();
        cluster
    }

    fn set_key(&self, key: &str) {
        self.set_file("there/psk", key);
    }

    fn commit(&self, commands: Vec<Command>) {
        let at = UnixMillis(0);
        self.state.borrow_mut().apply(&Entry { at, commands });
    }

    fn finalise(&self) {
        self.commit(vec![Command::RaiseFormatVersion(FormatVersion::THIRD)]);
    }

    fn policy(&self) -> Arc<Policy> {
        Arc::clone(self.state.borrow().policy())
    }

    fn names(&self, table: PolicyTable) -> String {
        table.names(&self.policy()).join(" ")
    }

    fn set_file(&self, path: &str, contents: &str) {
        let path = self.secrets.path().join("secrets").join(path);
        write_private(&path, contents.as_bytes()).unwrap();
    }

    fn keys(&self) -> Vec<String> {
        let policy = self.policy();
        let keys = policy.secrets.iter().map(|key| key.secret.expose());
        keys.map(|key| String::from_utf8_lossy(key).into())
            .collect()
    }

    fn change(&self, given: Policy, origin: Origin) -> Change {
        let before = (self.state.borrow().policy_version(), self.policy());
        Change::whole(before, given, origin, &format!("{origin:?}"))
    }

    /// Returns the warnings.
    fn pass(&self, change: Change, is_dry_run: bool) -> Result<Vec<String>, Refused> {
        let admitted = admit(
            &*self.state.borrow(),
            change,
            KnownCrls::default(),
            UnixMillis(0),
        )?;
        if !is_dry_run && !admitted.review().changes.is_empty() {
            self.commit(admitted.commands(0));
        }
        Ok(admitted.into_review().warnings)
    }

    /// The operator applies a document.
    fn apply_file(&self, text: &str) -> Result<Vec<String>, Refused> {
        let sources = text.to_owned().into();
        let config =
            parse_sent(&sources, Path::new(""), &NamedFiles::new(), &self.policy()).unwrap();
        let change = Change {
            tables: config.present_tables,
            ..self.change(config.policy, Origin::Document)
        };
        self.pass(change, false)
    }

    /// The operator edits the policy.
    fn edit(&self, edit: impl FnOnce(&mut Policy)) -> Result<Vec<String>, Refused> {
        let mut policy = Policy::clone(&self.policy());
        edit(&mut policy);
        self.pass(self.change(policy, Origin::Edit), false)
    }

    fn resources(&self) -> Vec<Resource> {
        let policy = self.policy();
        let mut all = Vec::new();
        for table in PolicyTable::ALL {
            for (name, settings) in table.export(&policy, None, Defaults::Omitted) {
                let record = policy
                    .managed
                    .get(table.key(), &name)
                    .cloned()
                    .unwrap_or_default();
                all.push(Resource {
                    kind: table.key().to_owned(),
                    name,
                    settings: Some(Settings {
                        text: Some(Text::Toml(settings.to_string())),
                    }),
                    version: 0,
                    held_down: record.operator_disables && !record.object_disables,
                    managed_by: record.object,
                    secret_keys: record.secret_keys,
                });
            }
        }
        all
    }

    /// The controller applies these sources, and says which it has rejected.
    fn reconcile(&self, sources: &[Source]) -> BTreeMap<usize, Rejection> {
        let offers = Vec::from_iter(sources.iter().map(|source| &source.offer));
        let in_force = InForce::of(self.resources()).unwrap();
        let fragments = sources.iter().flat_map(Source::fragments);
        let missing = (fragments.flat_map(|f| f.files.clone()))
            .chain(in_force.followed_files())
            .filter(|file| !self.secrets.path().join(file.to_string()).exists())
            .map(|file| (file, "there is no such Secret".to_owned()));
        let context = ValidationContext {
            directory: self.secrets.path(),
            missing: &missing.collect(),
            api_addresses: &[],
        };
        let inputs = Inputs::new(&offers, context, &in_force);
        let (merged, _) = settle(&inputs, self).now_or_never().unwrap().unwrap();
        merged.rejections
    }
}

impl Applier for Cluster {
    async fn apply(
        &self,
        merged: &Merged,
        is_dry_run: bool,
    ) -> anyhow::Result<Result<ApplyConfigResponse, String>> {
        let files = merged.files.iter();
        let files = files.map(|file| (file.path.clone().into(), file.contents.clone().into()));
        let sources = merged.document.text.clone().into();
        let mut config = match parse_sent(
            &sources,
            self.secrets.path(),
            &files.collect(),
            &self.policy(),
        ) {
            Ok(config) => config,
            Err(all) => {
                return Ok(Err(
                    Vec::from_iter(all.iter().map(ToString::to_string)).join("\n")
                ));
            }
        };
        for entry in &merged.managed {
            let object = entry.object.clone();
            let record = Managed {
                object,
                secret_keys: entry.secret_keys.clone(),
                ..Managed::default()
            };
            config
                .policy
                .managed
                .insert(&entry.kind, &entry.name, record);
        }
        let forced = merged.managed.iter().filter(|entry| entry.force);
        let change = Change {
            force: true,
            forced: forced
                .map(|e| (e.kind.parse().unwrap(), e.name.clone()))
                .collect(),
            hook_refusal: Some("hooks are off".to_owned()),
            ..self.change(config.policy, Origin::Controller)
        };
        Ok(match self.pass(change, is_dry_run) {
            Ok(_) => Ok(ApplyConfigResponse::default()),
            Err(Refused::Faults(all)) => {
                let lines = all
                    .into_iter()
                    .map(|fault| fault.into_field_error().to_string());
                Err(Vec::from_iter(lines).join("\n"))
            }
            Err(other) => Err(other.to_string()),
        })
    }
}

const CONNECTIONS: PolicyTable = PolicyTable::Connections;

/// The tables of a site, whose network is 10.N.0.0/16.
fn tables(name: &str, n: u8) -> String {
    format!(
        "[connections.{name}]\nremote.id = '{name}.test'\nchildren.net.remote_ts = ['10.{n}.0.0/16']\n\
         children.net.local_ts = ['192.168.0.0/24']\n\
         [secrets.{name}]\nids = ['{name}.test']\nsecret_file = 'secrets/there/psk'\n"
    )
}

/// The same for the operator, who has no Secrets.
fn own_tables(name: &str, n: u8) -> String {
    tables(name, n).replace("secret_file", "secret")
}

fn site(name: &str, n: u8) -> Source {
    let spec = json!({
        "remote": { "id": format!("{name}.test") },
        "psk": { "name": "there", "key": "psk" },
        "children": { "net": { "localTs": ["192.168.0.0/24"], "remoteTs": [format!("10.{n}.0.0/16")] } },
    });
    connection(name, spec, None)
}

fn forced(mut source: Source) -> Source {
    source.offer.is_forced = true;
    source
}
