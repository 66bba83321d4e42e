//! A plan as text: an operator a line, in the order in which rows pass them.

use undb_graph_model::{Direction, Properties};

use super::{Hop, Length, Operator, Plan, Pushed, Summary, Write};
use crate::expr::Slot;

impl Plan {
    pub fn explain(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (number, branch) in self.branches.iter().enumerate() {
            if number > 0 {
                lines.push(if self.is_distinct { "Union" } else { "Union all" }.to_owned());
            }
            self.lines(&branch.operators, "", &mut lines);
            if !branch.columns.is_empty() {
                lines.push(format!("Return {}", self.columns.join(", ")));
            }
        }
        for (number, subquery) in self.subqueries.iter().enumerate() {
            lines.push(format!("Subquery {} of {}", number + 1, self.list(subquery.reads.iter().copied())));
            self.lines(&subquery.operators, "  ", &mut lines);
        }
        lines
    }

    fn lines(&self, operators: &[Operator], indent: &str, lines: &mut Vec<String>) {
        for operator in operators {
            lines.push(format!("{indent}{}", self.line(operator)));
            if let Operator::Optional(inner)
            | Operator::Write(Write::Merge(super::Merge { find: inner, .. })) = operator
            {
                self.lines(&inner.operators, &format!("{indent}  "), lines);
            }
            let Operator::Nested(nested) = operator else { continue };
            for (number, branch) in nested.branches.iter().enumerate() {
                if number > 0 {
                    lines.push(format!("{indent}  Union{}", if nested.is_distinct { "" } else { " all" }));
                }
                self.lines(&branch.operators, &format!("{indent}  "), lines);
            }
        }
    }

    fn line(&self, operator: &Operator) -> String {
        match operator {
            Operator::Seek(seek) => format!("Seek ({}) by {:?}", self.name(seek.slot), seek.by),
            Operator::Scan(scan) => {
                let labels: String = scan.labels.iter().map(|label| format!(":{label}")).collect();
                let mut keys: Vec<String> = scan.equal.iter().map(|(name, _)| name.to_string()).collect();
                for choice in &scan.choices {
                    let mut names: Vec<&str> = choice.terms.iter().map(|term| &*term.property).collect();
                    names.sort_unstable();
                    names.dedup();
                    keys.push(format!("several values of {}", names.join(" or ")));
                }
                let by = if keys.is_empty() { String::new() } else { format!(" by {}", keys.join(", ")) };
                let summary = match scan.summary {
                    None => "",
                    Some(Summary::Aggregates(_)) => "; aggregates in the store if possible",
                    Some(Summary::Top(_)) => "; selects the first rows in the store if possible",
                };
                let (name, read) = (self.name(scan.slot), self.read(scan.slot, &scan.pushed));
                format!("Find ({name}{labels}){by}{read}{summary}")
            }
            Operator::Expand(hop) => format!("Expand {}", self.hop(hop, None)),
            Operator::Walk(hop, length) if hop.is_pruned => format!("Reach {}", self.hop(hop, Some(*length))),
            Operator::Walk(hop, length) => format!("Walk {}", self.hop(hop, Some(*length))),
            Operator::FarEnds(it) if it.is_distinct => {
                format!("Distinct far ends {}", self.hop(&it.hop, it.length))
            }
            Operator::FarEnds(it) => format!("Far ends {}", self.hop(&it.hop, it.length)),
            Operator::Shortest(it) => format!("Shortest {}", self.hop(&it.hop, Some(it.length))),
            Operator::Path(path) => format!("Path {}", self.name(path.slot)),
            Operator::Filter(condition) => format!("Filter on {}", self.list(condition.slots())),
            Operator::Test(test) => format!("Filter on {}", self.name(test.slot)),
            Operator::Optional(_) => "Optional".to_owned(),
            Operator::Project(values) => {
                format!("Project {}", self.list(values.iter().map(|(slot, _)| *slot)))
            }
            Operator::Unwind(slot, _) => format!("Unwind {}", self.name(*slot)),
            Operator::Call(call) => format!("Call {}", call.procedure.name),
            Operator::Distinct(slots) => format!("Distinct {}", self.list(slots.iter().copied())),
            Operator::Group(group) if group.keys.is_empty() => "Aggregate".to_owned(),
            Operator::Group(group) => format!("Aggregate by {}", self.list(group.keys.iter().copied())),
            Operator::Sort(keys) => format!("Sort by {}", self.list(keys.iter().map(|key| key.slot))),
            Operator::Slice(_) => "Skip and limit".to_owned(),
            Operator::Write(Write::Create(_)) => "Create".to_owned(),
            Operator::Write(Write::Merge(_)) => "Merge".to_owned(),
            Operator::Write(Write::Set(_)) => "Set".to_owned(),
            Operator::Write(Write::Delete { .. }) => "Delete".to_owned(),
            Operator::Nested(nested) if nested.outputs.is_empty() => "For each row".to_owned(),
            Operator::Nested(nested) => {
                format!("For each row, giving {}", self.list(nested.outputs.iter().copied()))
            }
        }
    }

    fn hop(&self, hop: &Hop, length: Option<Length>) -> String {
        let (left, right) = match hop.direction {
            Direction::Out => ("-", "->"),
            Direction::In => ("<-", "-"),
            Direction::Both => ("-", "-"),
        };
        let types = if hop.types.is_empty() { String::new() } else { format!(":{}", hop.types.join("|")) };
        let length = match length {
            None => String::new(),
            Some(Length { min, max: usize::MAX }) => format!("*{min}.."),
            Some(Length { min, max }) => format!("*{min}..{max}"),
        };
        let (from, edge, to) = (self.name(hop.from), self.name(hop.edge), self.name(hop.to));
        format!("({from}){left}[{edge}{types}{length}]{right}({to}){}", self.read(hop.edge, &hop.pushed))
    }

    fn read(&self, slot: Slot, pushed: &Pushed) -> String {
        let properties = match &self.uses[slot] {
            None | Some(Properties::None) => "no properties".to_owned(),
            Some(Properties::Named(names)) => names.join(", "),
            Some(Properties::All) => "all properties".to_owned(),
        };
        match pushed.filters.len() + pushed.compares.len() {
            0 => format!("; reads {properties}"),
            count => format!("; reads {properties}; conditions in the store: {count}"),
        }
    }

    fn list(&self, slots: impl IntoIterator<Item = Slot>) -> String {
        slots.into_iter().map(|slot| self.name(slot)).collect::<Vec<_>>().join(", ")
    }

    fn name(&self, slot: Slot) -> String {
        self.names[slot].as_ref().map_or_else(|| format!("_{slot}"), |name| name.chars().take(40).collect())
    }
}
