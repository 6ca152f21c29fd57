//! The fields of a query or of a submitted form.

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    http::{HeaderMap, header},
};

evergate_catalog::limits! {
    /// Fields in a form of the console or the portal. A connection has about forty for each of its
    /// children.
    const MAX_FIELDS: usize = 10_000;
}

/// The reason why a form is refused. The text is meant for the person.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// The form is malformed or too large.
    #[error("{0}")]
    Invalid(String),
    /// A page of another origin has sent the form.
    #[error("The form was sent by a page of another site.")]
    Foreign,
}

/// Names and values, in their order. Values may be secrets, so there is no `Debug`.
#[derive(Default)]
pub struct Fields(Vec<(String, String)>);

impl<const N: usize> From<[(&str, String); N]> for Fields {
    fn from(pairs: [(&str, String); N]) -> Self {
        Self(pairs.map(|(name, value)| (name.to_owned(), value)).into())
    }
}

impl Fields {
    /// Appends a field, also if there is one of this name.
    pub fn add(&mut self, name: &str, value: &str) {
        self.0.push((name.to_owned(), value.to_owned()));
    }

    /// Decodes `application/x-www-form-urlencoded`.
    pub fn parse(encoded: &[u8]) -> Result<Self, FormError> {
        let pairs = form_urlencoded::parse(encoded).into_owned();
        let pairs: Vec<_> = pairs.take(MAX_FIELDS + 1).collect();
        match pairs.len() > MAX_FIELDS {
            true => Err(FormError::Invalid("The form has too many fields.".into())),
            false => Ok(Self(pairs)),
        }
    }

    /// Reads a form of at most `limit` bytes, unless a page of another origin has sent it.
    pub async fn submitted(request: Request, limit: usize) -> Result<Self, FormError> {
        let (head, body) = request.into_parts();
        let authority = head.uri.authority().map(|authority| authority.as_str());
        if !is_same_origin(&head.headers, authority) {
            return Err(FormError::Foreign);
        }
        Self::read(body, limit).await
    }

    /// Reads a form of at most `limit` bytes from any origin.
    pub async fn read(body: Body, limit: usize) -> Result<Self, FormError> {
        let text = "The form is too large, or has not arrived in full.";
        let bytes = to_bytes(body, limit).await;
        Self::parse(&bytes.map_err(|_| FormError::Invalid(text.into()))?)
    }

    /// All names and values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&name[..], &value[..]))
    }

    /// All values of a field, exactly as they were sent.
    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.pairs()
            .filter_map(move |(own, value)| (own == name).then_some(value))
    }

    /// A secret, in which spaces count; empty if it is absent.
    pub fn exact(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// A value without the spaces around it; empty if it is absent.
    pub fn get(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    /// Whether a field has a value other than spaces.
    pub fn has(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// A value, unless it is empty.
    pub fn optional(&self, name: &str) -> Option<String> {
        self.has(name).then(|| self.get(name).to_owned())
    }

    /// A number, unless the value is empty.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, FormError> {
        let wrong =
            |_| FormError::Invalid(format!("The value of \"{name}\" is not a valid number."));
        let number = self.optional(name).map(|text| text.parse().map_err(wrong));
        number.transpose()
    }

    /// The items of a value, between commas or white space.
    pub fn words(&self, name: &str) -> Vec<String> {
        let words = self
            .get(name)
            .split(|c: char| c == ',' || c.is_whitespace());
        words
            .filter(|word| !word.is_empty())
            .map(str::to_owned)
            .collect()
    }
}

/// Browsers send one of the two headers with every POST. Other clients have no ambient cookie.
fn is_same_origin(headers: &HeaderMap, authority: Option<&str>) -> bool {
    let text = |name| Some(headers.get(name)?.to_str().unwrap_or("?"));
    if let Some(site) = text("sec-fetch-site") {
        return site == "same-origin";
    }
    let own = authority.or_else(|| text(header::HOST.as_str()));
    text(header::ORIGIN.as_str()).is_none_or(|origin| {
        origin
            .split_once("://")
            .is_some_and(|(_, host)| Some(host) == own)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_counts_only_from_a_page_of_the_same_origin() {
        let passes = |name: &'static str, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, "m1:8443".parse().unwrap());
            headers.insert(name, value.parse().unwrap());
            is_same_origin(&headers, None)
        };
        assert!(passes("sec-fetch-site", "same-origin") && passes("origin", "https://m1:8443"));
        assert!(!passes("sec-fetch-site", "same-site") && !passes("sec-fetch-site", "cross-site"));
        assert!(!passes("origin", "https://m1") && !passes("origin", "null"));
    }
}
