//! Code shared by the listing commands.

use super::{CtlArgs, tables};
pub(super) use evergate_text::{moment, parse_moment};
use prost::Name;
use serde_json::Value;
use tonic::{Response, Status, Streaming};

/// The options that select from a list of named items.
#[derive(Clone, Debug, Default, clap::Args)]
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
pub(super) fn listed<T: Name, const N: usize>(
    arguments: &CtlArgs,
    items: &[T],
    head: [&str; N],
    row: impl Fn(&T) -> [String; N],
) -> String {
    arguments.show_all(items, tables::table(head, items.iter().map(row).collect()))
}

impl CtlArgs {
    /// The output for a response: its text, or with `--json` the response itself.
    pub(super) fn show(&self, response: &impl Name, text: String) -> String {
        match self.json {
            true => format!("{:#}\n", evergate_json::of(response)),
            false => text,
        }
    }

    /// The same for the items of a list.
    pub(super) fn show_all(&self, items: &[impl Name], text: String) -> String {
        match self.json {
            true => format!(
                "{:#}\n",
                Value::from_iter(items.iter().map(evergate_json::of))
            ),
            false => text,
        }
    }
}
