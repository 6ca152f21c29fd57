//! The baseline has one line for each thing that clients rely on. A change that breaks them, on the
//! wire or in generated code, makes a line untrue.

use super::{Result, admin, committed, generated, short, type_of};
use evergate_testkit::frozen;
use prost_types::{FileDescriptorProto, field_descriptor_proto::Type};
use std::{collections::BTreeSet, ffi::OsStr};

fn facts(file: &FileDescriptorProto) -> BTreeSet<String> {
    let mut facts = BTreeSet::from([format!("package {}", file.package())]);
    for service in &file.service {
        for method in &service.method {
            let stream = |streams| if streams { "stream " } else { "" };
            facts.insert(format!(
                "rpc {}.{}({}{}) returns ({}{})",
                service.name(),
                method.name(),
                stream(method.client_streaming()),
                short(method.input_type()),
                stream(method.server_streaming()),
                short(method.output_type()),
            ));
        }
    }
    for message in &file.message_type {
        for field in &message.field {
            let kind = type_of(message, field, |name| short(name).to_owned());
            let name = field.name();
            let number = field.number();
            facts.insert(format!(
                "field {}.{name} = {number}: {kind}",
                message.name()
            ));
        }
    }
    for enumeration in &file.enum_type {
        for value in &enumeration.value {
            let name = value.name();
            let number = value.number();
            facts.insert(format!("value {}.{name} = {number}", enumeration.name()));
        }
    }
    facts
}

fn is_comment(line: &&str) -> bool {
    line.starts_with('#')
}

/// The lines of the baseline that are no longer true.
fn broken<'a>(baseline: &'a str, file: &FileDescriptorProto) -> Vec<&'a str> {
    let facts = facts(file);
    let promised = baseline.lines().filter(|line| !is_comment(line));
    promised.filter(|line| !facts.contains(*line)).collect()
}

/// The baseline with what is new. No line is ever removed.
fn extended(baseline: &str, file: &FileDescriptorProto) -> String {
    let (comments, promised): (Vec<&str>, Vec<&str>) = baseline.lines().partition(is_comment);
    let mut all = facts(file);
    all.extend(promised.into_iter().map(str::to_owned));
    let lines = comments.into_iter().chain(all.iter().map(String::as_str));
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[test]
fn nothing_that_clients_rely_on_has_changed() -> Result {
    let file = admin()?;
    let baseline = committed("admin.baseline", |old| extended(old, &file))?;
    assert!(baseline.lines().count() > 300, "the baseline was emptied");
    let broken = broken(&baseline, &file).join("\n");
    assert!(broken.is_empty(), "clients rely on:\n{broken}");
    Ok(())
}

#[test]
fn the_protocols_between_members_have_only_grown_since_each_release() -> Result {
    for release in frozen::releases()? {
        let directory = release.join("proto");
        for path in frozen::entries(&directory)? {
            let name = path.file_name().and_then(OsStr::to_str).ok_or("no name")?;
            let [then, now] = [
                generated::compile_in(&directory, name)?,
                generated::compile(name)?,
            ]
            .map(|all| all.file.into_iter().find(|file| file.name() == name));
            let (then, now) = then.zip(now).ok_or("the file has no descriptor")?;
            let baseline = extended("", &then);
            let broken = broken(&baseline, &now).join("\n");
            assert!(broken.is_empty(), "{} has:\n{broken}", path.display());
        }
    }
    Ok(())
}

#[test]
fn breaking_changes_are_found_and_additions_are_free() -> Result {
    let original = admin()?;
    let baseline = extended("", &original);
    let at = original
        .message_type
        .iter()
        .position(|m| m.name() == "IkeSa");
    let at = at.ok_or("no IkeSa")?;
    let changes: [fn(&mut FileDescriptorProto, usize); 9] = [
        |file, at| drop(file.message_type[at].field.pop()),
        |file, at| file.message_type[at].field[0].number = Some(999),
        |file, at| file.message_type[at].field[0].name = Some("other".into()),
        |file, at| file.message_type[at].field[0].set_type(Type::Fixed64),
        |file, at| file.message_type[at].field[0].proto3_optional = Some(true),
        |file, _| file.enum_type[0].value[1].number = Some(999),
        |file, _| file.service[0].method[0].server_streaming = Some(true),
        |file, _| drop(file.service[0].method.pop()),
        |file, _| file.package = Some("other".into()),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut changed = original.clone();
        change(&mut changed, at);
        assert_eq!(broken(&baseline, &changed).len(), 1, "change {number}");
        // A rewrite does not hide it.
        assert_eq!(broken(&extended(&baseline, &changed), &changed).len(), 1);
    }
    let mut earlier = original.clone();
    earlier.message_type[at].field.pop();
    assert!(broken(&extended("", &earlier), &original).is_empty());
    Ok(())
}
