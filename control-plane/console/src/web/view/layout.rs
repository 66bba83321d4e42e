//! The document around every page: its head, the navigation and the heading.

use crate::web::assets::address;
use maud::{DOCTYPE, Markup, html};

/// The first path segment, title and icon of each section, and whether only administrators may open it.
const SECTIONS: [(&str, &str, &str, bool); 16] = [
    ("", "Overview", "M2 2h5v7H2zM9 2h5v4H9zM2 11h5v3H2zM9 8h5v6H9z", false),
    ("requests", "Requests", "M8 14A6 6 0 108 2a6 6 0 000 12zM8 5v3l2 2", true),
    (
        "processes",
        "Processes",
        "M4 4h8v8H4zM6.5 1.5V4M9.5 1.5V4M6.5 12v2.5M9.5 12v2.5M1.5 8H4M12 8h2.5",
        true,
    ),
    ("events", "Events", "M3.5 14V2.5h9l-2 3 2 3h-9", true),
    ("storeclusters", "StoreClusters", "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3", true),
    ("stores", "Stores", "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h1M4.5 11.25h1", true),
    ("tables", "Tables", "M2 3h12v10H2zM2 6.5h12M6 6.5V13", false),
    ("keys", "Keys", "M5 13.5a3 3 0 100-6 3 3 0 000 6zM7.2 8.3L13 2.5M11 4.5l2 2", false),
    (
        "heatmap",
        "Heat map",
        "M8 1.5c.5 3 4.5 4.5 4.5 8.5a4.5 4.5 0 01-9 0c0-2 1-3 2-4 .5 1.5 2.5 1 2.5-4.5z",
        false,
    ),
    ("shards", "Shards", "M2 3h3v10H2zM6.5 3h3v10h-3zM11 3h3v10h-3z", false),
    ("tenants", "Tenants", "M8 7.5a2.5 2.5 0 100-5 2.5 2.5 0 000 5zM3 14a5 4.5 0 0110 0", true),
    ("links", "Links", "M2 5h11M10.5 2.5L13 5l-2.5 2.5M14 11H3M5.5 8.5L3 11l2.5 2.5", true),
    ("backups", "Backups", "M2 3h12v3H2zM3 6v7h10V6M6.5 9h3", true),
    ("forecasts", "Forecasts", "M1.5 12.5L6 8l2.5 2.5L14 4M10.5 4H14v3.5", false),
    ("plans", "Plans", "M2 4l1.5 1.5L6 3M8.5 4.5H14M2 11l1.5 1.5L6 10M8.5 11.5H14", true),
    ("activity", "Activity", "M1.5 8h3l2-5 3 10 2-5h3", true),
];

/// What the navigation shows for one request.
pub(in crate::web) struct Frame {
    /// The first segment of the path.
    pub section: String,
    pub is_administrator: bool,
    /// The viewer's name and form token, if it has logged in with the form.
    pub login: Option<(String, String)>,
    /// The address of the same page as JSON.
    pub json_link: String,
}

/// Renders a page with navigation. The script refreshes the content of `main`.
pub(in crate::web) fn framed(frame: &Frame, title: &str, content: Markup) -> Markup {
    let sections = SECTIONS.iter().filter(|section| frame.is_administrator || !section.3);
    let body = html! {
        a.skip href="#content" { "Skip to content" }
        header.sidebar {
            (brand())
            nav aria-label="Sections" {
                @for (path, title, icon, _) in sections {
                    a href={ "/" (path) } aria-current=[(*path == frame.section).then_some("page")] {
                        svg.icon viewBox="0 0 16 16" aria-hidden="true" { path d=(icon) {} }
                        (title)
                    }
                }
            }
            div.tools {
                button id="refresh" type="button" aria-pressed="true" title="Refresh every 10 seconds" hidden { "Live" }
                button id="theme" type="button" title="Switch between light and dark" hidden { "Theme" }
                a href=(frame.json_link) { "JSON" }
                @if let Some((name, form_token)) = &frame.login {
                    form method="post" action="/logout" {
                        input type="hidden" name="form_token" value=(form_token);
                        button { "Log out" span.who { " " (name) } }
                    }
                }
            }
        }
        div.page {
            p.notice.bad id="offline" role="alert" hidden {}
            main id="content" tabindex="-1" data-refresh { (content) }
        }
    };
    document(title, "framed", body)
}

/// Renders a page for a visitor who has not logged in.
pub(in crate::web) fn bare(title: &str, content: Markup) -> Markup {
    document(title, "bare", html! { main { (brand()) (content) } })
}

/// Renders the title of a page. `parent` is the address and title of the list that it belongs to.
pub(in crate::web) fn heading(parent: Option<(&str, &str)>, title: Markup, controls: Markup) -> Markup {
    html! {
        div.heading {
            div {
                @if let Some((address, title)) = parent { a.eyebrow href=(address) { (title) } }
                h1 { (title) }
            }
            (controls)
        }
    }
}

fn brand() -> Markup {
    html! { a.brand href="/" { img src=(address("icon.svg")) alt="" width="26" height="26"; "UNDB" } }
}

fn document(title: &str, class: &str, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · UNDB" }
                link rel="icon" href=(address("icon.svg"));
                link rel="stylesheet" href=(address("console.css"));
                script src=(address("console.js")) {}
            }
            body class=(class) { (body) }
        }
    }
}
