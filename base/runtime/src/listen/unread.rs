//! Words for what hyper refuses by itself.
//!
//! A request whose head it cannot read gets a status and an empty body, and there is no hook to say more. So that
//! answer is known by its shape on the way out, and a body with the reason is put behind it.

use bytes::{Buf, Bytes};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The status lines of hyper's own answers, and what they are about.
const UNREAD: [(&str, &str); 3] = [
    ("HTTP/1.1 400 Bad Request\r\n", "this is not a valid HTTP/1.1 request"),
    ("HTTP/1.1 414 URI Too Long\r\n", "the URL must be shorter than 64 KiB"),
    (
        "HTTP/1.1 431 Request Header Fields Too Large\r\n",
        "a request can have at most 100 headers, of 96 KiB in total",
    ),
];
const NO_BODY: &str = "\r\ncontent-length: 0\r\n";

/// A connection on which hyper's own refusals have a JSON body, as all others have.
pub(super) struct Explained<S> {
    stream: S,
    /// Of an answer that has got a body, what is still to be written.
    rest: Bytes,
    /// All before has been written, so what comes is the beginning of an answer. hyper flushes only then, and our answers
    /// have their body in one piece. IMPORTANT: the rest of a value may look like a refusal, and must stay what it is.
    is_next: bool,
}

impl<S: AsyncWrite + Unpin> Explained<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, rest: Bytes::new(), is_next: true }
    }

    fn write_rest(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.rest.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.rest.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// The same answer with a body; none: it is not one of hyper's own. Calls that were answered never look like one: their
/// errors have a body already.
fn explained(answer: &[u8]) -> Option<Bytes> {
    let (_, why) = UNREAD.iter().find(|(status, _)| answer.starts_with(status.as_bytes()))?;
    let (head, rest) = std::str::from_utf8(answer).ok()?.split_once(NO_BODY)?;
    if !rest.ends_with("\r\n\r\n") && rest != "\r\n" {
        return None;
    }
    let body = format!(r#"{{"code":"INVALID_ARGUMENT","message":"{why}"}}"#);
    let described = format!("\r\ncontent-type: application/json\r\ncontent-length: {}\r\n", body.len());
    Some([head, &described, rest, &body].concat().into())
}

impl<S: AsyncRead + Unpin> AsyncRead for Explained<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Explained<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.write_rest(cx))?;
        if let [answer] = bufs
            && self.is_next
            && let Some(explained) = explained(answer)
        {
            (self.rest, self.is_next) = (explained, false);
            return Poll::Ready(Ok(answer.len()));
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?;
        self.is_next = false;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_rest(cx))?;
        self.is_next = true;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_rest(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::{Explained, explained};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn only_hypers_own_refusals_get_a_body() {
        let head = "HTTP/1.1 414 URI Too Long\r\nconnection: close\r\n";
        let response =
            explained(format!("{head}content-length: 0\r\ndate: now\r\n\r\n").as_bytes()).expect("hyper's");
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
        assert!(
            head.contains(&format!("\r\ncontent-length: {}\r\n", body.len())) && body.contains("64 KiB"),
            "{response}"
        );
        for ours in [
            "HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\n{}",
        ] {
            assert_eq!(explained(ours.as_bytes()), None);
        }
    }

    #[tokio::test]
    async fn a_value_that_looks_like_a_refusal_is_sent_as_it_is() {
        let (head, refusal) =
            ("HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
        // Takes the head, and the value only when that has been read.
        let (ours, mut theirs) = tokio::io::duplex(head.len());
        let writing = async move {
            let mut ours = Explained::new(ours);
            ours.write_all(format!("{head}{refusal}").as_bytes()).await?;
            ours.flush().await?;
            ours.write_all(refusal.as_bytes()).await?;
            ours.flush().await
        };
        let mut received = String::new();
        let (written, read) = tokio::join!(writing, theirs.read_to_string(&mut received));
        written.expect("taken");
        read.expect("text");
        let (value, refused) = received.split_at(head.len() + refusal.len());
        assert!(value.ends_with(refusal) && refused.contains("INVALID_ARGUMENT"), "{received}");
    }
}
