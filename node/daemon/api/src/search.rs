//! The field `search` of lists, and positions in lists that have the order of the policy.

use crate::AdminError;
use evergate_ike::{
    identity::Identity,
    record::{Phase, Record},
};
use std::fmt::{Display, Write};

evergate_catalog::limits! {
    /// Bytes of a text that a list is searched for. It is compared with every item.
    const MAX_SEARCH: usize = 256;
}

/// Refuses a text that is too long to search for.
pub fn check_length(field: &'static str, text: &str) -> Result<(), AdminError> {
    if text.len() > MAX_SEARCH {
        let expected = format!("expected at most {MAX_SEARCH} bytes");
        return Err(AdminError::field(field, expected));
    }
    Ok(())
}

fn folded(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}

/// A text to look for, whatever its case. The empty text is found everywhere.
pub struct Search {
    folded: String,
    /// Whether the text can be part of an address or an SPI. If not, these are not formatted.
    is_numeric: bool,
}

impl Search {
    /// Reads the field `search`. Blanks around the text do not count.
    pub fn new(text: &str) -> Result<Self, AdminError> {
        check_length("search", text)?;
        let folded = folded(text.trim());
        let mut digits = folded.strip_prefix("0x").unwrap_or(&folded).chars();
        let is_numeric = digits.all(|c| c.is_ascii_hexdigit() || ".:[]".contains(c));
        Ok(Self { folded, is_numeric })
    }

    /// Whether a text contains the one that is looked for. For ASCII, this allocates nothing.
    pub fn finds(&self, text: &str) -> bool {
        let wanted = self.folded.as_bytes();
        if wanted.is_empty() {
            true
        } else if text.is_ascii() {
            let mut parts = text.as_bytes().windows(wanted.len());
            parts.any(|part| part.eq_ignore_ascii_case(wanted))
        } else {
            folded(text).contains(&self.folded)
        }
    }

    /// Whether an SA matches, as `ListSasRequest.search` describes it. Values are formatted in
    /// `buffer`, which serves for all SAs of a list.
    pub fn finds_sa(&self, record: &Record, buffer: &mut String) -> bool {
        if self.finds(&record.connection) {
            return true;
        }
        let mut shows = |value: &dyn Display| {
            buffer.clear();
            write!(buffer, "{value}").is_ok() && self.finds(buffer)
        };
        if let Phase::Established(e) = &record.phase {
            let is_peer = match &e.remote_id {
                Identity::Fqdn(name) | Identity::Email(name) => self.finds(name),
                other => shows(other),
            };
            if is_peer || e.login.as_ref().is_some_and(|l| self.finds(&l.user)) {
                return true;
            }
        }
        let prefix = if self.folded.starts_with("0x") {
            "0x"
        } else {
            ""
        };
        self.is_numeric
            && (shows(&record.path.remote)
                || record.peer_vips().iter().any(|address| shows(address))
                || shows(&format_args!("{prefix}{}", record.id)))
    }

    /// The positions of the matching names that follow the name `after`.
    ///
    /// # Errors
    /// If `after` is not among the names.
    pub fn positions(&self, names: &[&str], after: Option<&str>) -> Result<Vec<usize>, AdminError> {
        let first = after.map_or(Ok(0), |after| {
            let found = names.iter().position(|name| *name == after);
            found.map(|at| at + 1).ok_or_else(|| {
                let why = format!("{after:?} is not in the list: begin with the first page");
                AdminError::OutOfRange(why)
            })
        })?;
        let later = first..names.len();
        Ok(later.filter(|at| self.finds(names[*at])).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::{record::Established, samples};

    #[test]
    fn pages_follow_a_name_and_ignore_case() {
        let names = ["Berlin", "MÜNCHEN", "oberhof", "ulm"];
        let found = |text: &str, after| Search::new(text)?.positions(&names, after);
        assert_eq!(found("", None), Ok(vec![0, 1, 2, 3]));
        assert_eq!(found(" BER ", None), Ok(vec![0, 2]));
        assert_eq!(found("mün", None), Ok(vec![1]));
        assert_eq!(found("ber", Some("Berlin")), Ok(vec![2]));
        assert_eq!(found("", Some("ulm")), Ok(vec![]));
        assert!(found("", Some("bonn")).is_err());
        assert!(Search::new(&"a".repeat(MAX_SEARCH + 1)).is_err());
    }

    #[test]
    fn an_sa_is_found_by_its_names_addresses_and_spi() {
        let phase = Phase::Established(Box::new(Established {
            remote_id: Identity::Email("Ada@example.org".into()),
            peer_vips: vec!["fd00::ab:7".parse().unwrap()],
            ..samples::established(vec![])
        }));
        let mut record = samples::record(0x1c27_6497_ac50_692e, phase);
        record.connection = "staff".into();
        record.path.remote = "203.0.113.9:4500".parse().unwrap();
        let finds = |text: &str| {
            Search::new(text)
                .unwrap()
                .finds_sa(&record, &mut String::new())
        };
        for text in [
            "", "TAF", "ada@", "113.9:45", "::AB:7", "ac50692E", "0x1c27",
        ] {
            assert!(finds(text), "{text}");
        }
        for text in ["bob", "113.8", "0xac50"] {
            assert!(!finds(text), "{text}");
        }
    }
}
