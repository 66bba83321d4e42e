//! Query parameters, which hold all the state of a page, and the links that change them.

use super::problem::Problem;
use super::view::text::clip;
use url::form_urlencoded::{Serializer, byte_serialize, parse};

/// Longer than any name. Every link of a list repeats the values, so they must be short.
pub(super) const VALUE_BYTES_MAX: usize = 100;

/// The query of one request. A parameter with an empty value counts as absent, because forms send those.
#[derive(Clone, Debug, Default)]
pub(super) struct Params(Vec<(String, String)>);

impl Params {
    pub fn parse(query: &[u8]) -> Self {
        Self(parse(query).into_owned().filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Refuses a parameter that is not `format` or in `known`, is repeated, or is too long.
    pub fn check(&self, known: &[&str]) -> Result<(), Problem> {
        self.check_up_to(known, VALUE_BYTES_MAX)
    }

    /// Like [`Self::check`], with another limit for the length of a value.
    pub fn check_up_to(&self, known: &[&str], bytes_max: usize) -> Result<(), Problem> {
        for (at, (name, value)) in self.0.iter().enumerate() {
            let problem = if name != "format" && !known.contains(&name.as_str()) {
                format!("is unknown; this page accepts {}", [known, &["format"]].concat().join(", "))
            } else if self.0[..at].iter().any(|(earlier, _)| earlier == name) {
                "is given twice; remove one".to_owned()
            } else if value.len() > bytes_max {
                format!("has {} bytes; the limit is {bytes_max}", value.len())
            } else {
                continue;
            };
            return Err(Problem::bad_request(format!("The parameter `{}` {problem}.", clip(name, 40))));
        }
        self.choice("format", &["html", "json"]).map(drop)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub fn wants_json(&self) -> bool {
        self.get("format") == Some("json")
    }

    /// Returns the position of the parameter's value in `choices`.
    pub fn choice(&self, name: &str, choices: &[&str]) -> Result<Option<usize>, Problem> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let found = choices.iter().position(|choice| *choice == value);
        found.map(Some).ok_or_else(|| invalid(name, value, &format!("one of {}", choices.join(", "))))
    }

    pub fn positive_number(&self, name: &str) -> Result<Option<u64>, Problem> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let number = value.parse().ok().filter(|number| *number > 0);
        number.map(Some).ok_or_else(|| invalid(name, value, "a whole number, 1 or greater"))
    }

    /// Returns a link to the same page with some parameters replaced. An empty value removes a parameter.
    pub fn link(&self, changes: &[(&str, &str)]) -> String {
        let kept = self.pairs().filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        let added = changes.iter().copied().filter(|(_, value)| !value.is_empty());
        format!("?{}", Serializer::new(String::new()).extend_pairs(kept).extend_pairs(added).finish())
    }
}

fn invalid(name: &str, value: &str, expected: &str) -> Problem {
    Problem::bad_request(format!("The parameter `{name}` is `{value}`, but must be {expected}."))
}

/// Encodes text as one segment of a path, or one value of a query.
pub(super) fn encoded(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}
