//! Code shared by the listing commands.

use super::{CtlArgs, tables};
pub(super) use evergate_text::{moment, parse_moment};
use serde_json::Value;
use tonic::{Response, Status, Streaming};

/// The options that select from a list of named items.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Selection {
    /// Only names that contain this text, whatever its case
    #[arg(long, value_name = "TEXT")]
    pub(super) search: Option<String>,
    /// Show at most this many
    #[arg(long)]
    pub(super) limit: Option<u32>,
    /// Only what follows this name, for the next page
    #[arg(long, value_name = "NAME")]
    pub(super) after: Option<String>,
}

/// All items of a stream.
pub(super) async fn collect<T>(response: Response<Streaming<T>>) -> Result<Vec<T>, Status> {
    let mut stream = response.into_inner();
    let mut all = Vec::new();
    while let Some(item) = stream.message().await? {
        all.push(item);
    }
    Ok(all)
}

/// A table with a row for each item, or an array with an object for each.
pub(super) fn listed<T, const N: usize>(
    arguments: &CtlArgs,
    items: &[T],
    head: [&str; N],
    row: impl Fn(&T) -> [String; N],
    object: impl Fn(&T) -> Value,
) -> String {
    match arguments.json {
        true => tables::either(true, &items.iter().map(object).collect(), String::new()),
        false => tables::table(head, items.iter().map(row).collect()),
    }
}
