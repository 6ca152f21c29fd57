//! `evergate ctl get`, `set`, `edit` and `delete`: single entries of the policy.

use super::{
    Client, CtlArgs,
    config::{ChangeArgs, edited},
    error::CtlError,
    error_message,
    listed::{Selection, collect},
    timed,
};
use evergate_config::{PolicyTable, edit::parse_key, is_reference, schema::Shape};
use evergate_proto::admin::{
    ApplyConfigResponse, ChangeOptions, CreateResourceRequest, DeleteResourceRequest,
    GetResourceRequest, ListResourcesRequest, NamedFile, Resource, ResourceView, Settings,
    UpdateResourceRequest, settings::Text,
};
use std::{
    env, fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    process::Command,
};
use toml::{Table, Value};
use tonic::{Code, Response, Status};

/// The size beyond which a file is not read, in bytes. A member's own limit is lower.
const MAX_READ: u64 = 2 << 20;

#[derive(Debug, clap::Subcommand)]
pub(super) enum ResourceCommand {
    /// Print an entry of the policy, or all entries of one kind, without secrets
    Get {
        /// connection, secret, pool, gateway, radius, user, ppk, authority, acme, interface,
        /// access, quota, oidc, portal, alerts, algorithms or retransmit
        kind: PolicyTable,
        /// The name of the entry; all entries by default
        #[arg(conflicts_with_all = ["search", "limit", "after"])]
        name: Option<String>,
        /// Include the keys that have their default values
        #[arg(long)]
        defaults: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// Set keys of an entry of the policy, or create an entry
    Set(SetArgs),
    /// Change an entry of the policy in $VISUAL or $EDITOR
    Edit {
        /// The kind of entry, as for `get`
        kind: PolicyTable,
        /// The name of the entry
        name: Option<String>,
        #[command(flatten)]
        terms: ChangeArgs,
    },
    /// Remove an entry of the policy
    Delete {
        /// The kind of entry, as for `get`
        kind: PolicyTable,
        /// The name of the entry
        name: Option<String>,
        #[command(flatten)]
        terms: ChangeArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct SetArgs {
    /// The kind of entry, as for `get`
    kind: PolicyTable,
    /// The name of the entry (some kinds have none), then KEY=VALUE for each key, as in
    /// dpd_delay=30s or children.net.local_ts=10.1.0.0/16,10.2.0.0/16. KEY= restores the default
    #[arg(value_name = "NAME KEY=VALUE")]
    words: Vec<String>,
    /// Create the entry; without this option the entry must exist
    #[arg(long)]
    create: bool,
    /// Remove the named entry of the same kind in the same change, such as the rule everybody
    #[arg(long, value_name = "NAME", requires = "create")]
    replace: Option<String>,
    /// Take all keys of the entry from this file, as `get` prints them; - is standard input
    #[arg(long)]
    file: Option<PathBuf>,
    /// Put the entry before the named entry; connections are tried in order
    #[arg(long, value_name = "NAME")]
    before: Option<String>,
    #[command(flatten)]
    terms: ChangeArgs,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &ResourceCommand,
) -> Result<String, CtlError> {
    match command {
        ResourceCommand::Get {
            kind,
            name,
            defaults,
            selection,
        } => {
            let view = ResourceView {
                version: None,
                defaults: *defaults,
                json: arguments.json,
            };
            match name {
                None => document(client, arguments, Some(*kind), selection, view).await,
                Some(name) => {
                    let resource = get(client, arguments, *kind, name, view).await?;
                    Ok(match arguments.json {
                        true => as_json(&resource),
                        false => as_toml(*kind, &resource),
                    })
                }
            }
        }
        ResourceCommand::Set(wanted) => set(client, arguments, wanted).await,
        ResourceCommand::Edit { kind, name, terms } => {
            edit(
                client,
                arguments,
                *kind,
                name_in(*kind, name.as_ref())?,
                terms,
            )
            .await
        }
        ResourceCommand::Delete { kind, name, terms } => {
            let request = DeleteResourceRequest {
                kind: kind.key().to_owned(),
                name: name_in(*kind, name.as_ref())?.to_owned(),
                options: Some(terms.options()),
            };
            report(
                arguments,
                terms,
                client.delete_resource(timed(arguments, request)).await,
            )
        }
    }
}

fn name_in(kind: PolicyTable, name: Option<&String>) -> Result<&str, CtlError> {
    let name = name
        .map(String::as_str)
        .or((!kind.has_names()).then_some(""));
    name.ok_or(CtlError::Usage("the name of the entry is missing"))
}

fn text_of(resource: &Resource) -> &str {
    match resource.settings.as_ref().and_then(|s| s.text.as_ref()) {
        Some(Text::Toml(text) | Text::Json(text)) => text,
        None => "",
    }
}

fn as_toml(kind: PolicyTable, resource: &Resource) -> String {
    let Resource { name, version, .. } = resource;
    let owner = match &resource.managed_by[..] {
        "" => String::new(),
        object => format!(", defined by the Kubernetes {object}"),
    };
    format!(
        "# {} {name:?} in version {version} of the policy{owner}\n{}",
        kind.noun(),
        text_of(resource)
    )
}

/// The settings are inserted as they came, because the order of their children matters.
fn as_json(resource: &Resource) -> String {
    let Resource {
        kind,
        name,
        version,
        managed_by,
        held_down,
        secret_keys: _,
        settings: _,
    } = resource;
    let [kind, name, object] =
        [kind, name, managed_by].map(|text| serde_json::Value::from(&text[..]));
    let owner = match managed_by.is_empty() {
        true => String::new(),
        false => format!(",\"managed_by\":{object},\"held_down\":{held_down}"),
    };
    let settings = text_of(resource);
    format!(
        "{{\"kind\":{kind},\"name\":{name},\"version\":{version}{owner},\"settings\":{settings}}}\n"
    )
}

async fn get(
    client: &mut Client,
    arguments: &CtlArgs,
    kind: PolicyTable,
    name: &str,
    view: ResourceView,
) -> Result<Resource, CtlError> {
    let request = GetResourceRequest {
        kind: kind.key().to_owned(),
        name: name.to_owned(),
        view: Some(view),
    };
    let resource = client.get_resource(timed(arguments, request)).await;
    Ok(resource
        .map_err(|status| error_message(arguments, &status))?
        .into_inner())
}

/// One table of the policy, or all, as a document.
pub(super) async fn document(
    client: &mut Client,
    arguments: &CtlArgs,
    only: Option<PolicyTable>,
    selection: &Selection,
    view: ResourceView,
) -> Result<String, CtlError> {
    let (document, version) = tables(client, arguments, only, selection, view).await?;
    if arguments.json {
        return Ok(serde_json::to_string_pretty(&document).unwrap_or_default() + "\n");
    }
    let version = version.map(|version| format!("# version {version} of the policy\n"));
    Ok(format!("{}{document}", version.unwrap_or_default()))
}

/// One table of the policy, or all, and the policy's version unless there is no entry.
pub(super) async fn tables(
    client: &mut Client,
    arguments: &CtlArgs,
    only: Option<PolicyTable>,
    selection: &Selection,
    view: ResourceView,
) -> Result<(Table, Option<u64>), CtlError> {
    let failed = |status: Status| error_message(arguments, &status);
    let request = ListResourcesRequest {
        kind: only.map_or("", PolicyTable::key).to_owned(),
        view: Some(ResourceView {
            json: false,
            ..view
        }),
        search: selection.search.clone().unwrap_or_default(),
        page_size: selection.limit.unwrap_or(0),
        after: selection.after.clone(),
    };
    let stream = client.list_resources(timed(arguments, request)).await;
    let resources = collect(stream.map_err(failed)?).await.map_err(failed)?;
    let mut document = Table::new();
    for &table in PolicyTable::ALL
        .iter()
        .filter(|table| only.is_none_or(|only| only == **table))
    {
        table.add_to(&mut document, "", None);
        for resource in resources.iter().filter(|r| r.kind == table.key()) {
            let settings = parse(text_of(resource), "the member's answer")?;
            table.add_to(&mut document, &resource.name, Some(settings));
        }
    }
    Ok((document, resources.first().map(|resource| resource.version)))
}

/// Parses settings. The error does not quote the line, which may hold a secret.
fn parse(text: &str, source: &str) -> Result<Table, CtlError> {
    evergate_config::parse_table(text)
        .map_err(|error| CtlError::Refused(format!("{source}:{}: {}", error.line, error.message)))
}

/// Reads a file, or standard input for `-`.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, CtlError> {
    let mut bytes = Vec::new();
    let done = match path == Path::new("-") {
        true => io::stdin().take(MAX_READ).read_to_end(&mut bytes),
        false => fs::File::open(path).and_then(|file| file.take(MAX_READ).read_to_end(&mut bytes)),
    };
    done.map(|_| bytes)
        .map_err(|error| CtlError::unreadable(path, error))
}

fn read_settings(path: &Path) -> Result<Table, CtlError> {
    let name = path.display().to_string();
    let text = evergate_files::text(&read(path)?);
    let text = text.map_err(|error| CtlError::file("read", &name, error.into()))?;
    // A failed command at the start of a pipe gives no input, which would reset every key.
    let problem = match text.trim_start().bytes().next() {
        None => "is empty, expected the keys of the entry",
        Some(b'{') => "is JSON, expected TOML as `get` prints it",
        Some(_) => return parse(&text, &name),
    };
    Err(CtlError::Refused(format!(
        "{name} {problem}; nothing was changed"
    )))
}

/// Settings for a request, with the files that they name. Relative paths start from `directory`.
pub(super) fn with_files(
    kind: PolicyTable,
    settings: Table,
    directory: &Path,
) -> Result<(Option<Settings>, Vec<NamedFile>), CtlError> {
    let text = Some(Text::Toml(settings.to_string()));
    let settings = Value::Table(settings);
    let paths = kind.entry_shape().files_in(&settings).into_iter();
    let files = paths.filter(|path| !is_reference(path)).map(|path| {
        Ok(NamedFile {
            path: path.to_owned(),
            contents: read(&directory.join(path))?,
        })
    });
    Ok((
        Some(Settings { text }),
        files.collect::<Result<_, CtlError>>()?,
    ))
}

/// Adds `KEY=VALUE` to the settings, and returns the key.
fn assign<'w>(settings: &mut Table, shape: &Shape, word: &'w str) -> Result<&'w str, CtlError> {
    const USAGE: &str = "expected each key once, as KEY=VALUE, such as dpd_delay=30s; `ctl edit` changes one of several rounds";
    // A quoted name in the key may have an equals sign, as a distinguished name does.
    let mut splits = word
        .match_indices('=')
        .map(|(at, _)| (&word[..at], &word[at + 1..]));
    let split = splits.find_map(|(key, text)| Some((key, parse_key(key)?, text)));
    let (key, path, text) = split.ok_or(CtlError::Usage(USAGE))?;
    let Some((last, parents)) = path.split_last().filter(|_| !text.is_empty()) else {
        return Ok(key);
    };
    let value = match shape.key_at(&path) {
        Some(declared) if matches!(declared.shape, Shape::Secret) => None,
        // The member reports what is wrong with a value that has no right spelling.
        declared => declared
            .and_then(|key| key.spell(text))
            .or_else(|| text.parse().ok())
            .or_else(|| {
                let is_list = declared.is_some_and(|key| matches!(key.shape, Shape::List(_)));
                is_list.then(|| Vec::from_iter(text.split(',').map(str::trim)).into())
            }),
    };
    let table = parents.iter().try_fold(settings, |table, name| {
        table
            .entry(name)
            .or_insert(Table::new().into())
            .as_table_mut()
    });
    match table.map(|table| table.insert(last.clone(), value.unwrap_or_else(|| text.into()))) {
        Some(None) => Ok(key),
        _ => Err(CtlError::Usage(USAGE)),
    }
}

async fn set(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &SetArgs,
) -> Result<String, CtlError> {
    let SetArgs { kind, terms, .. } = wanted;
    let mut words = wanted.words.iter();
    let name = name_in(*kind, kind.has_names().then(|| words.next()).flatten())?.to_owned();
    let mut settings = Table::new();
    let mut keys = Vec::new();
    for word in words {
        keys.push(assign(&mut settings, kind.entry_shape(), word)?.to_owned());
    }
    let (settings, files) = match &wanted.file {
        Some(_) if !keys.is_empty() => {
            return Err(CtlError::Usage("expected either --file or KEY=VALUE"));
        }
        Some(file) => with_files(*kind, read_settings(file)?, &file.with_file_name(""))?,
        None if !keys.is_empty() => with_files(*kind, settings, Path::new(""))?,
        None if wanted.create || wanted.before.is_some() => (None, Vec::new()),
        None => {
            return Err(CtlError::Usage(
                "there is nothing to set, expected KEY=VALUE, --file or --before",
            ));
        }
    };
    let kind = kind.key().to_owned();
    let options = Some(terms.options());
    let before = wanted.before.clone().unwrap_or_default();
    let done = if wanted.create {
        let request = CreateResourceRequest {
            kind,
            name,
            settings,
            files,
            before,
            options,
            replaces: wanted.replace.clone().unwrap_or_default(),
        };
        client.create_resource(timed(arguments, request)).await
    } else {
        let request = UpdateResourceRequest {
            kind,
            name,
            settings,
            files,
            before,
            options,
            keys,
        };
        client.update_resource(timed(arguments, request)).await
    };
    report(arguments, terms, done)
}

/// Lets the user edit an entry in a private file, which is kept if the change is not applied.
async fn edit(
    client: &mut Client,
    arguments: &CtlArgs,
    kind: PolicyTable,
    name: &str,
    terms: &ChangeArgs,
) -> Result<String, CtlError> {
    let resource = get(client, arguments, kind, name, ResourceView::default()).await?;
    let unwritable = |error| CtlError::file("write", "a temporary file", error);
    let mut file = tempfile::Builder::new()
        .prefix("evergate-")
        .suffix(".toml")
        .tempfile()
        .map_err(unwritable)?;
    file.write_all(as_toml(kind, &resource).as_bytes())
        .map_err(unwritable)?;
    let mut editors = ["VISUAL", "EDITOR"]
        .into_iter()
        .filter_map(|name| env::var(name).ok());
    let editor = editors
        .find(|editor| !editor.is_empty())
        .unwrap_or_else(|| "vi".to_owned());
    // As for other programs, the variable is a command for the shell and may have arguments.
    let status = Command::new("sh")
        .args(["-c", &format!("{editor} \"$1\""), "sh"])
        .arg(file.path())
        .status();
    if !status
        .map_err(|error| CtlError::file("run", &editor, error))?
        .success()
    {
        return Err(CtlError::Refused(format!(
            "the editor {editor:?} failed; nothing was changed"
        )));
    }
    let update = async {
        let (settings, files) = with_files(kind, read_settings(file.path())?, Path::new(""))?;
        let expected_version = terms.expected_version.or(Some(resource.version));
        let request = UpdateResourceRequest {
            kind: resource.kind,
            name: resource.name,
            settings,
            files,
            options: Some(ChangeOptions {
                expected_version,
                ..terms.options()
            }),
            ..UpdateResourceRequest::default()
        };
        report(
            arguments,
            terms,
            client.update_resource(timed(arguments, request)).await,
        )
    };
    update.await.map_err(|error| match file.keep() {
        Ok((_, path)) => CtlError::Refused(format!(
            "{error}\nyour edit is in {}; `ctl set --file` applies it",
            path.display()
        )),
        Err(_) => error,
    })
}

fn report(
    arguments: &CtlArgs,
    terms: &ChangeArgs,
    done: Result<Response<ApplyConfigResponse>, Status>,
) -> Result<String, CtlError> {
    match done {
        Ok(done) => Ok(edited(arguments, done.get_ref(), terms)),
        Err(status) if status.code() == Code::InvalidArgument => Err(CtlError::Refused(format!(
            "nothing was changed\n{}",
            status.message()
        ))),
        Err(status) => Err(error_message(arguments, &status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_on_the_command_line_gets_the_type_of_its_key() {
        for (kind, word, expected) in [
            ("connection", "mobike=no", "mobike = false"),
            ("connection", "unique=no", "unique = 'no'"),
            (
                "connection",
                "remote.id=C=CH, CN=*",
                "remote.id = 'C=CH, CN=*'",
            ),
            ("connection", "vips=::, 0.0.0.0", "vips = ['::', '0.0.0.0']"),
            ("connection", "vips=nonsense", "vips = ['nonsense']"),
            (
                "connection",
                "children.a.rekey_bytes=2K",
                "children.a.rekey_bytes = 2048",
            ),
            ("connection", "children.a={}", "children.a = {}"),
            ("connection", "dpd_delay=", ""),
            (
                "pool",
                "fixed.\"CN=a\"=10.9.0.7",
                "fixed.'CN=a' = '10.9.0.7'",
            ),
            ("secret", "secret=123", "secret = '123'"),
        ] {
            let mut settings = Table::new();
            let kind = kind.parse::<PolicyTable>().unwrap();
            assign(&mut settings, kind.entry_shape(), word).unwrap();
            assert_eq!(settings, expected.parse().unwrap(), "{word}");
        }
    }
}
