//! Keeps the files that are made from the schema up to date.

use crate::{
    file_schema, json_schema,
    schema::{Key, KeyRange, Shape, TableSchema},
};
use std::{env, fs, path::Path};

/// The local keys that the Helm chart sets by itself.
const SET_BY_THE_CHART: [(&str, &str); 4] = [
    (
        "member",
        "name state_dir key_file admin_socket health_listen zone",
    ),
    (
        "cluster",
        "listen ca cert key members join arbiter join_token_file",
    ),
    ("admin", "listen"),
    ("telemetry", "metrics"),
];

/// Fails if `update` changes a file, unless a rewrite is asked for.
fn assert_current(path: &str, update: impl FnOnce(&str) -> String) {
    let whole = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../..")
        .join(path);
    let old = fs::read_to_string(&whole).unwrap_or_default();
    let new = update(&old);
    match env::var_os("EVERGATE_REWRITE") {
        Some(_) => fs::write(whole, new).unwrap(),
        None => assert!(
            new == old,
            "{path} is outdated: EVERGATE_REWRITE=1 cargo test -p evergate-config"
        ),
    }
}

fn type_in_words(shape: &Shape, range: Option<&KeyRange>) -> String {
    let [one, several] = shape.item_noun();
    let count = match range {
        Some(KeyRange::Items(counts)) if *counts.end() == usize::MAX => String::new(),
        range => range.map(|range| format!("{range} ")).unwrap_or_default(),
    };
    match (shape, range) {
        (Shape::Keyword { words, .. }, _) => format!("`\"{}\"`", words.join("\"`, `\"")),
        (Shape::List(item), _) if matches!(**item, Shape::Keyword { .. }) => {
            format!("list of {}", type_in_words(item, None))
        }
        (Shape::List(_), _) => format!("list of {count}{several}"),
        (Shape::OneOrMore(_), _) => format!("{one}, or list of {count}{several}"),
        (Shape::Map(entry), _) => format!("table of {}", entry.item_noun()[1]),
        (_, Some(range)) => format!("{one}, {range}"),
        (Shape::Integer { min, max }, None) if *max <= 0xffff => format!("{one}, {min} to {max}"),
        (_, None) => one.to_owned(),
    }
}

fn row(key: &Key) -> String {
    let default = match (&key.absent, key.notable_default()) {
        (Some(words), _) => words.clone(),
        (None, Some(value)) => format!("`{value}`"),
        (None, None) if key.is_required => "required".to_owned(),
        (None, None) => "none".to_owned(),
    };
    let kind = type_in_words(&key.shape, key.range.as_ref());
    format!(
        "| `{}` | {kind} | {default} | {} |\n",
        key.name, key.meaning
    )
}

#[test]
fn the_manual_has_the_keys_of_every_table() {
    const HEAD: &str = "| key | type | default | meaning |\n| --- | --- | --- | --- |\n";
    assert_current("docs/reference/configuration.md", |old| {
        let mut page = old.to_owned();
        for (header, table) in file_schema().tables() {
            let heading = page.find(&format!("### `{header}`\n"));
            let heading = heading.unwrap_or_else(|| panic!("write a section for {header}"));
            let start = heading + page[heading..].find(HEAD).unwrap() + HEAD.len();
            let rows = page[start..]
                .split_inclusive('\n')
                .take_while(|line| line.starts_with('|'));
            let end = start + rows.map(str::len).sum::<usize>();
            page.replace_range(start..end, &String::from_iter(table.keys.iter().map(row)));
        }
        page
    });
}

#[test]
fn the_json_schema_is_current() {
    let schema = serde_json::to_string_pretty(&json_schema()).unwrap();
    assert_current("docs/reference/configuration.schema.json", |_| {
        schema + "\n"
    });
}

/// The schema of a local table in the chart's values, with a line for each key.
fn chart_table(name: &str, table: &TableSchema) -> String {
    let taken = SET_BY_THE_CHART.iter().filter(|(table, _)| *table == name);
    let taken: Vec<&str> = taken.flat_map(|(_, keys)| keys.split(' ')).collect();
    assert!(
        taken.iter().all(|key| table.key(key).is_some()),
        "{taken:?}"
    );
    let keys = table.keys.iter().filter(|key| !taken.contains(&key.name));
    let lines = keys.map(|key| {
        let mut schema = key.json_schema();
        // The chart has other defaults for some keys.
        schema.remove("default");
        schema.remove("description");
        format!(
            "            {:?}: {}",
            key.name,
            serde_json::to_string(&schema).unwrap()
        )
    });
    let lines = Vec::from_iter(lines).join(",\n");
    format!(
        r#"        "{name}": {{
          "type": "object",
          "additionalProperties": false,
          "properties": {{
{lines}
          }}
        }}"#
    )
}

#[test]
fn the_chart_takes_every_local_key() {
    const START: &str = r#"    "config": {
      "type": "object",
      "additionalProperties": false,
      "properties": {
"#;
    assert_current("helm/evergate/values.schema.json", |old| {
        let (before, rest) = old.split_once(START).unwrap();
        let (_, after) = rest.split_once("\n      }\n").unwrap();
        let keys = file_schema().keys.iter();
        let local = keys.filter(|key| key.name.parse::<crate::PolicyTable>().is_err());
        let tables = local.map(|key| chart_table(key.name, key.shape.table().unwrap()));
        format!(
            "{before}{START}{}\n      }}\n{after}",
            Vec::from_iter(tables).join(",\n")
        )
    });
}
