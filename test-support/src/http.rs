//! A minimal HTTP client for the servers that a test has started.

use crate::{HarnessError, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A complete response.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    head: String,
    pub body: String,
}

impl HttpResponse {
    /// Returns the value of a header, whose name is given in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn parse(text: &str) -> Option<Self> {
        let (head, body) = text.split_once("\r\n\r\n")?;
        let response =
            Self { status: head.split(' ').nth(1)?.parse().ok()?, head: head.into(), body: body.into() };
        // A killed server can cut a response short.
        response.header("content-length").is_none_or(|len| len == body.len().to_string()).then_some(response)
    }
}

/// Sends a request such as `GET /readyz` with an optional JSON body. Returns the response's body if its status is 2xx.
pub async fn http(address: &str, request: &str, json: &str) -> Result<String> {
    match http_response(address, request, json, None).await? {
        HttpResponse { status: 200..300, body, .. } => Ok(body),
        HttpResponse { head, body, .. } => {
            Err(HarnessError::Other(format!("{request} at {address}: {head}\n\n{body}")))
        }
    }
}

/// Like [`http`], but sends a token if there is one, and returns a response with any status.
pub async fn http_response(
    address: &str,
    request: &str,
    json: &str,
    token: Option<&str>,
) -> Result<HttpResponse> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        // With HTTP/1.0, the response is not chunked, and ends with the connection.
        let mut head = format!("{request} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/json");
        head.extend(token.map(|token| format!("\r\nAuthorization: Bearer {token}")));
        stream
            .write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{json}", json.len()).as_bytes())
            .await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    let response = exchange.await.map_err(HarnessError::io(format!("{request} at {address}")))?;
    HttpResponse::parse(&response)
        .ok_or_else(|| HarnessError::Other(format!("{request} at {address}: {response:?}")))
}
