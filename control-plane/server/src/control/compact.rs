//! A full compaction that a person asks for. It is only passed on: the store does it, and metadata knows nothing of it.

use super::execute::{authority, client};
use super::shared::Control;
use std::time::Duration;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);

impl Control {
    pub(super) async fn ask_to_compact(
        &self,
        request: v1::CompactStoreRequest,
    ) -> Result<v1::CompactResponse, v1::Error> {
        let (epoch, id) = (self.owned().map_err(|(error, _)| error)?, request.store_id);
        if self.0.meta.state().store(id).is_none() {
            let message = format!("there is no store {id}; `undb get stores` lists them");
            return Err(wire_error(ErrorCode::NotFound, message));
        }
        let silent = |why: &str| {
            let message = format!("store {id} does not answer: {why}; see `undb explain store {id}`");
            wire_error(ErrorCode::Unavailable, message)
        };
        let mut client = client(self, id).map_err(|error| silent(&error.to_string()))?;
        let order = v1::CompactRequest { authority: Some(authority(self, epoch, id)), begin: request.begin };
        match tokio::time::timeout(ANSWER_WITHIN, client.compact(order)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(silent(status.message())),
            Err(_) => Err(silent("timed out")),
        }
    }
}
