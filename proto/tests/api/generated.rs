//! Generates the files in `generated`, with protox, so that no `protoc` is needed.

use crate::{REWRITE, Result, committed_bytes};
use prost::Message;
use prost_types::FileDescriptorSet;
use std::{fs, path::Path};
use tonic_prost_build::{Builder, Config, configure};

/// Compiles a `.proto` file of this crate, with its comments and imports.
pub(crate) fn compile(file: &str) -> Result<FileDescriptorSet> {
    compile_in(Path::new(env!("CARGO_MANIFEST_DIR")), file)
}

/// The same for a file in another directory, which may import those of this crate.
pub(crate) fn compile_in(directory: &Path, file: &str) -> Result<FileDescriptorSet> {
    let mut compiler = protox::Compiler::new([directory, Path::new(env!("CARGO_MANIFEST_DIR"))])?;
    compiler.include_source_info(true).include_imports(true);
    compiler.open_file(file)?;
    Ok(compiler.file_descriptor_set())
}

fn assert_current(name: &str, content: &[u8]) -> Result {
    let committed = committed_bytes(&format!("generated/{name}"), |_| content.to_vec())?;
    assert!(committed == content, "{name} is outdated: {REWRITE}");
    Ok(())
}

/// Checks the code for the package of `{stem}.proto`.
fn assert_code_current(stem: &str, generator: Builder) -> Result {
    let out = tempfile::tempdir()?;
    let files = compile(&format!("{stem}.proto"))?;
    let mut config = Config::new();
    if stem == "admin" {
        // JSON is written by the descriptor of a message's name.
        config.enable_type_names();
    }
    generator
        .out_dir(out.path())
        .compile_fds_with_config(files, config)?;
    let name = format!("evergate.{stem}.v1.rs");
    assert_current(&name, &fs::read(out.path().join(&name))?)
}

#[test]
fn generated_code_is_current() -> Result {
    assert_code_current("admin", configure())?;
    assert_code_current("cluster", configure().bytes(".evergate.cluster.v1"))?;
    // Their messages embed those of admin.proto.
    let with_admin = || configure().extern_path(".evergate.admin.v1", "crate::admin");
    let secret = [".evergate.forward.v1.AddKey"];
    assert_code_current("forward", with_admin().skip_debug(secret))?;
    assert_code_current("portal", with_admin())
}

#[test]
fn descriptors_for_reflection_are_current() -> Result {
    assert_current("descriptors.bin", &compile("admin.proto")?.encode_to_vec())
}
