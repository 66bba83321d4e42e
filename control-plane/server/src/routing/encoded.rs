//! Routes as they go over the wire. A large one is encoded once, and all who ask are sent the same bytes: when a thousand
//! clients start together, the router's memory does not grow by a thousand routes.

use super::publish::{Published, key};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use undb_proto::v1;

/// The number of `ResolveResponse.route`.
pub(super) const IN_RESOLVE: usize = 3;
/// The number of `RouteUpdate.snapshot`.
pub(super) const IN_UPDATE: usize = 1;
/// Smaller routes cost less than the connection that asks for them. So few are kept, and a pass over them is cheap.
const SHARDS_MIN: usize = 64;

#[derive(Default)]
pub(super) struct Encoded {
    // Leaf lock. By `key` of the table's name.
    routes: Mutex<HashMap<u64, Entry>>,
}

struct Entry {
    route: Weak<v1::TableRoute>,
    stale: bool,
    bytes: Arc<OnceLock<Bytes>>,
}

impl Encoded {
    /// A route as it is sent now.
    pub fn of(&self, now: &Published, route: &Arc<v1::TableRoute>) -> Bytes {
        let encode = || Bytes::from(now.as_sent(route).encode_to_vec());
        if route.shards.len() < SHARDS_MIN {
            return encode();
        }
        let (key, mut routes) = (key(&route.name), self.routes.lock());
        let is_it = |entry: &&Entry| entry.route.as_ptr() == Arc::as_ptr(route) && entry.stale == now.stale;
        let known = routes.get(&key).filter(is_it).map(|entry| entry.bytes.clone());
        let bytes = known.unwrap_or_else(|| {
            routes.retain(|_, entry| entry.route.strong_count() > 0);
            let bytes = Arc::<OnceLock<Bytes>>::default();
            routes
                .insert(key, Entry { route: Arc::downgrade(route), stale: now.stale, bytes: bytes.clone() });
            bytes
        });
        drop(routes);
        bytes.get_or_init(encode).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_get_the_same_bytes_until_the_route_or_its_staleness_changes() {
        let shards = vec![v1::RouteShard::default(); SHARDS_MIN];
        let route =
            |digest| Arc::new(v1::TableRoute { digest, shards: shards.clone(), ..Default::default() });
        let (encoded, first, now) = (Encoded::default(), route(1), Published::default());
        let sent = encoded.of(&now, &first);
        assert_eq!(sent.as_ptr(), encoded.of(&now, &first).as_ptr());
        let stale = Published { stale: true, ..Published::default() };
        let decoded = |route| v1::TableRoute::decode(encoded.of(&stale, route)).expect("a route");
        let second = route(2);
        assert_eq!([decoded(&first), decoded(&second)].map(|r| (r.digest, r.stale)), [(1, true), (2, true)]);
    }
}
