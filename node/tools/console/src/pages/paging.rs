//! Pages of long lists. The API continues a list after a given item, so a link carries that
//! position, and the positions of the pages before it.

use super::visit::Visit;

/// Rows on a page.
const ROWS: usize = 50;

/// The size of a page to ask for. The extra row shows whether another page follows.
#[expect(clippy::cast_possible_truncation, reason = "a small constant")]
pub(super) const PAGE_SIZE: u32 = ROWS as u32 + 1;

/// Earlier positions that a link keeps.
const TRAIL: usize = 20;

/// The rows of a page, and the links to its neighbours.
pub(super) struct Paged<T> {
    pub(super) rows: Vec<T>,
    pub(super) first: Option<String>,
    pub(super) previous: Option<String>,
    pub(super) next: Option<String>,
}

impl<T> Paged<T> {
    /// `position` gives the value of the field `after` that continues the list after a row.
    pub(super) fn new(visit: &Visit, mut rows: Vec<T>, position: impl Fn(&T) -> String) -> Self {
        let has_next = rows.len() > ROWS;
        rows.truncate(ROWS);
        let link = |after: &str, trail: &[&str]| {
            let filters = visit.query.pairs();
            let filters = filters.filter(|(name, _)| !["after", "from"].contains(name));
            let mut query = form_urlencoded::Serializer::new(String::new());
            query.extend_pairs(
                filters
                    .chain([("after", after)])
                    .filter(|(_, v)| !v.is_empty()),
            );
            let kept = &trail[trail.len().saturating_sub(TRAIL)..];
            query.extend_pairs(kept.iter().map(|position| ("from", position)));
            format!("{}?{}", visit.path, query.finish())
        };
        let here = visit.query.get("after");
        let trail = Vec::from_iter(visit.query.all("from"));
        let next = rows.last().filter(|_| has_next);
        Self {
            first: (!here.is_empty()).then(|| link("", &[])),
            previous: trail.split_last().map(|(last, rest)| link(last, rest)),
            next: next.map(|last| link(&position(last), &[&trail[..], &[here]].concat())),
            rows,
        }
    }
}
