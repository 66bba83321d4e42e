//! Router: the processes that hand out routes, and the proxies in front. They keep nothing.
//!
//! ```text
//! ControlPlane is there --> routing Deployment, proxy Deployment, Service, budgets, policies --> status
//! changed: routing first, proxies once routing is done
//! ```
//! Where to look: the objects -> `build`; the order -> `reconcile`; `spec.tenants` -> `group`;
//! the default of TLS -> `client_tls`.

mod build;
mod client_tls;
mod group;
mod reconcile;
#[cfg(test)]
mod tests;
pub(crate) mod zone;

/// The controller of this kind.
pub struct Routers;
