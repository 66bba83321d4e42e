//! The calls to access that bring tickets and take refusals.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::{Response, Status};
use undb_proto::v1::{self, conversions_client::ConversionsClient, tickets_client::TicketsClient};
use undb_runtime::{Credentials, rpc};

use super::again;
use crate::route::{Cache, table_error};
use crate::{Error, Kind, Result};

/// Access may have to ask Kubernetes.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// Of one process at a time.
const CALLS_MAX: usize = 16;
/// Beside those. Access thinks about a wrong secret for a while.
const FIRST_CALLS_MAX: usize = 64;

/// Whose login it is. Strangers at a proxy must not keep its users from their tickets.
#[derive(Clone, Copy)]
pub(crate) enum Asker {
    /// It has a ticket.
    Known,
    Stranger,
}

/// The access addresses, and what is shown there.
#[derive(Debug)]
pub(crate) struct Access {
    /// The token or certificate of the options.
    pub secret: Credentials,
    pub cache: Cache,
    endpoints: Vec<String>,
    /// Which is asked; it moves on when that one fails.
    current: AtomicUsize,
    // Leaf lock.
    channels: Mutex<HashMap<String, rpc::AuthChannel>>,
    turns: Semaphore,
    first_turns: Semaphore,
}

impl Access {
    pub fn new(endpoints: Vec<String>, secret: Credentials, cache: Cache) -> Self {
        let current = AtomicUsize::new(rand::random::<u16>().into());
        Self {
            secret,
            cache,
            endpoints,
            current,
            channels: Mutex::default(),
            turns: Semaphore::new(CALLS_MAX),
            first_turns: Semaphore::new(FIRST_CALLS_MAX),
        }
    }

    /// A client that needs access once in minutes keeps no connection to it.
    pub fn hang_up(&self) {
        self.channels.lock().clear();
    }

    /// An error of [`Kind::Reject`] is a no to the user; any other says nothing of it.
    pub async fn log_in(&self, request: v1::LoginRequest, asker: Asker) -> Result<v1::LoginResponse> {
        let turns = match asker {
            Asker::Known => &self.turns,
            Asker::Stranger => &self.first_turns,
        };
        let late = |_| again("too many logins are waiting for the access service".into());
        let _turn = tokio::time::timeout(ANSWERS_WITHIN, turns.acquire()).await.map_err(late)?;
        let mut last = Error::invalid("no endpoint given; give HOST:PORT of an access address");
        for _ in 0..self.endpoints.len() {
            let (at, asked) = (self.current.load(Ordering::Relaxed), request.clone());
            last = match self.call(at, |mut client| async move { client.login(asked).await }).await {
                Ok(v1::LoginResponse { error: Some(error), .. }) => table_error(&error, &request.table),
                Ok(answer) => return Ok(answer),
                // It is the proxy that is refused, not its client.
                Err(error) if !request.secret.is_empty() => {
                    again(format!("cannot reach the access service: {error}"))
                }
                Err(error) => error,
            };
            if last.kind() == Kind::Reject {
                break;
            }
            self.current.store(at.wrapping_add(1), Ordering::Relaxed);
        }
        Err(last)
    }

    pub async fn report(&self, refusals: Vec<v1::AuditEntry>) -> Result<()> {
        let (at, request) = (self.current.load(Ordering::Relaxed), v1::ReportRefusalsRequest { refusals });
        let told = self.call(at, |mut client| async move { client.report_refusals(request).await }).await;
        told.map(drop).inspect_err(|_| self.current.store(at.wrapping_add(1), Ordering::Relaxed))
    }

    /// Reports on a survey at one endpoint.
    pub async fn survey(&self, request: v1::SurveyRequest) -> Result<v1::SurveyResponse> {
        let survey =
            |channel| async move { v1::health_client::HealthClient::new(channel).survey(request).await };
        self.ask_one(survey, |answer| answer.error.take()).await
    }

    /// Makes a call about conversions at one endpoint.
    pub async fn convert<
        F: Future<Output = Result<tonic::Response<v1::ConversionResponse>, tonic::Status>>,
    >(
        &self,
        call: impl FnOnce(ConversionsClient<rpc::AuthChannel>) -> F,
    ) -> Result<v1::ConversionResponse> {
        self.ask_one(|channel| call(ConversionsClient::new(channel)), |answer| answer.error.take()).await
    }

    /// After a failure, the next call asks another endpoint.
    async fn ask_one<T, F: Future<Output = Result<tonic::Response<T>, tonic::Status>>>(
        &self,
        call: impl FnOnce(rpc::AuthChannel) -> F,
        take_error: fn(&mut T) -> Option<v1::Error>,
    ) -> Result<T> {
        let at = self.current.load(Ordering::Relaxed);
        let endpoint = self.endpoints.get(at % self.endpoints.len().max(1)).map_or("", String::as_str);
        let error = match tokio::time::timeout(ANSWERS_WITHIN, call(self.channel(endpoint)?)).await {
            Ok(Ok(mut answer)) => match take_error(answer.get_mut()) {
                None => return Ok(answer.into_inner()),
                Some(error) => Error::from_wire(&error),
            },
            Ok(Err(status)) => Error::from_status(&status),
            Err(_) => again(format!("the access service at {endpoint} does not answer")),
        };
        self.current.store(at.wrapping_add(1), Ordering::Relaxed);
        Err(error)
    }

    async fn call<T, F>(
        &self,
        at: usize,
        send: impl FnOnce(TicketsClient<rpc::AuthChannel>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let endpoint = self.endpoints.get(at % self.endpoints.len().max(1)).map_or("", String::as_str);
        let client = TicketsClient::new(self.channel(endpoint)?);
        match tokio::time::timeout(ANSWERS_WITHIN, send(client)).await {
            Ok(answer) => answer.map(Response::into_inner).map_err(|status| Error::from_status(&status)),
            Err(_) => Err(again(format!("the access service at {endpoint} does not answer"))),
        }
    }

    fn channel(&self, endpoint: &str) -> Result<rpc::AuthChannel> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(endpoint) {
            return Ok(channel.clone());
        }
        let channel = rpc::auth_channel(endpoint, self.secret.clone()).map_err(|e| again(e.to_string()))?;
        channels.insert(endpoint.to_owned(), channel.clone());
        Ok(channel)
    }
}
