//! An entry of the policy, as forms read and change it.

use super::{Failure, Page, command::Command, fields::Fields, one, review::Change, visit::Visit};
use evergate_proto::admin::{
    ApplyConfigResponse, ChangeOptions, CreateResourceRequest, DeleteResourceRequest,
    GetResourceRequest, NamedFile, Resource, ResourceView, Settings, UpdateResourceRequest,
    settings::Text,
};
use toml::{Table, Value};
use tonic::Status;

/// A resource's settings in TOML. Secrets and files appear as references.
pub(super) fn text_of(resource: &Resource) -> &str {
    match resource.settings.as_ref().and_then(|all| all.text.as_ref()) {
        Some(Text::Toml(text) | Text::Json(text)) => text.trim(),
        None => "",
    }
}

/// A resource's keys as the fields of a form. A list has a field for each item.
pub(super) fn fields_of(resource: &Resource) -> Fields {
    let settings: Table = text_of(resource).parse().unwrap_or_default();
    let mut fields = Fields::from([("name", resource.name.clone())]);
    for (key, value) in &settings {
        let items = value
            .as_array()
            .map_or(std::slice::from_ref(value), |all| all);
        for item in items.iter().filter(|item| item.as_bool() != Some(false)) {
            fields.add(key, &plain(item));
        }
    }
    fields
}

/// Reads an entry with its defaults.
pub(super) async fn read(visit: &Visit, kind: &str, name: &str) -> Result<Fields, Failure> {
    let request = GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
        view: Some(ResourceView {
            defaults: true,
            ..ResourceView::default()
        }),
    };
    Ok(fields_of(&one(visit.api().get_resource(request)).await?))
}

/// A value as `ctl set` takes it.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if items.iter().all(|item| !plain(item).contains(',')) => {
            Vec::from_iter(items.iter().map(plain)).join(",")
        }
        other => other.to_string(),
    }
}

/// A new entry, or a change of some keys of one.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) is_new: bool,
    /// The entry that a new one takes the place of; empty for none.
    pub(super) replaces: String,
    /// The dotted keys to change. Those that `settings` lacks return to their defaults.
    pub(super) keys: Vec<String>,
    pub(super) settings: Table,
    pub(super) files: Vec<NamedFile>,
}

impl Entry {
    /// The entry that a form names.
    pub(super) fn of(kind: &'static str, form: &Fields, is_new: bool) -> Self {
        Self {
            kind,
            name: form.get("name").to_owned(),
            is_new,
            ..Self::default()
        }
    }

    /// Sets a key. An empty or false value stands for the default.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        let value = value.into();
        self.keys.push(key.to_owned());
        if !plain(&value).is_empty() && value.as_bool() != Some(false) {
            self.settings.insert(key.to_owned(), value);
        }
    }

    /// The command for the same change. A file takes the place of the client's secret.
    pub(super) fn command(&self) -> Command {
        let assignment = |key: &String| match (&key[..], self.settings.get(key)) {
            ("client_secret", _) => Some("client_secret_file=FILE".to_owned()),
            ("cacert", _) => Some("cacert=FILE".to_owned()),
            (_, None) if self.is_new => None,
            (_, value) => Some(format!("{key}={}", value.map(plain).unwrap_or_default())),
        };
        let name = Some(self.name.clone()).filter(|name| !name.is_empty());
        let create = self.is_new.then(|| "--create".to_owned());
        let assignments = self.keys.iter().filter_map(assignment);
        let words = name.into_iter().chain(create).chain(assignments);
        let command = Command::new("set").word(self.kind);
        let command = words.fold(command, |all, word| all.word(&word));
        command.option("--replace", &self.replaces)
    }

    pub(super) async fn call(
        &self,
        visit: &Visit,
        options: ChangeOptions,
    ) -> Result<ApplyConfigResponse, Status> {
        let kind = self.kind.to_owned();
        let name = self.name.clone();
        let settings = Some(Settings {
            text: Some(Text::Toml(self.settings.to_string())),
        });
        let files = self.files.clone();
        let before = String::new();
        let options = Some(options);
        if self.is_new {
            let request = CreateResourceRequest {
                kind,
                name,
                settings,
                files,
                before,
                options,
                replaces: self.replaces.clone(),
            };
            return one(visit.api().create_resource(request)).await;
        }
        let keys = self.keys.clone();
        // With settings and without keys, the call would replace all keys.
        let settings = settings.filter(|_| !keys.is_empty());
        let request = UpdateResourceRequest {
            kind,
            name,
            settings,
            files,
            before,
            options,
            keys,
        };
        one(visit.api().update_resource(request)).await
    }
}

/// Removes the entry that a form names, after a review. `list` is the page of its table.
pub(super) async fn remove(
    visit: &Visit,
    form: &Fields,
    (kind, noun): (&str, &str),
    list: &str,
) -> Page {
    let name = form.get("name");
    let change = Change {
        visit,
        form,
        title: format!("Remove the {noun} {name}"),
        back: list.to_owned(),
        review: None,
    };
    let call = |options: ChangeOptions| {
        let request = DeleteResourceRequest {
            kind: kind.to_owned(),
            name: name.to_owned(),
            options: Some(options),
        };
        async move { one(visit.api().delete_resource(request)).await }
    };
    let command = Command::new("delete").word(kind).word(name);
    change.carry_out(list, command, call).await
}
