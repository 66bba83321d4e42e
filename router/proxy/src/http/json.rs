//! Reads and writes JSON whose size a client controls. Both are counted while they grow.

use super::body::sent;
use super::{Refused, bad};
use crate::Failure;
use crate::room::Unwritten;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::de::{DeserializeOwned, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::marker::PhantomData;
use std::sync::Arc;
use std::{fmt, io};
use undb_sdk::Error;

/// A response is counted again each time it has grown by this much.
const COUNT_STEP_BYTES: usize = 1 << 20;

pub(super) fn parse_json<T: DeserializeOwned>(body: &[u8], example: &str) -> Result<T, Refused> {
    serde_json::from_slice(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body))
        .map_err(|error| bad(&format!("the body must be JSON such as {example}: {error}")))
}

/// A list of which only the first `MAX` items are kept. An empty item takes many times more memory than JSON.
pub(super) struct Bounded<T, const MAX: usize> {
    items: Vec<T>,
    len: usize,
}

impl<T, const MAX: usize> Bounded<T, MAX> {
    /// Returns the items, or an error that calls them `what` if there were too many.
    pub fn into_items(self, what: &'static str) -> Result<Vec<T>, Failure> {
        if self.len > MAX {
            Err(Error::TooLarge { what, size: self.len, max: MAX }.into())
        } else {
            Ok(self.items)
        }
    }
}

impl<T, const MAX: usize> Default for Bounded<T, MAX> {
    fn default() -> Self {
        Self { items: Vec::new(), len: 0 }
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Bounded<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(BoundedVisitor(PhantomData))
    }
}

struct BoundedVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for BoundedVisitor<T, MAX> {
    type Value = Bounded<T, MAX>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while items.len() < MAX {
            let Some(item) = list.next_element()? else { return Ok(Bounded { len: items.len(), items }) };
            items.push(item);
        }
        let mut len = MAX;
        while list.next_element::<IgnoredAny>()?.is_some() {
            len += 1;
        }
        Ok(Bounded { items, len })
    }
}

/// A list whose items are built one at a time while it is written.
pub(super) struct Lazy<I>(pub I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for Lazy<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

/// Returns a response with this JSON. It is refused as soon as it outgrows the memory for unread responses.
pub(super) fn counted_response(
    value: &impl Serialize,
    counted: &Arc<Unwritten>,
) -> Result<Response, Refused> {
    let mut output = CountedOutput { bytes: Vec::new(), counted, count_at: COUNT_STEP_BYTES, refusal: None };
    if let Err(error) = serde_json::to_writer(&mut output, value) {
        return Err(output.refusal.unwrap_or_else(|| Failure::new(format!("ERR {error}"))).into());
    }
    Ok(([(header::CONTENT_TYPE, "application/json")], sent(output.bytes.into(), counted)?).into_response())
}

struct CountedOutput<'a> {
    bytes: Vec<u8>,
    counted: &'a Unwritten,
    count_at: usize,
    refusal: Option<Failure>,
}

impl io::Write for CountedOutput<'_> {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let len = self.bytes.len() + more.len();
        if len >= self.count_at {
            self.count_at = len + COUNT_STEP_BYTES;
            self.refusal = self.counted.grow_to(len).err();
            if self.refusal.is_some() {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
        }
        self.bytes.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::room::Room;
    use std::cell::Cell;

    #[test]
    fn a_list_keeps_no_more_than_its_limit_and_reports_its_length() {
        let parse = |text: &str| serde_json::from_str::<Bounded<u8, 2>>(text).expect("a list");
        assert_eq!(parse("[1, 2]").into_items("keys"), Ok(vec![1, 2]));
        let long = parse("[1, 2, 3, 4, 5]");
        assert_eq!(long.items, [1, 2]);
        assert_eq!(long.into_items("keys"), Err(Error::TooLarge { what: "keys", size: 5, max: 2 }.into()));
    }

    #[test]
    fn a_response_that_can_never_fit_is_too_large_before_it_is_built() {
        let (room, built, text) = (Room::new(0), Cell::new(0), "x".repeat(1 << 20));
        let respond = |count: usize| {
            let items = std::iter::repeat_n(&text, count).inspect(|_| built.set(built.get() + 1));
            let response = counted_response(&Lazy(items), &Arc::new(room.unwritten(0)));
            response.unwrap_or_else(IntoResponse::into_response)
        };
        assert_eq!((respond(1000).status().as_u16(), built.get(), room.bytes()), (413, 32, 0));
        let unread = respond(20);
        assert_eq!([unread.status(), respond(20).status()], [200, 503]);
    }
}
