//! Keeps the generated code and docs/reference/api.md current, and admin.proto compatible with its
//! clients.
//!
//! `EVERGATE_REWRITE=1 cargo test -p evergate-proto --test api` writes the code and the page anew,
//! and adds what is new to the baseline.

mod compatibility;
mod generated;
mod reference;

use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Label,
};
use std::{env, error::Error, fs, path::Path};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const PACKAGE: &str = ".evergate.admin.v1.";

/// The command that brings outdated files up to date.
const REWRITE: &str = "EVERGATE_REWRITE=1 cargo test -p evergate-proto --test api";

/// admin.proto as compiled, with its comments.
fn admin() -> Result<FileDescriptorProto> {
    let files = generated::compile("admin.proto")?.file;
    let admin = files.into_iter().find(|file| file.name() == "admin.proto");
    Ok(admin.ok_or("admin.proto is not among the descriptors")?)
}

/// Reads a file, by its path from this crate. If a rewrite is asked for, `update` changes it first.
fn committed_bytes(path: &str, update: impl FnOnce(&[u8]) -> Vec<u8>) -> Result<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if env::var_os("EVERGATE_REWRITE").is_some() {
        fs::write(&path, update(&fs::read(&path).unwrap_or_default()))?;
    }
    Ok(fs::read(path)?)
}

/// [`committed_bytes`] for text.
fn committed(path: &str, update: impl FnOnce(&str) -> String) -> Result<String> {
    let update = |old: &[u8]| update(&String::from_utf8_lossy(old)).into_bytes();
    Ok(String::from_utf8(committed_bytes(path, update)?)?)
}

/// The name of a type, without the package if that is ours.
fn short(name: &str) -> &str {
    name.strip_prefix(PACKAGE)
        .unwrap_or(name)
        .trim_start_matches('.')
}

/// A field's type as it is written, and its oneof. `named` writes messages and enums.
fn type_of(
    message: &DescriptorProto,
    field: &FieldDescriptorProto,
    named: fn(&str) -> String,
) -> String {
    let bare = |field: &FieldDescriptorProto| match &field.type_name {
        Some(name) => named(name),
        None => format!("{:?}", field.r#type()).to_lowercase(),
    };
    let is_its_entry = |nested: &&DescriptorProto| {
        is_map_entry(nested) && field.type_name().rsplit('.').next() == Some(nested.name())
    };
    if let Some(entry) = message.nested_type.iter().find(is_its_entry) {
        return format!(
            "map of {} to {}",
            bare(&entry.field[0]),
            bare(&entry.field[1])
        );
    }
    let oneof = field.oneof_index.and_then(|at| usize::try_from(at).ok());
    match (field.label(), oneof) {
        (Label::Repeated, _) => format!("repeated {}", bare(field)),
        _ if field.proto3_optional() => format!("optional {}", bare(field)),
        (_, Some(at)) => format!("{} in oneof {}", bare(field), message.oneof_decl[at].name()),
        _ => bare(field),
    }
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|o| o.map_entry())
}

/// The page and the baseline cover only types at the top of the file.
#[test]
fn no_type_is_nested() -> Result {
    for message in admin()?.message_type {
        let is_flat = message.enum_type.is_empty() && message.nested_type.iter().all(is_map_entry);
        assert!(is_flat, "move the types in {} out of it", message.name());
    }
    Ok(())
}
