//! Cards, tiles, badges and meters.

use super::text::message;
use super::units::{UNKNOWN, duration, percent};
use crate::web::live::Panel;
use crate::web::params::Params;
use maud::{Markup, Render, html};
use serde::{Serialize, Serializer};
use std::time::Duration;

/// An answer that is reused for longer than this shows its age.
const AGE_SHOWN_AFTER: Duration = Duration::from_secs(10);

/// How much attention something needs, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::web) enum Tone {
    Good,
    Info,
    Warn,
    Bad,
}

impl Tone {
    pub fn class(self) -> &'static str {
        ["good", "info", "warn", "bad"][self as usize]
    }
}

/// A state in words, so that colour is never the only signal. In JSON it is only the words.
#[derive(Clone, Copy, Debug)]
pub(in crate::web) struct Badge(pub Tone, pub &'static str);

impl Serialize for Badge {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.1)
    }
}

impl Render for Badge {
    fn render(&self) -> Markup {
        html! { span class={ "badge " (self.0.class()) } { (self.1) } }
    }
}

pub(in crate::web) fn card(title: &str, body: Markup) -> Markup {
    card_with(title, html! {}, body)
}

/// `aside` is shown next to the title.
pub(in crate::web) fn card_with(title: &str, aside: Markup, body: Markup) -> Markup {
    html! { section.card { header { h2 { (title) } (aside) } (body) } }
}

/// Renders the last answer of a panel, preceded by its age and the cause if it is not current.
pub(in crate::web) fn live<T>(panel: &Panel<T>, render: impl FnOnce(&T) -> Markup) -> Markup {
    html! {
        @match (&panel.failure, &panel.value) {
            (Some(failure), Some(_)) => p.stale { "From " (duration(panel.age)) " ago: " (message(&failure.message)) },
            (Some(failure), None) => p.stale { "No data: " (message(&failure.message)) },
            (None, _) => @if panel.age > AGE_SHOWN_AFTER { p.muted { "From " (duration(panel.age)) " ago" } },
        }
        @if let Some(value) = &panel.value { (render(value)) }
    }
}

pub(in crate::web) fn notice(tone: Tone, body: Markup) -> Markup {
    html! { p class={ "notice " (tone.class()) } { (body) } }
}

pub(in crate::web) fn empty(text: &str) -> Markup {
    html! { p.empty { (message(text)) } }
}

pub(in crate::web) fn tile(label: &str, value: impl Render, detail: impl Render) -> Markup {
    html! { div.tile { dt { (label) } dd.value { (value) } dd.detail { (detail) } } }
}

pub(in crate::web) fn fact(label: &str, value: impl Render) -> Markup {
    html! { div { dt { (label) } dd { (value) } } }
}

/// Renders how much of a limit is used. The bar turns amber at 80% and red at 95%.
pub(in crate::web) fn meter(used: Option<f64>) -> Markup {
    match used {
        Some(used) if used >= 0.95 => bar(used, Tone::Bad),
        Some(used) if used >= 0.8 => bar(used, Tone::Warn),
        Some(used) => bar(used, Tone::Info),
        None => html! { (UNKNOWN) },
    }
}

pub(in crate::web) fn bar(fraction: f64, tone: Tone) -> Markup {
    html! { span class={ "meter " (tone.class()) } { progress value=(format!("{fraction:.3}")) aria-hidden="true" {} (percent(fraction)) } }
}

/// Returns `part / whole`, unless `whole` is zero.
pub(in crate::web) fn fraction(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

/// Renders links that set the parameter `name`. Each choice is a value and a title.
pub(in crate::web) fn switch(
    params: &Params,
    name: &str,
    choices: &[(&str, &str)],
    current: usize,
) -> Markup {
    html! {
        nav.switch aria-label=(name) {
            @for (at, (value, title)) in choices.iter().enumerate() {
                a href=(params.link(&[(name, value)])) aria-current=[(at == current).then_some("true")] { (title) }
            }
        }
    }
}

/// Renders the hidden fields with which a form keeps the other parameters of its page.
pub(in crate::web) fn other_params(params: &Params, own: &[&str]) -> Markup {
    html! {
        @for (name, value) in params.pairs().filter(|(name, _)| !own.contains(name)) {
            input type="hidden" name=(name) value=(value);
        }
    }
}

/// Renders what the viewer can do from a shell.
pub(in crate::web) fn commands(commands: &[(&str, String)]) -> Markup {
    card(
        "Commands",
        html! {
            dl.commands { @for (purpose, command) in commands { (fact(purpose, html! { code { (command) } })) } }
        },
    )
}

/// Renders the lines of `undb explain`.
pub(in crate::web) fn explanation(panel: &Panel<Vec<String>>) -> Markup {
    card(
        "What cluster control is doing",
        live(panel, |lines| {
            html! {
                ul.lines { @for line in lines.iter().take(60) { li { (message(line)) } } }
            }
        }),
    )
}
