//! The server's half of a detour (`detour.rs`): passes one call on to another store.

use super::detour::FORWARDED_HEADER;
use super::{FORWARD_SERVICE, patient_channel};
use crate::{Bearer, Credentials, Tls};
use http_body_util::BodyExt;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, Uri};
use tower::ServiceExt;

/// Returns the store that a forwarded call is for, and the path of the call there.
pub fn forwarding_target(uri: &Uri) -> Option<(u64, Uri)> {
    let rest = uri.path().strip_prefix('/')?.strip_prefix(FORWARD_SERVICE)?.strip_prefix('/')?;
    let (store, path) = rest.split_at(rest.find('/')?);
    Some((store.parse().ok()?, path.parse().ok()?))
}

/// Sends a call to `address` with the headers of its caller, and returns the response. `guard` is dropped when the call ends.
///
/// Each call gets its own connection, because the target applies its limits by connection.
pub async fn forward(
    mut request: Request<Body>,
    address: &str,
    tls: Option<Tls>,
    guard: impl Send + 'static,
) -> Result<Response<Body>, Status> {
    let channel = patient_channel(address, Credentials::new(Bearer::default(), tls));
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    request.extensions_mut().clear();
    let response = channel.clone().oneshot(request).await;
    let mut response =
        response.map_err(|error| Status::unavailable(format!("{address} does not answer: {error}")))?;
    response.headers_mut().insert(FORWARDED_HEADER, HeaderValue::from_static("1"));
    let kept = (channel, guard);
    Ok(response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _until_the_body_is_dropped = &kept;
            frame
        }))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_the_store_and_the_call() {
        let target = |path: &'static str| forwarding_target(&Uri::from_static(path));
        assert_eq!(
            target("/undb.v1.Forward/7/undb.v1.Kv/Session"),
            Some((7, Uri::from_static("/undb.v1.Kv/Session")))
        );
        for path in ["/undb.v1.Forward/7", "/undb.v1.Forward/x/undb.v1.Kv/Session", "/undb.v1.Kv/Session"] {
            assert_eq!(target(path), None, "{path}");
        }
    }
}
