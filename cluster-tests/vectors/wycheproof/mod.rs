//! Runs a file of Project Wycheproof, and compares each outcome with the expected one.

mod ciphers;
mod key_exchanges;
mod signatures;

use serde_json::Value;

/// A vector, with the parameters of its group.
struct Vector<'a> {
    group: &'a Value,
    test: &'a Value,
}

impl Vector<'_> {
    fn field(&self, name: &str) -> &Value {
        self.test.get(name).unwrap_or(&self.group[name])
    }

    /// A field; empty if it is absent.
    fn text(&self, name: &str) -> &str {
        self.field(name).as_str().unwrap_or_default()
    }

    /// A field in hexadecimal; empty if it is absent.
    fn bytes(&self, name: &str) -> Vec<u8> {
        base16ct::mixed::decode_vec(self.text(name)).unwrap()
    }

    fn number(&self, name: &str) -> usize {
        self.field(name).as_u64().unwrap().try_into().unwrap()
    }

    fn is_valid(&self) -> bool {
        self.text("result") == "valid"
    }

    fn has_flag(&self, flag: &str) -> bool {
        let mut flags = self.test["flags"].as_array().into_iter().flatten();
        flags.any(|own| own == flag)
    }
}

/// What our code has made of a vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// Accepted, with the vector's output.
    Accepted,
    /// Accepted, with another output.
    Differs,
    Refused,
    /// IKEv2 and ESP have no such parameters.
    Inapplicable,
}

impl Outcome {
    /// For a function that either refuses its input, or has an output.
    fn of_output(output: Option<impl AsRef<[u8]>>, expected: &[u8]) -> Self {
        match output {
            None => Self::Refused,
            Some(output) if output.as_ref() == expected => Self::Accepted,
            Some(_) => Self::Differs,
        }
    }

    fn of_verdict(is_accepted: bool) -> Self {
        match is_accepted {
            true => Self::Accepted,
            false => Self::Refused,
        }
    }
}

/// Runs all vectors of a file, and returns how many were applicable. Wycheproof allows both
/// verdicts for those that it calls acceptable.
///
/// # Panics
/// If an outcome is wrong, or no vector was accepted.
fn run(json: &str, outcome_of: impl Fn(&Vector<'_>) -> Outcome) -> usize {
    let file: Value = serde_json::from_str(json).unwrap();
    let mut outcomes = Vec::new();
    let mut wrong = Vec::new();
    for group in file["testGroups"].as_array().unwrap() {
        for test in group["tests"].as_array().unwrap() {
            let vector = Vector { group, test };
            let expected = vector.text("result");
            match (outcome_of(&vector), expected) {
                (Outcome::Inapplicable, _) => {}
                (outcome @ Outcome::Accepted, "valid" | "acceptable")
                | (outcome @ Outcome::Refused, "invalid" | "acceptable") => outcomes.push(outcome),
                (outcome, _) => wrong.push(format!(
                    "{} is {expected}, but {outcome:?}: {} {}",
                    test["tcId"], test["comment"], test["flags"]
                )),
            }
        }
    }
    let algorithm = &file["algorithm"];
    assert!(wrong.is_empty(), "{algorithm}:\n{}", wrong.join("\n"));
    assert!(outcomes.contains(&Outcome::Accepted), "{algorithm}");
    outcomes.len()
}
