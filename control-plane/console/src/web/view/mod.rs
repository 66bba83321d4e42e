//! The building blocks of pages.

pub(super) mod escape;
pub(super) mod layout;
pub(super) mod list;
pub(super) mod parts;
pub(super) mod text;
pub(super) mod units;
