//! Suggestions for misspelt words.

/// The candidate that a word is most likely a misspelling of.
pub(crate) fn nearest<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let word = word.to_ascii_lowercase();
    let distance = |candidate: &str| strsim::osa_distance(&word, &candidate.to_ascii_lowercase());
    let best = candidates.into_iter().min_by_key(|c| distance(c))?;
    (distance(best) <= (word.len() / 3).min(3)).then_some(best)
}
