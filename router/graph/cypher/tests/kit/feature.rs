//! Reads as much of Gherkin as the kit has. (The crate `gherkin` refuses the kit's `\'` in a table.)

use std::path::Path;

#[derive(Clone, Debug, Default)]
pub struct Scenario {
    /// `Match4 [2]`, and for an example of an outline `Match4 [2] #1`.
    pub id: String,
    pub title: String,
    /// `clauses/match`.
    pub area: String,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, Default)]
pub struct Step {
    /// Without Given, When, Then or And.
    pub phrase: String,
    pub text: String,
    pub table: Vec<Vec<String>>,
}

impl Scenario {
    pub fn is_of_clauses(&self) -> bool {
        self.area.starts_with("clauses")
    }

    /// By its id, or by that of its outline or feature.
    pub fn is_named_by(&self, name: &str) -> bool {
        self.id.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    }

    fn expanded(mut self) -> Vec<Scenario> {
        let Some(examples) = self.steps.pop_if(|step| step.phrase == "Examples:") else { return vec![self] };
        let example = |(number, values): (usize, &Vec<String>)| {
            let mut example = Scenario { id: format!("{} #{number}", self.id), ..self.clone() };
            for Step { phrase, text, table } in &mut example.steps {
                for text in [phrase, text].into_iter().chain(table.iter_mut().flatten()) {
                    for (name, value) in examples.table[0].iter().zip(values) {
                        *text = text.replace(&format!("<{name}>"), value);
                    }
                }
            }
            example
        };
        examples.table.iter().enumerate().skip(1).map(example).collect()
    }
}

pub fn read(kit: &Path, path: &Path) -> Vec<Scenario> {
    let source = std::fs::read_to_string(path).expect("a feature is text");
    let feature = path.file_stem().expect("a name").to_string_lossy();
    let area = path.parent().and_then(|dir| dir.strip_prefix(kit.join("features")).ok()).expect("in the kit");
    // The first is the background, with which the others begin.
    let mut all = vec![Scenario { area: area.to_string_lossy().into(), ..Scenario::default() }];
    let mut lines = source.lines();
    while let Some(line) = lines.next() {
        let steps = &mut all.last_mut().expect("the background").steps;
        match line.trim().split_once(' ').unwrap_or((line.trim(), "")) {
            ("Scenario:" | "Scenario", rest) => {
                let (number, title) = rest.trim_start_matches("Outline: ").split_once(' ').expect("a number");
                all.push(Scenario {
                    id: format!("{feature} {number}"),
                    title: title.into(),
                    ..all[0].clone()
                });
            }
            ("Given" | "When" | "Then" | "And", phrase) => steps.push(step(kit, phrase)),
            ("Examples:", _) => steps.push(step(kit, "Examples:")),
            ("\"\"\"", _) => {
                let text: Vec<_> =
                    lines.by_ref().map(str::trim).take_while(|line| *line != "\"\"\"").collect();
                steps.last_mut().expect("a step for the text").text = text.join("\n");
            }
            (row, _) if row.starts_with('|') => {
                steps.last_mut().expect("a step").table.push(cells(line.trim()))
            }
            ("" | "Feature:" | "Background:", _) => {}
            (other, _) => assert!(other.starts_with(['#', '@']), "{}: what is {line:?}?", path.display()),
        }
    }
    all.into_iter().skip(1).flat_map(Scenario::expanded).collect()
}

/// A graph with a name is the query that makes it.
fn step(kit: &Path, phrase: &str) -> Step {
    let Some(name) = phrase.strip_prefix("the ").and_then(|rest| rest.strip_suffix(" graph")) else {
        return Step { phrase: phrase.trim_end_matches('#').into(), ..Step::default() };
    };
    let text = std::fs::read_to_string(kit.join(format!("graphs/{name}/{name}.cypher"))).expect("a graph");
    Step { phrase: "having executed:".into(), text, table: Vec::new() }
}

fn cells(row: &str) -> Vec<String> {
    let (mut cells, mut cell, mut letters) = (Vec::new(), String::new(), row.chars().skip(1));
    while let Some(letter) = letters.next() {
        match letter {
            '|' => cells.push(std::mem::take(&mut cell).trim().to_string()),
            '\\' => match letters.next() {
                Some('n') => cell.push('\n'),
                Some(escaped @ ('|' | '\\')) => cell.push(escaped),
                other => cell.extend(['\\'].into_iter().chain(other)),
            },
            _ => cell.push(letter),
        }
    }
    cells
}
