//! The form for a resource, derived from its JSON Schema, and the edit that a submitted form means.
//!
//! The member validates the values. Only the keys whose text has changed are sent, so a stored
//! secret stays as it is. A field is named after its dotted key, behind a prefix for its purpose.

use crate::pages::{failure::Problems, fields::Fields};
use base64ct::{Base64, Encoding};
use evergate_proto::admin::NamedFile;
use toml::{Table, Value};

/// The leading keys of a table that are shown although they are not set. The schema has the most
/// important keys first.
const PROMINENT: usize = 2;

/// How a value is entered.
#[derive(Debug, PartialEq)]
pub(super) enum Control {
    /// One of some words.
    Choice(Vec<String>),
    Text,
    /// A list, with an item on each line.
    Lines,
    /// A secret, which is never filled in.
    Secret,
    /// Any value in TOML, for lists of tables and for tables with free keys.
    Toml,
}

pub(super) struct Field {
    /// The name in the form.
    pub(super) name: String,
    /// The last part of the key.
    pub(super) label: String,
    pub(super) help: String,
    pub(super) control: Control,
    pub(super) value: String,
    /// The name of the field that takes a file for this key, if the key names files.
    pub(super) upload: Option<String>,
    pub(super) is_required: bool,
    is_prominent: bool,
    path: Vec<String>,
}

/// The fields of one table.
pub(super) struct Section {
    /// The table's dotted key; empty for the resource itself.
    pub(super) key: String,
    pub(super) fields: Vec<Field>,
    /// If the table is a named entry: the key of its parent, and its name.
    pub(super) entry: Option<(String, String)>,
    pub(super) is_removed: bool,
}

#[derive(Default)]
pub(super) struct Editor {
    pub(super) sections: Vec<Section>,
    /// The dotted keys of the tables to which named entries can be added.
    pub(super) extensible: Vec<String>,
    /// The edit, as in `UpdateResourceRequest`.
    pub(super) keys: Vec<String>,
    pub(super) settings: Table,
    pub(super) files: Vec<NamedFile>,
    pub(super) problems: Problems,
}

impl Editor {
    /// The form for the `present` settings, with the input of `form` if it was submitted.
    pub(super) fn new(schema: &Table, present: &Table, form: Option<&Fields>) -> Self {
        let mut editor = Self::default();
        editor.table(&[], schema, Some(present), form);
        editor
    }

    /// The fields that are shown at once, or else those that are folded away.
    pub(super) fn fields<'a>(&self, section: &'a Section, at_once: bool) -> Vec<&'a Field> {
        let is_shown =
            |field: &Field| field.is_prominent || !self.problems.at(&field.name).is_empty();
        section
            .fields
            .iter()
            .filter(|field| is_shown(field) == at_once)
            .collect()
    }

    /// The field for a key in an error of the API. `entry` is the resource's path in the policy.
    pub(super) fn field_for(&self, entry: &[&str], key: &str) -> Option<String> {
        let path = parse_key(key)?;
        let (own, below) = path.split_at_checked(entry.len())?;
        let mut fields = self.sections.iter().flat_map(|section| &section.fields);
        let found = fields.find(|field| own == entry && below.starts_with(&field.path));
        found.map(|field| field.name.clone())
    }

    fn table(
        &mut self,
        path: &[String],
        schema: &Table,
        present: Option<&Table>,
        form: Option<&Fields>,
    ) {
        let at = self.sections.len();
        let section = Section {
            key: dotted(path),
            fields: Vec::new(),
            entry: None,
            is_removed: false,
        };
        self.sections.push(section);
        let required = schema.get("required").and_then(Value::as_array);
        let properties = schema.get("properties").and_then(Value::as_table);
        for (position, (name, property)) in properties.into_iter().flatten().enumerate() {
            let path = [path, std::slice::from_ref(name)].concat();
            let value = present.and_then(|table| table.get(name));
            let shape = alternative(property, value);
            let entries = shape.get("additionalProperties").and_then(Value::as_table);
            if let Some(table) = shape
                .as_table()
                .filter(|table| table.contains_key("properties"))
            {
                self.table(&path, table, value.and_then(Value::as_table), form);
            } else if let Some(entry) = entries.filter(|entry| entry.contains_key("properties")) {
                self.entries(&path, entry, value.and_then(Value::as_table), form);
            } else {
                let mut field = self.field(path, property, value, form);
                field.is_required =
                    at == 0 && required.is_some_and(|all| all.contains(&name[..].into()));
                field.is_prominent |= position < PROMINENT || field.is_required;
                self.sections[at].fields.push(field);
            }
        }
    }

    /// A section for each present entry, and for each that the form has added.
    fn entries(
        &mut self,
        path: &[String],
        schema: &Table,
        present: Option<&Table>,
        form: Option<&Fields>,
    ) {
        let key = dotted(path);
        let mut names = Vec::from_iter(present.into_iter().flat_map(Table::keys).cloned());
        let field = format!("entry:{key}");
        for name in form
            .into_iter()
            .flat_map(|form| form.all(&field))
            .map(str::trim)
        {
            if !name.is_empty()
                && !names.iter().any(|known| known == name)
                && names.len() < MAX_ENTRIES
            {
                names.push(name.to_owned());
            }
        }
        for name in names {
            let path = [path, std::slice::from_ref(&name)].concat();
            let entry = present.and_then(|all| all.get(&name)?.as_table());
            let is_removed =
                form.is_some_and(|form| form.has(&format!("remove:{}", dotted(&path))));
            if is_removed == entry.is_some() {
                self.change(&path, (!is_removed).then(|| Table::new().into()));
            }
            let at = self.sections.len();
            self.table(&path, schema, entry, form.filter(|_| !is_removed));
            self.sections[at].entry = Some((key.clone(), name));
            self.sections[at].is_removed = is_removed;
        }
        self.extensible.push(key);
    }

    fn field(
        &mut self,
        path: Vec<String>,
        property: &Value,
        present: Option<&Value>,
        form: Option<&Fields>,
    ) -> Field {
        let key = dotted(&path);
        let shape = alternative(property, present);
        let item = shape.get("items").unwrap_or(shape);
        let control = control(shape);
        let names_files = item.get("format").and_then(Value::as_str) == Some("file-path");
        let mut field = Field {
            name: format!("key:{key}"),
            label: path.last().cloned().unwrap_or_default(),
            help: property
                .get("description")
                .and_then(Value::as_str)
                .unwrap_or("")
                .to_owned(),
            value: present
                .map(|value| text(value, &control))
                .unwrap_or_default(),
            upload: names_files.then(|| format!("file:{key}")),
            is_required: false,
            is_prominent: present.is_some() || (control == Control::Secret && path.len() == 1),
            control,
            path,
        };
        if let Some(form) = form {
            self.take_input(&mut field, shape, form);
        }
        field
    }

    fn take_input(&mut self, field: &mut Field, shape: &Value, form: &Fields) {
        let mut input = match field.control {
            Control::Secret => form.exact(&field.name).to_owned(),
            _ if form.all(&field.name).next().is_none() => field.value.clone(),
            _ => form.get(&field.name).replace("\r\n", "\n"),
        };
        let is_changed = input != field.value;
        if field.control != Control::Secret {
            field.value.clone_from(&input);
        }
        let uploads = self.uploads(field, form);
        if !uploads.is_empty() {
            input = uploads.join("\n");
        } else if !is_changed {
            return;
        }
        field.is_prominent = true;
        match (!input.is_empty())
            .then(|| parse(&input, shape, &field.control))
            .transpose()
        {
            Ok(value) => self.change(&field.path, value),
            Err(problem) => self.problems.add(field.name.clone(), problem),
        }
    }

    /// Adds the files of a field, which the script sends in Base64, and returns their paths.
    fn uploads(&mut self, field: &Field, form: &Fields) -> Vec<String> {
        let sent = field.upload.iter().flat_map(|name| form.all(name));
        let mut paths = Vec::new();
        for encoded in sent.filter(|encoded| !encoded.is_empty()) {
            let Ok(contents) = Base64::decode_vec(encoded) else {
                self.problems.add(
                    field.name.clone(),
                    "a file can only be sent with JavaScript",
                );
                continue;
            };
            let path = format!("/file {} of the form", self.files.len() + 1);
            paths.push(path.clone());
            self.files.push(NamedFile { path, contents });
        }
        paths
    }

    /// Sets a key, or returns it to its default.
    fn change(&mut self, path: &[String], value: Option<Value>) {
        self.keys.push(dotted(path));
        let (Some(value), Some((name, parents))) = (value, path.split_last()) else {
            return;
        };
        let parent = parents.iter().try_fold(&mut self.settings, |table, name| {
            table
                .entry(name)
                .or_insert(Table::new().into())
                .as_table_mut()
        });
        parent
            .into_iter()
            .for_each(|table| drop(table.insert(name.clone(), value.clone())));
    }
}

evergate_catalog::limits! {
    /// Named entries, such as children, up to which a form of the console adds one. Each has some
    /// forty fields.
    const MAX_ENTRIES: usize = 200;
}

/// Of a schema's alternatives, the one for a value: a list for a list, else the first.
fn alternative<'a>(property: &'a Value, value: Option<&Value>) -> &'a Value {
    let all = property
        .get("anyOf")
        .and_then(Value::as_array)
        .map_or(&[][..], |all| all);
    let list = all.iter().find(|shape| allows(shape, "array"));
    list.filter(|_| value.is_some_and(Value::is_array))
        .or(all.first())
        .unwrap_or(property)
}

fn allows(shape: &Value, kind: &str) -> bool {
    shape.get("type").is_some_and(|own| match own {
        Value::Array(kinds) => kinds.contains(&kind.into()),
        own => own.as_str() == Some(kind),
    })
}

fn control(shape: &Value) -> Control {
    let words = shape.get("enum").and_then(Value::as_array);
    match (words, shape.get("items")) {
        (Some(words), _) => Control::Choice(
            words
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
        ),
        (_, Some(item)) if allows(item, "string") => Control::Lines,
        (_, Some(_)) => Control::Toml,
        _ if allows(shape, "object") => Control::Toml,
        _ if allows(shape, "boolean") => Control::Choice(vec!["true".into(), "false".into()]),
        _ if shape.get("writeOnly").is_some() => Control::Secret,
        _ => Control::Text,
    }
}

fn text(value: &Value, control: &Control) -> String {
    match (value, control) {
        (_, Control::Secret) => String::new(),
        (Value::Array(items), Control::Lines) => {
            Vec::from_iter(items.iter().map(|item| text(item, &Control::Text))).join("\n")
        }
        (Value::String(text), Control::Text | Control::Choice(_)) => text.clone(),
        _ => value.to_string(),
    }
}

/// A text that is not of the key's type is passed on, because the member says best what is wrong.
fn parse(input: &str, shape: &Value, control: &Control) -> Result<Value, &'static str> {
    match (control, input.parse::<Value>()) {
        (Control::Toml, parsed) => {
            parsed.map_err(|_| "expected a value in TOML, such as [\"a\", \"b\"] or { a = \"b\" }")
        }
        (Control::Lines, _) => {
            let lines = input.lines().map(str::trim).filter(|line| !line.is_empty());
            Ok(Vec::from_iter(lines).into())
        }
        (_, Ok(value @ Value::Boolean(_))) if allows(shape, "boolean") => Ok(value),
        (_, Ok(value @ Value::Integer(_))) if allows(shape, "integer") => Ok(value),
        (_, Ok(value @ (Value::Integer(_) | Value::Float(_)))) if allows(shape, "number") => {
            Ok(value)
        }
        _ => Ok(input.into()),
    }
}

/// A path as a dotted key of TOML.
fn dotted(path: &[String]) -> String {
    let is_bare = |name: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let written = |name: &String| match is_bare(name) {
        true => name.clone(),
        false => Value::from(&name[..]).to_string(),
    };
    Vec::from_iter(path.iter().map(written)).join(".")
}

/// The path that a dotted key of TOML stands for.
fn parse_key(key: &str) -> Option<Vec<String>> {
    let table: Table = format!("{key} = 0").parse().ok()?;
    let levels = std::iter::successors(table.iter().next(), |(_, inner)| {
        inner.as_table()?.iter().next()
    });
    Some(levels.map(|(name, _)| name.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The editor for an entry of a table of the published schema.
    fn edited(kind: &str, present: &str, form: &str) -> Editor {
        let published = include_str!("../../../../../../docs/reference/configuration.schema.json");
        let whole: Table = serde_json::from_str(published).unwrap();
        let schema = whole["properties"][kind]["additionalProperties"]
            .as_table()
            .unwrap();
        let form = Fields::parse(form.as_bytes()).ok().unwrap();
        Editor::new(schema, &present.parse().unwrap(), Some(&form))
    }

    #[test]
    fn only_what_was_changed_is_sent_and_with_the_type_of_its_key() {
        let present = "encap = true\ndpd_delay = '30s'\nproposals = ['a']\n[children.old]";
        let form = "key:encap=&key:dpd_delay=30s&key:proposals=a%0D%0Ab&key:keyingtries=3\
                    &key:remote.id=42&remove:children.old=on&entry:children=n.1\
                    &key:children.\"n.1\".copy_df=false";
        let editor = edited("connections", present, form);
        let keys = "proposals encap keyingtries remote.id children.old children.\"n.1\" \
                    children.\"n.1\".copy_df";
        assert_eq!(editor.keys.join(" "), keys);
        let settings = "proposals = ['a', 'b']\nkeyingtries = 3\nremote.id = '42'\n\
                        children.'n.1'.copy_df = false";
        assert_eq!(editor.settings, settings.parse().unwrap());
        let field = |key| editor.field_for(&["connections", "a b"], key);
        assert_eq!(
            field("connections.\"a b\".remote.id").unwrap(),
            "key:remote.id"
        );
        assert_eq!(field("connections.other.remote.id"), None);
    }

    #[test]
    fn a_secret_is_sent_but_never_shown_and_an_empty_one_stays() {
        let present = "secret_file = 'stored:secrets.a'";
        let editor = edited(
            "secrets",
            present,
            "key:secret=+hidden&key:secret_file=stored:secrets.a",
        );
        assert_eq!(editor.settings, "secret = ' hidden'".parse().unwrap());
        assert!(
            editor.sections[0]
                .fields
                .iter()
                .all(|field| !field.value.contains("hidden"))
        );
        assert!(edited("secrets", present, "key:secret=").keys.is_empty());
    }

    #[test]
    fn a_file_replaces_the_reference_and_bad_input_marks_its_field() {
        let editor = edited(
            "authorities",
            "cacert = 'stored:a'",
            "key:cacert=stored:a&file:cacert=AAE=",
        );
        assert_eq!(
            editor.settings["cacert"].as_str(),
            Some(&editor.files[0].path[..])
        );
        assert_eq!(editor.files[0].contents, [0, 1]);
        let editor = edited("pools", "", "key:fixed={");
        assert!(editor.keys.is_empty() && !editor.problems.at("key:fixed").is_empty());
    }
}
