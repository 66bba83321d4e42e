//! Few calls of a service at a time. The others wait before their message is read: each may be of 21 MiB, and takes a thread.

use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::Semaphore;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

const CALLS_MAX: usize = 8;

/// Clones share the places.
#[derive(Clone)]
pub struct Few<S> {
    service: S,
    places: Arc<Semaphore>,
}

impl<S> Few<S> {
    pub fn new(service: S) -> Self {
        Self { service, places: Arc::new(Semaphore::new(CALLS_MAX)) }
    }
}

impl<S: NamedService> NamedService for Few<S> {
    const NAME: &'static str = S::NAME;
}

impl<R, S: Service<R, Future: Send + 'static>> Service<R> for Few<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        // It does nothing before it is polled.
        let (answer, places) = (self.service.call(request), self.places.clone());
        Box::pin(async move {
            let _place = places.acquire().await;
            answer.await
        })
    }
}
