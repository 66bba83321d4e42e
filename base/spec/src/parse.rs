//! Text to objects. A file may hold several documents; each is read on its own, so that one error
//! does not hide those of the next.

use crate::advice::missing;
use crate::tree::{Tree, field_of};
use crate::unknown::{self, Unknown};
use crate::wording::{excerpt, library_message, paste_hint, yaml_cause};
use crate::{AccessPolicy, TableLink, Tenant, yaml_options};
use crate::{Manifest, Object, Parsed, Problem, SpecError, StoreCluster, Table, TableMigration, Violation};
use serde::Deserialize;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use std::sync::LazyLock;

const KINDS: &str = "Table, StoreCluster, TableMigration, TableLink, Tenant, AccessPolicy or RouterGroup";

/// Every object of a YAML text (JSON is YAML too), or everything that is wrong with it. A document is one object, or a
/// `List` with objects in `items`. `file` only names the text in errors.
pub fn parse_yaml(text: &str, file: &str) -> Result<Vec<Parsed>, SpecError> {
    let mut parsed = Vec::new();
    let mut problems = Vec::new();
    let text = crate::normalize_yaml(text);
    for document in documents(&text) {
        match parse_document(&document) {
            Ok(objects) => parsed.extend(objects),
            Err(mut found) => {
                if let Some((first, hint)) =
                    found.first_mut().zip(paste_hint(document.text, document.first_line))
                {
                    first.message = format!("{}; {hint}", first.message);
                }
                problems.extend(found);
            }
        }
    }
    if problems.is_empty() { Ok(parsed) } else { Err(SpecError { file: file.into(), problems }) }
}

/// One object as JSON, as it arrives over the wire. Fields that this version does not know are of a newer
/// client or operator: they are kept, and warned about.
pub fn parse_json(json: &str) -> Result<Parsed, SpecError> {
    let object = read_json(json)?;
    let problems: Vec<Problem> = object
        .violations()
        .into_iter()
        .map(|Violation { path, message }| Problem { at: None, path, message })
        .collect();
    if !problems.is_empty() {
        return Err(SpecError { file: String::new(), problems });
    }
    let mut warnings = object.warnings();
    warnings.extend(object.newer().iter().map(|(path, _)| {
        format!("{}: this version does not know the field; it is kept and has no effect yet", path.join("."))
    }));
    Ok(Parsed { warnings, object, line: 1, outline: Value::Bool(true) })
}

/// One object as metadata keeps it. Its rules were checked when it was applied, perhaps by a newer version
/// whose rules are wider: they are not asked again.
pub fn parse_stored(json: &str) -> Result<Object, SpecError> {
    read_json(json)
}

fn read_json(json: &str) -> Result<Object, SpecError> {
    let place = |e: &serde_json::Error| (e.line() > 0).then(|| (e.line(), e.column()));
    let refuse = |e: serde_json::Error| {
        let problem = Problem { at: place(&e), path: String::new(), message: e.to_string() };
        SpecError { file: String::new(), problems: vec![problem] }
    };
    let head: Head = serde_json::from_str(json).map_err(refuse)?;
    let kind =
        kind_of(&head).map_err(|problem| SpecError { file: String::new(), problems: vec![problem] })?;
    // Once more as text, and not from a value: an error has its line and column.
    let value: Value = serde_json::from_str(json).map_err(refuse)?;
    let newer = unknown::fields(kind.schema(), &value).into_iter().map(|field| (field.path, field.value));
    let newer = newer.collect();
    Ok(match kind {
        Kind::StoreCluster => {
            Object::StoreCluster(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? })
        }
        Kind::RouterGroup => {
            Object::RouterGroup(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? })
        }
        Kind::Table => Object::Table(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? }),
        Kind::TableLink => {
            Object::TableLink(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? })
        }
        Kind::TableMigration => {
            Object::TableMigration(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? })
        }
        Kind::Tenant => Object::Tenant(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? }),
        Kind::AccessPolicy => {
            Object::AccessPolicy(Manifest { newer, ..serde_json::from_str(json).map_err(refuse)? })
        }
    })
}

#[derive(Clone, Copy)]
enum Kind {
    StoreCluster,
    RouterGroup,
    Table,
    TableMigration,
    TableLink,
    Tenant,
    AccessPolicy,
}

impl Kind {
    /// Which fields an object of it has.
    fn schema(self) -> &'static Value {
        static STORE_CLUSTER: LazyLock<Value> = LazyLock::new(unknown::schema_of::<StoreCluster>);
        static GROUP: LazyLock<Value> = LazyLock::new(unknown::schema_of::<crate::RouterGroup>);
        static TABLE: LazyLock<Value> = LazyLock::new(unknown::schema_of::<Table>);
        static MIGRATION: LazyLock<Value> = LazyLock::new(unknown::schema_of::<TableMigration>);
        static LINK: LazyLock<Value> = LazyLock::new(unknown::schema_of::<TableLink>);
        static TENANT: LazyLock<Value> = LazyLock::new(unknown::schema_of::<Tenant>);
        static POLICY: LazyLock<Value> = LazyLock::new(unknown::schema_of::<AccessPolicy>);
        match self {
            Self::StoreCluster => &STORE_CLUSTER,
            Self::RouterGroup => &GROUP,
            Self::Table => &TABLE,
            Self::TableMigration => &MIGRATION,
            Self::TableLink => &LINK,
            Self::Tenant => &TENANT,
            Self::AccessPolicy => &POLICY,
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    kind: Option<String>,
}

fn kind_of(head: &Head) -> Result<Kind, Problem> {
    let refuse = |message: String| Err(Problem { at: None, path: "kind".into(), message });
    match head.kind.as_deref() {
        Some(StoreCluster::KIND) => Ok(Kind::StoreCluster),
        Some(crate::RouterGroup::KIND) => Ok(Kind::RouterGroup),
        Some(Table::KIND) => Ok(Kind::Table),
        Some(TableMigration::KIND) => Ok(Kind::TableMigration),
        Some(TableLink::KIND) => Ok(Kind::TableLink),
        Some(Tenant::KIND) => Ok(Kind::Tenant),
        Some(AccessPolicy::KIND) => Ok(Kind::AccessPolicy),
        Some(known @ ("ControlPlane" | "Router" | "Store" | "Backup" | "Restore")) => {
            refuse(format!("{known} is not supported here; use kubectl for it, or write {KINDS}"))
        }
        Some(other) => refuse(format!("`{}` is not known; write {KINDS}", excerpt(other, 40))),
        None => refuse(format!("is missing; write {KINDS}")),
    }
}

struct Document<'a> {
    text: &'a str,
    // Of its first line in the file, from 1.
    first_line: usize,
}

/// Cuts at `---` and `...` in the first column: YAML allows them nowhere else.
fn documents(text: &str) -> Vec<Document<'_>> {
    let mut cuts = Vec::new();
    let (mut begin, mut first_line, mut offset) = (0, 1, 0);
    for (i, line) in text.split_inclusive('\n').enumerate() {
        let marker = ["---", "..."].iter().any(|m| {
            line.strip_prefix(m)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n']))
        });
        if marker {
            cuts.push(Document { text: &text[begin..offset], first_line });
            // What follows a marker on its line belongs to the next document.
            let after = if line.starts_with("---") { 3 } else { line.trim_end_matches('\n').len() };
            begin = offset + after;
            first_line = i + 1;
        }
        offset += line.len();
    }
    cuts.push(Document { text: &text[begin..], first_line });
    cuts.retain(|d| !is_blank(d.text));
    cuts
}

fn is_blank(text: &str) -> bool {
    text.lines().all(|line| {
        let line = line.trim_start();
        line.is_empty() || line.starts_with('#')
    })
}

fn blank_lines(text: &str) -> usize {
    text.lines().take_while(|line| is_blank(line)).count()
}

fn parse_document(document: &Document<'_>) -> Result<Vec<Parsed>, Vec<Problem>> {
    let tree = document.read::<Tree>().map_err(|e| vec![problem(document, None, &e)])?;
    let unreadable = |error: serde_yaml::Error| vec![problem(document, Some(&tree), &error)];
    let head: Head = document.read().map_err(unreadable)?;
    let is_list = head.kind.as_deref() == Some("List");
    let heads = match is_list {
        true => document.read::<ListHead>().map_err(unreadable)?.items,
        false => vec![head],
    };
    let prefix = |index: usize| if is_list { format!("items[{index}]") } else { String::new() };
    let start = (1 + blank_lines(document.text), 1);
    let located = |index: usize, path: &str, message: String| {
        let path = field_of(&prefix(index), path);
        Problem { at: Some(document.place(tree.find(&path).unwrap_or(start))), path, message }
    };

    // Unknown fields are reported before the types, which would only say that another field is missing.
    let outline = tree.outline(document.text);
    let outline_of = |index: usize| if is_list { &outline["items"][index] } else { &outline };
    let (mut kinds, mut problems) = (Vec::new(), Vec::new());
    for (index, head) in heads.iter().enumerate() {
        match kind_of(head) {
            Ok(kind) => {
                let unknown = unknown::fields(kind.schema(), outline_of(index));
                problems.extend(unknown.iter().map(|field| located(index, &field.name(), slip(field))));
                kinds.push(kind);
            }
            Err(refused) => problems.push(located(index, &refused.path, refused.message)),
        }
    }
    if !problems.is_empty() {
        problems.sort_by_key(|problem| problem.at);
        return Err(problems);
    }

    let objects = serde_yaml::with_deserializer_from_str_with_options(
        document.text,
        yaml_options(),
        |yaml| match kinds[..] {
            [kind] if !is_list => Ok(vec![kind.deserialize(yaml)?]),
            _ => yaml.deserialize_map(Items(&kinds)),
        },
    );
    let mut parsed = Vec::new();
    for (index, object) in objects.map_err(unreadable)?.into_iter().enumerate() {
        let violations = object.violations().into_iter();
        problems.extend(violations.map(|Violation { path, message }| located(index, &path, message)));
        let (line, _) = document.place(tree.find(&prefix(index)).unwrap_or(start));
        parsed.push(Parsed { warnings: object.warnings(), object, line, outline: outline_of(index).clone() });
    }
    if problems.is_empty() { Ok(parsed) } else { Err(problems) }
}

/// Refuses the fields of a partial manifest that objects of this kind do not have.
pub(crate) fn refuse_unknown_fields(object: &Object, partial: &Value) -> Result<(), SpecError> {
    let problems = match kind_of(&Head { kind: Some(object.kind().into()) }) {
        Ok(kind) => {
            let problem = |field: &Unknown| Problem { at: None, path: field.name(), message: slip(field) };
            unknown::fields(kind.schema(), partial).iter().map(problem).collect()
        }
        Err(problem) => vec![problem],
    };
    if problems.is_empty() { Ok(()) } else { Err(SpecError { file: String::new(), problems }) }
}

fn slip(field: &Unknown) -> String {
    let name = excerpt(field.path.last().map_or("", String::as_str), 80);
    format!("unknown field `{name}`; the known fields are {}", field.known.join(", "))
}

impl<'de> DeserializeSeed<'de> for Kind {
    type Value = Object;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Object, D::Error> {
        match self {
            Self::StoreCluster => Manifest::deserialize(from).map(Object::StoreCluster),
            Self::RouterGroup => Manifest::deserialize(from).map(Object::RouterGroup),
            Self::Table => Manifest::deserialize(from).map(Object::Table),
            Self::TableMigration => Manifest::deserialize(from).map(Object::TableMigration),
            Self::TableLink => Manifest::deserialize(from).map(Object::TableLink),
            Self::Tenant => Manifest::deserialize(from).map(Object::Tenant),
            Self::AccessPolicy => Manifest::deserialize(from).map(Object::AccessPolicy),
        }
    }
}

#[derive(Deserialize)]
struct ListHead {
    items: Vec<Head>,
}

/// Reads the items of a `List` from the text, each as its kind. A detour through a JSON value would lose the positions,
/// and would turn text such as `n` or `007` into a boolean or a number.
#[derive(Clone, Copy)]
struct Items<'a>(&'a [Kind]);

impl<'de> DeserializeSeed<'de> for Items<'_> {
    type Value = Vec<Object>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Vec<Object>, D::Error> {
        from.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Items<'_> {
    type Value = Vec<Object>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of objects")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut list: A) -> Result<Vec<Object>, A::Error> {
        let mut objects = Vec::new();
        while let Some(field) = list.next_key::<String>()? {
            if field == "items" {
                objects = list.next_value_seed(self)?;
            } else {
                list.next_value::<IgnoredAny>()?;
            }
        }
        Ok(objects)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<Object>, A::Error> {
        let mut objects = Vec::new();
        for kind in self.0 {
            objects.extend(items.next_element_seed(*kind)?);
        }
        // Consumes the end of the list.
        items.next_element::<IgnoredAny>()?;
        Ok(objects)
    }
}

impl Document<'_> {
    fn read<T: DeserializeOwned>(&self) -> Result<T, serde_yaml::Error> {
        serde_yaml::from_str_with_options(self.text, yaml_options())
    }

    fn place(&self, (line, column): (usize, usize)) -> (usize, usize) {
        (line + self.first_line - 1, column)
    }
}

fn problem(document: &Document<'_>, tree: Option<&Tree>, error: &serde_yaml::Error) -> Problem {
    let number = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
    let at = error.location().map(|l| (number(l.line()), number(l.column())));
    let words = library_message(error);
    let find = |path: fn(&Tree, (usize, usize)) -> String| at.zip(tree).map(|(at, tree)| path(tree, at));
    let (path, message) = match missing(&words) {
        Some((field, message)) => (field_of(&find(Tree::map_at).unwrap_or_default(), field), message),
        None => (find(Tree::path_at).unwrap_or_default(), yaml_cause(error)),
    };
    let is_seconds = path.ends_with("Seconds") && words.starts_with("invalid u");
    let message = if is_seconds { format!("{message}; write seconds, such as 3600") } else { message };
    Problem { at: at.map(|at| document.place(at)), path, message }
}
