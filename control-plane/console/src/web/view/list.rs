//! Tables of rows that are searched, sorted and paged on the server.

use super::parts::{Badge, empty, other_params};
use super::units::{counted, exact};
use crate::web::params::{Params, VALUE_BYTES_MAX};
use crate::web::problem::Problem;
use maud::{Markup, Render, html};
use serde::Serialize;
use serde_json::{Value, json};
use std::cmp::Ordering;

const PAGE_ROWS: usize = 50;
/// The query parameters of a list.
pub(in crate::web) const PARAMS: [&str; 4] = ["q", "sort", "order", "page"];

/// What a row is sorted and searched by in one column.
enum Key {
    Text(String),
    /// Unknown values sort last in both directions.
    Number(Option<f64>),
    Id(u64),
    State(Badge),
}

impl Key {
    fn compare(&self, other: &Self, descending: bool) -> Ordering {
        let order = match (self, other) {
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::Id(a), Self::Id(b)) => a.cmp(b),
            (Self::State(a), Self::State(b)) => (a.0, a.1).cmp(&(b.0, b.1)),
            (Self::Number(Some(a)), Self::Number(Some(b))) => a.total_cmp(b),
            (Self::Number(a), Self::Number(b)) => return a.is_none().cmp(&b.is_none()),
            _ => Ordering::Equal,
        };
        if descending { order.reverse() } else { order }
    }

    fn matches(&self, lowercase: &str) -> bool {
        match self {
            Self::Text(text) => text.to_lowercase().contains(lowercase),
            Self::State(badge) => badge.1.to_lowercase().contains(lowercase),
            Self::Id(id) => lowercase.parse() == Ok(*id),
            Self::Number(_) => false,
        }
    }
}

pub(in crate::web) struct Column<'a, R> {
    /// The value of the `sort` parameter.
    name: &'static str,
    title: &'static str,
    class: Option<&'static str>,
    starts_descending: bool,
    key: Box<dyn Fn(&R) -> Key + 'a>,
    cell: Box<dyn Fn(&R) -> Markup + 'a>,
}

impl<'a, R: 'a> Column<'a, R> {
    fn new<C: Render>(
        name: &'static str,
        title: &'static str,
        key: impl Fn(&R) -> Key + 'a,
        cell: impl Fn(&R) -> C + 'a,
    ) -> Self {
        let cell = Box::new(move |row: &R| cell(row).render());
        Self { name, title, class: None, starts_descending: false, key: Box::new(key), cell }
    }

    pub fn text<C: Render>(
        name: &'static str,
        title: &'static str,
        key: impl Fn(&R) -> &str + 'a,
        cell: impl Fn(&R) -> C + 'a,
    ) -> Self {
        Self::new(name, title, move |row| Key::Text(key(row).to_owned()), cell)
    }

    pub fn id<C: Render>(
        title: &'static str,
        key: impl Fn(&R) -> u64 + 'a,
        cell: impl Fn(&R) -> C + 'a,
    ) -> Self {
        Self::new("id", title, move |row| Key::Id(key(row)), cell)
    }

    pub fn number<C: Render>(
        name: &'static str,
        title: &'static str,
        key: impl Fn(&R) -> Option<f64> + 'a,
        cell: impl Fn(&R) -> C + 'a,
    ) -> Self {
        let column = Self::new(name, title, move |row| Key::Number(key(row)), cell);
        Self { class: Some("number"), starts_descending: true, ..column }
    }

    pub fn state(badge: impl Fn(&R) -> Badge + Copy + 'a) -> Self {
        Self {
            starts_descending: true,
            ..Self::new("state", "State", move |row| Key::State(badge(row)), badge)
        }
    }

    /// Lets the cells wrap, for sentences.
    pub fn wrapping(self) -> Self {
        Self { class: Some("wrap"), ..self }
    }

    pub fn left_aligned(self) -> Self {
        Self { class: None, ..self }
    }

    pub fn ascending(self) -> Self {
        Self { starts_descending: false, ..self }
    }
}

/// A part of a page in both formats.
pub(in crate::web) struct Rendered {
    pub html: Markup,
    pub json: Value,
}

pub(in crate::web) struct List<'a, R> {
    /// What a row is, in the singular.
    pub noun: &'static str,
    /// The name of the column that the list is sorted by at first.
    pub sort: &'static str,
    pub columns: Vec<Column<'a, R>>,
}

impl<R: Serialize> List<'_, R> {
    pub fn without(mut self, name: &str) -> Self {
        self.columns.retain(|column| column.name != name);
        self
    }

    /// Renders the first `count` rows in the default order, without controls.
    pub fn top<'r>(&self, rows: impl IntoIterator<Item = &'r R>, count: usize) -> Rendered
    where
        R: 'r,
    {
        let column = &self.columns[self.default_column()];
        let mut rows = sorted(rows.into_iter(), column, column.starts_descending);
        let total = rows.len();
        rows.truncate(count);
        let head =
            html! { @for column in &self.columns { th scope="col" class=[column.class] { (column.title) } } };
        Rendered { html: self.table(head, &rows), json: json!({"total": total, "rows": rows}) }
    }

    /// Renders the page of rows that the query selects. A page beyond the end shows the last one, since lists shrink.
    pub fn page<'r>(
        &self,
        params: &Params,
        rows: impl IntoIterator<Item = &'r R>,
    ) -> Result<Rendered, Problem>
    where
        R: 'r,
    {
        let names: Vec<&str> = self.columns.iter().map(|column| column.name).collect();
        let by = &self.columns[params.choice("sort", &names)?.unwrap_or_else(|| self.default_column())];
        let descending = params.choice("order", &["asc", "desc"])?.map_or(by.starts_descending, |at| at == 1);
        let search = params.get("q").unwrap_or_default().trim().to_lowercase();
        let matches =
            |row: &&R| search.is_empty() || self.columns.iter().any(|c| (c.key)(row).matches(&search));
        let rows = sorted(rows.into_iter().filter(matches), by, descending);
        let pages = rows.len().div_ceil(PAGE_ROWS).max(1);
        let page = params.positive_number("page")?.unwrap_or(1).min(pages as u64) as usize;
        let shown = rows.chunks(PAGE_ROWS).nth(page - 1).unwrap_or_default();
        let head = html! {
            @for column in &self.columns {
                @let is_current = column.name == by.name;
                @let order = if is_current { !descending } else { column.starts_descending };
                @let link = [("sort", column.name), ("order", if order { "desc" } else { "asc" }), ("page", "")];
                @let current = if descending { "descending" } else { "ascending" };
                th scope="col" class=[column.class] aria-sort=[is_current.then_some(current)] {
                    a href=(params.link(&link)) { (column.title) }
                }
            }
        };
        let html = html! {
            form.search role="search" {
                (other_params(params, &["q", "page"]))
                input type="search" name="q" value=[params.get("q")] maxlength=(VALUE_BYTES_MAX)
                    placeholder={ "Search " (self.noun) "s" } aria-label={ "Search " (self.noun) "s" };
                button.button { "Search" }
                span.muted { (counted(rows.len() as u64, self.noun)) }
            }
            @if rows.is_empty() && !search.is_empty() { (empty("Nothing matches this search.")) }
            @else { (self.table(head, shown)) }
            @if pages > 1 { (pager(params, page, pages)) }
        };
        Ok(Rendered { html, json: json!({"total": rows.len(), "page": page, "pages": pages, "rows": shown}) })
    }

    fn default_column(&self) -> usize {
        self.columns.iter().position(|column| column.name == self.sort).unwrap_or(0)
    }

    fn table(&self, head: Markup, rows: &[&R]) -> Markup {
        if rows.is_empty() {
            return empty(&format!("There are no {}s.", self.noun));
        }
        html! {
            div.scroll tabindex="0" role="region" aria-label={ (self.noun) "s" } {
                table {
                    thead { tr { (head) } }
                    tbody {
                        @for row in rows {
                            tr { @for column in &self.columns { td class=[column.class] { ((column.cell)(row)) } } }
                        }
                    }
                }
            }
        }
    }
}

/// The sort is stable, so equal rows keep their order from page to page.
fn sorted<'r, R>(rows: impl Iterator<Item = &'r R>, by: &Column<'_, R>, descending: bool) -> Vec<&'r R> {
    let mut keyed: Vec<(Key, &R)> = rows.map(|row| ((by.key)(row), row)).collect();
    keyed.sort_by(|a, b| a.0.compare(&b.0, descending));
    keyed.into_iter().map(|(_, row)| row).collect()
}

fn pager(params: &Params, page: usize, pages: usize) -> Markup {
    let step = |title: &str, to: usize| {
        html! {
            @if to == page { span.button aria-disabled="true" { (title) } }
            @else { a.button href=(params.link(&[("page", &to.to_string())])) { (title) } }
        }
    };
    html! {
        nav.pager aria-label="Pages" {
            span.muted { "Page " (exact(page as u64)) " of " (exact(pages as u64)) }
            (step("First", 1)) (step("Previous", (page - 1).max(1)))
            (step("Next", (page + 1).min(pages))) (step("Last", pages))
        }
    }
}
