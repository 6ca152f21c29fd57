//! docs/reference/api.md, from the comments of admin.proto.

use super::{PACKAGE, REWRITE, Result, admin, committed, short, type_of};
use prost_types::{FileDescriptorProto, source_code_info::Location};

const INTRODUCTION: &str = "\
# The administration API

This page is generated from the comments of [admin.proto](../../proto/admin.proto). After a change,
`EVERGATE_REWRITE=1 cargo test -p evergate-proto --test api` writes it anew.

The API only grows: a test refuses any change to what [the baseline](../../proto/admin.baseline)
lists. Clients should expect fields and enum values that they do not know.
";

// Field numbers in descriptor.proto, which make up the paths of comments.
const PACKAGE_NAME: i32 = 2;
const MESSAGES: i32 = 4;
const ENUMS: i32 = 5;
const SERVICES: i32 = 6;
/// The methods of a service, the fields of a message, or the values of an enum.
const MEMBERS: i32 = 2;

struct Page<'a> {
    file: &'a FileDescriptorProto,
    /// Paragraphs, headings and tables.
    blocks: Vec<String>,
}

impl<'a> Page<'a> {
    fn write(file: &'a FileDescriptorProto) -> String {
        let blocks = vec![INTRODUCTION.trim_end().to_owned()];
        let mut page = Self { file, blocks };
        page.blocks.push(format!("## Package `{}`", file.package()));
        page.blocks.push(page.comment(&[PACKAGE_NAME]));
        page.services();
        page.messages();
        page.enums();
        page.blocks.retain(|block| !block.is_empty());
        page.blocks.join("\n\n") + "\n"
    }

    fn services(&mut self) {
        for (s, service) in (0..).zip(&self.file.service) {
            self.blocks.push(format!("## Service `{}`", service.name()));
            self.blocks.push(self.comment(&[SERVICES, s]));
            let summaries = (0..).zip(&service.method).map(|(m, method)| {
                let text = self.cell(&[SERVICES, s, MEMBERS, m]);
                let first = text.split_inclusive(". ").next().unwrap_or_default();
                format!("{} | {}", heading_link(method.name()), first.trim_end())
            });
            self.blocks.push(table(&["call", "purpose"], summaries));
            // Comments between the calls concern several of them.
            for (m, _) in (0..).zip(&service.method) {
                let location = self.location(&[SERVICES, s, MEMBERS, m]);
                let detached = location
                    .into_iter()
                    .flat_map(|l| &l.leading_detached_comments);
                self.blocks.extend(detached.map(|text| prose(text)));
            }
            for (m, method) in (0..).zip(&service.method) {
                let stream = |streams| if streams { "stream of " } else { "" };
                self.blocks.push(format!("### {}", method.name()));
                self.blocks.push(self.comment(&[SERVICES, s, MEMBERS, m]));
                self.blocks.push(format!(
                    "- Request: {}{}\n- Response: {}{}",
                    stream(method.client_streaming()),
                    type_link(method.input_type()),
                    stream(method.server_streaming()),
                    type_link(method.output_type()),
                ));
            }
        }
    }

    fn messages(&mut self) {
        self.blocks.push("## Messages".into());
        let hint = "A description may also cover the fields below it that have none.";
        self.blocks.push(hint.into());
        let mut messages = Vec::from_iter((0..).zip(&self.file.message_type));
        messages.sort_by_key(|(_, message)| message.name());
        for (m, message) in messages {
            self.blocks.push(format!("### {}", message.name()));
            self.blocks.push(self.comment(&[MESSAGES, m]));
            let rows = (0..).zip(&message.field).map(|(f, field)| {
                let name = field.name();
                let number = field.number();
                let kind = type_of(message, field, type_link);
                let meaning = self.cell(&[MESSAGES, m, MEMBERS, f]);
                format!("`{name}` | {number} | {kind} | {meaning}")
            });
            self.blocks.push(match message.field.is_empty() {
                true => "No fields.".into(),
                false => table(&["field", "number", "type", "meaning"], rows),
            });
        }
    }

    fn enums(&mut self) {
        self.blocks.push("## Enums".into());
        let mut enums = Vec::from_iter((0..).zip(&self.file.enum_type));
        enums.sort_by_key(|(_, enumeration)| enumeration.name());
        for (e, enumeration) in enums {
            self.blocks.push(format!("### {}", enumeration.name()));
            self.blocks.push(self.comment(&[ENUMS, e]));
            let rows = (0..).zip(&enumeration.value).map(|(v, value)| {
                let meaning = self.cell(&[ENUMS, e, MEMBERS, v]);
                format!("`{}` | {} | {meaning}", value.name(), value.number())
            });
            self.blocks
                .push(table(&["value", "number", "meaning"], rows));
        }
    }

    fn location(&self, path: &[i32]) -> Option<&'a Location> {
        let locations = &self.file.source_code_info.as_ref()?.location;
        locations.iter().find(|location| location.path == path)
    }

    fn comment(&self, path: &[i32]) -> String {
        prose(self.location(path).map_or("", Location::leading_comments))
    }

    fn cell(&self, path: &[i32]) -> String {
        self.comment(path).replace('\n', " ").replace('|', "\\|")
    }
}

fn prose(comment: &str) -> String {
    Vec::from_iter(comment.trim().lines().map(str::trim)).join("\n")
}

fn table(head: &[&str], rows: impl Iterator<Item = String>) -> String {
    let rule = vec!["---"; head.len()];
    let lines = [head.join(" | "), rule.join(" | ")].into_iter().chain(rows);
    Vec::from_iter(lines.map(|line| format!("| {} |", line.trim_end()))).join("\n")
}

fn heading_link(name: &str) -> String {
    format!("[{name}](#{})", name.to_lowercase())
}

fn type_link(name: &str) -> String {
    match name.starts_with(PACKAGE) {
        true => heading_link(short(name)),
        false => short(name).to_owned(),
    }
}

#[test]
fn the_page_is_current() -> Result {
    let page = Page::write(&admin()?);
    assert!(page.contains("| `remote_id` | 9 | string | The peer's identity"));
    assert!(
        committed("../docs/reference/api.md", |_| page.clone())? == page,
        "docs/reference/api.md is outdated: {REWRITE}"
    );
    Ok(())
}
