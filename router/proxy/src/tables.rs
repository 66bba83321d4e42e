//! Which tables a proxy serves.

use crate::Failure;

/// In the setting `tables`: every other table too, by its name.
pub const ALL: &str = "*";

/// The tables of the setting `tables`.
#[derive(Clone, Debug)]
pub struct Tables {
    numbered: Vec<String>,
    others: bool,
}

impl Tables {
    /// From the setting; the first is database 0.
    pub fn new(names: &[String]) -> Self {
        let mut numbered: Vec<String> = names.iter().filter(|name| *name != ALL).cloned().collect();
        if numbered.is_empty() {
            numbered.push("default".to_owned());
        }
        Self { numbered, others: names.iter().any(|name| name == ALL) }
    }

    /// Database 0.
    pub fn first(&self) -> &str {
        self.numbered.first().map_or("default", String::as_str)
    }

    /// Those with a number, in its order.
    pub fn numbered(&self) -> &[String] {
        &self.numbered
    }

    /// True when others are served by their names.
    pub fn has_others(&self) -> bool {
        self.others
    }

    /// True when the table is served.
    pub fn serves(&self, name: &str) -> bool {
        self.others || self.numbered.iter().any(|known| known == name)
    }

    /// The table that SELECT means: by its number, or by its name.
    pub fn choose(&self, word: &str) -> Result<String, Failure> {
        let known = self.numbered.len();
        match word.parse::<i64>() {
            Ok(number) => {
                let name = usize::try_from(number).ok().and_then(|number| self.numbered.get(number));
                name.cloned().ok_or_else(|| {
                    Failure::new(format!(
                        "ERR DB index is out of range: this proxy has {known}, numbered from 0; list more \
                         tables in its setting `tables`, or start `undb dev --tables default,NAME`"
                    ))
                })
            }
            Err(_) if self.serves(word) => Ok(word.to_owned()),
            Err(_) => Err(Failure::new(format!(
                "NOPERM this proxy does not serve the table {word:?}; it is not in its setting `tables`"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tables_of_the_setting_are_served() {
        let tables = Tables::new(&["default".into(), "sessions".into()]);
        assert_eq!(tables.choose("1"), Ok("sessions".into()));
        assert_eq!(tables.choose("sessions"), Ok("sessions".into()));
        assert!(tables.choose("2").expect_err("no such number").0.contains("setting `tables`"));
        assert!(tables.choose("payroll").expect_err("not served").0.starts_with("NOPERM"));
        assert!(!tables.serves("payroll") && !tables.serves(ALL));
        let all = Tables::new(&["default".into(), ALL.into()]);
        assert_eq!((all.choose("payroll"), all.numbered().len()), (Ok("payroll".into()), 1));
    }
}
