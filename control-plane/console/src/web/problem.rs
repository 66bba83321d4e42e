//! Errors that replace a whole page.

use super::view::layout::{self, Frame};
use super::view::text::message;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use maud::html;
use serde_json::json;

/// What went wrong, and what the viewer can do about it.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub status: StatusCode,
    title: &'static str,
    pub message: String,
}

impl Problem {
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, title: "Invalid request", message: message.into() }
    }

    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Self { status: StatusCode::UNAUTHORIZED, title: "Login required", message: message.into() }
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Self { status: StatusCode::FORBIDDEN, title: "Not allowed", message: message.into() }
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self { status: StatusCode::NOT_FOUND, title: "Not found", message: message.into() }
    }

    pub fn conflict(message: impl Into<String>) -> Self {
        Self { status: StatusCode::CONFLICT, title: "Not possible", message: message.into() }
    }

    pub fn no_page() -> Self {
        Self::not_found("There is no page at this address.")
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, title: "Not available now", message: message.into() }
    }

    /// Without a `frame`, the page has no navigation.
    pub fn respond(&self, as_json: bool, frame: Option<&Frame>) -> Response {
        if as_json {
            return (self.status, Json(json!({"error": self.message}))).into_response();
        }
        let body = html! {
            section.card.problem {
                p.eyebrow { "Error " (self.status.as_u16()) }
                h1 { (self.title) }
                p { (message(&self.message)) }
                a.button href="/" { "Go to the overview" }
            }
        };
        let page = match frame {
            Some(frame) => layout::framed(frame, self.title, body),
            None => layout::bare(self.title, body),
        };
        (self.status, Html(page.into_string())).into_response()
    }
}
