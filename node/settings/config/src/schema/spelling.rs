//! Turns a value in the syntax of swanctl.conf or of a command line into the TOML that a key takes.

use super::{Key, Shape};
use toml::{Value, de::DeValue};

impl Key {
    /// The TOML value of the right type that `text` stands for, such as `true` for `yes`, or a list
    /// for `a, b`. `None` if the key takes none of the readings. A secret is never interpreted.
    pub fn spell(&self, text: &str) -> Option<Value> {
        if matches!(self.shape, Shape::Secret) {
            return None;
        }
        let quoted = text.starts_with(['"', '\'', '[', '{']);
        let literal = text.parse().ok().filter(|_| quoted);
        let list_without_quotes = text.strip_circumfix('[', ']');
        let text = list_without_quotes.unwrap_or(text);
        let boolean = match text {
            "yes" | "true" | "on" | "1" => Some(true),
            "no" | "false" | "off" | "0" => Some(false),
            _ => None,
        };
        // The commas of a distinguished name separate no items.
        let items: Vec<&str> = match text.contains('=') {
            true => vec![text],
            false => text.split(',').map(str::trim).collect(),
        };
        let readings = match literal {
            Some(literal) => vec![Some(literal)],
            None => vec![
                Some(Value::from(text)),
                boolean.map(Value::from),
                number(text).map(Value::from),
                text.parse::<f64>().ok().map(Value::from),
                Some(Value::from(items)),
            ],
        };
        let is_accepted = |value: &Value| {
            DeValue::parse(&value.to_string()).is_ok_and(|node| (self.accepts)(&node))
        };
        readings.into_iter().flatten().find(is_accepted)
    }
}

/// A number, perhaps with one of swanctl's factors for amounts of bytes.
fn number(text: &str) -> Option<i64> {
    let factors = [('K', 1 << 10), ('M', 1 << 20), ('G', 1 << 30)];
    let scaled = |(unit, factor)| Some((text.strip_suffix(unit)?, factor));
    let (digits, factor) = factors.into_iter().find_map(scaled).unwrap_or((text, 1));
    digits.parse::<i64>().ok()?.checked_mul(factor)
}
