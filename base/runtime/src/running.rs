//! The handle of a role that was started: the same for the control plane, a store and a proxy.

use crate::admin::Readiness;
use crate::{Concerns, TaskFailure, Tasks};
use std::ops::Deref;

/// What differs between roles that run: their addresses and ids, and why they may end.
pub trait Role {
    type Error;

    /// How the role ended, given how its tasks did. It may know a better reason than they do.
    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), Self::Error>;
}

/// A role that serves; it dereferences to `R`. It ends when its shutdown begins or a critical task fails, not when
/// this handle is dropped.
#[derive(Debug)]
pub struct Running<R> {
    role: R,
    tasks: Tasks,
    /// For `/readyz`.
    pub readiness: Readiness,
    /// For the health verdict.
    pub concerns: Concerns,
}

impl<R: Role> Running<R> {
    pub fn new(role: R, tasks: Tasks, readiness: Readiness) -> Self {
        Self { role, tasks, readiness, concerns: Concerns::default() }
    }

    /// Sets the concerns of a role that has any.
    pub fn with_concerns(self, concerns: Concerns) -> Self {
        Self { concerns, ..self }
    }

    /// Begins the shutdown of its tasks, and does not wait.
    pub fn begin_stop(&self) {
        self.tasks.shutdown().begin();
    }

    /// Waits for the end; the error says why it ended, if not because it was asked to.
    pub async fn join(self) -> Result<(), R::Error> {
        let ended = self.tasks.join().await;
        self.role.outcome(ended)
    }

    /// Begins the end and waits for it.
    pub async fn stop(self) -> Result<(), R::Error> {
        self.begin_stop();
        self.join().await
    }
}

impl<R> Deref for Running<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.role
    }
}
