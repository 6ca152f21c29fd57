//! Generates the manual's reference of the chart's values from `values.yaml`.

use super::read;
use anyhow::Context;
use evergate_cluster_tests::Result;
use std::fmt::Write;

const HEAD: &str = "\
# Helm values

This page is generated from the chart's `values.yaml`, and shows the defaults. Only
`image.repository` and `gateways` must be set: see [Kubernetes](../start/kubernetes.md).
";

/// The key that a line sets at the top level.
fn top_key(line: &str) -> Option<&str> {
    let (key, _) = line.split_once(':')?;
    key.chars().all(char::is_alphanumeric).then_some(key)
}

#[test]
fn the_reference_of_the_values_is_current() -> Result<()> {
    let values = read("helm/evergate/values.yaml")?;
    let mut page = HEAD.to_owned();
    // The first paragraph is the file's own head.
    for paragraph in values.trim_end().split("\n\n").skip(1) {
        let keys: Vec<&str> = paragraph.lines().filter_map(top_key).collect();
        let first = keys.first().context("a paragraph sets no value")?;
        let heading = match keys.len() {
            1..=3 => keys.join(", "),
            _ => format!("{first} and others"),
        };
        writeln!(page, "\n## {heading}\n\n```yaml\n{paragraph}\n```")?;
    }
    evergate_testkit::generated::keep_current("docs/reference/helm-values.md", &page)
}
