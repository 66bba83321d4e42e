//! Hands the conversions of tables to proxies, and records their steps. Metadata has all the state.

use super::caller::{Caller, from_of};
use super::login::Login;
use rand::seq::IteratorRandom;
use tonic::{Request, Response, Status};
use undb_meta::conversion::{Need, expects_tagged_keys, key_conversion, unconverted};
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;

pub(super) struct Conversions(pub Login);

impl Conversions {
    async fn propose(&self, table_id: u64, step: Step) -> Result<Option<v1::TableRecord>, v1::Error> {
        let op = Op::StepConversion(v1::ConversionStep { table_id, step: Some(step) });
        Ok(self.0.callers.meta.propose(0, op).await?.table)
    }

    async fn take_step(
        &self,
        request: Request<v1::ConversionStep>,
        caller: Caller,
    ) -> Result<Option<v1::TableRecord>, v1::Error> {
        let (from, v1::ConversionStep { table_id, step }) = (from_of(&request), request.into_inner());
        let step = step.ok_or_else(|| wire_error(ErrorCode::InvalidArgument, "the request names no step"))?;
        if let Some(user) = caller.user() {
            let state = self.0.callers.meta.state();
            let table =
                state.table(table_id).filter(|_| matches!(step, Step::Restart(_) | Step::RestoreTags(_)));
            self.0.require_rights(&state, user, &table.ok_or_else(only_for_proxies)?.name, from)?;
        }
        self.propose(table_id, step).await
    }

    async fn claim_any(&self, process: u64, caller: Caller) -> Result<Option<v1::TableRecord>, v1::Error> {
        if caller.user().is_some() {
            return Err(only_for_proxies());
        }
        let (state, now_ms) = (self.0.callers.meta.state(), undb_runtime::Clock::real().now_ms());
        // A random choice keeps proxies from competing for one table, and a table that fails from blocking the others.
        let due = unconverted(&state)
            .filter(|(_, need)| matches!(need, Need::Sweep { from_ms } if *from_ms <= now_ms));
        // The scans of a table with tagged records wait for its sweep.
        let (urgent, others): (Vec<_>, Vec<_>) =
            due.map(|(table, _)| table).partition(|table| expects_tagged_keys(table));
        let due = if urgent.is_empty() { others } else { urgent };
        let due = due.into_iter().map(|table| table.table_id).choose(&mut rand::rng());
        drop(state);
        match due {
            Some(table_id) => self.propose(table_id, Step::Claim(process)).await,
            None => Ok(None),
        }
    }
}

fn only_for_proxies() -> v1::Error {
    wire_error(ErrorCode::PermissionDenied, "converting tables needs a token of the cluster")
}

fn response(result: Result<Option<v1::TableRecord>, v1::Error>) -> Response<v1::ConversionResponse> {
    Response::new(match result {
        Ok(table) => {
            let table = table.unwrap_or_default();
            let key_conversion = key_conversion(&table).map_or(0, |format| format.key_conversion);
            let v1::TableRecord { name, table_id, format, .. } = table;
            v1::ConversionResponse { error: None, table: name, table_id, format, key_conversion }
        }
        Err(error) => v1::ConversionResponse { error: Some(error), ..Default::default() },
    })
}

#[tonic::async_trait]
impl v1::conversions_server::Conversions for Conversions {
    async fn step(
        &self,
        request: Request<v1::ConversionStep>,
    ) -> Result<Response<v1::ConversionResponse>, Status> {
        let caller = Caller::of(&request)?;
        Ok(response(self.take_step(request, caller).await))
    }

    async fn claim(
        &self,
        request: Request<v1::ClaimConversionRequest>,
    ) -> Result<Response<v1::ConversionResponse>, Status> {
        let caller = Caller::of(&request)?;
        Ok(response(self.claim_any(request.get_ref().process, caller).await))
    }
}
