//! HTTP/1.1 on a stream that is already open, as client or as server.

use std::convert::Infallible;
use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

/// How long a peer may take to send a head or a small body.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What a connection can run over.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Starts the client's side of a connection. A task drives it until the sender and all responses
/// are dropped; upgrades are allowed.
///
/// # Errors
/// The stream has failed.
pub async fn handshake<B>(stream: impl Stream) -> Result<SendRequest<B>, hyper::Error>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: std::error::Error + Send + Sync,
{
    // Boxed, so that hyper's client is compiled once for all kinds of stream.
    let stream: Box<dyn Stream> = Box::new(stream);
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // A failure of the connection shows up in the request as well.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

/// Serves one connection until it is closed or upgraded. A client that sends no request head within
/// `head_timeout` is disconnected.
pub async fn serve<S, B>(stream: impl Stream, service: S, head_timeout: Option<Duration>)
where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible>,
    B: Body + 'static,
    B::Error: Into<BoxError>,
{
    // Boxed, so that hyper's server is compiled once for all kinds of stream.
    let stream: Box<dyn Stream> = Box::new(stream);
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(head_timeout)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    // A disconnect in mid-request is not an error of the server.
    let _ = connection.await;
}

/// A response body that could not be read whole.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// It did not arrive in time.
    #[error("timed out after {0:?} reading the response body")]
    Timeout(Duration),
    /// It is longer than the caller's limit, in bytes.
    #[error("the response body is larger than {0} bytes")]
    TooLarge(usize),
    /// The connection failed.
    #[error("cannot read the response body: {0}")]
    Interrupted(BoxError),
}

/// Reads a whole body of at most `max` bytes within [`IDLE_TIMEOUT`].
///
/// # Errors
/// See [`BodyError`].
pub async fn read_body(body: Incoming, max: usize) -> Result<Bytes, BodyError> {
    read_body_within(body, max, IDLE_TIMEOUT).await
}

/// As [`read_body`], with the caller's timeout.
///
/// # Errors
/// See [`BodyError`].
pub async fn read_body_within(
    body: Incoming,
    max: usize,
    timeout: Duration,
) -> Result<Bytes, BodyError> {
    match tokio::time::timeout(timeout, Limited::new(body, max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(BodyError::TooLarge(max)),
        Ok(Err(error)) => Err(BodyError::Interrupted(error)),
        Err(_) => Err(BodyError::Timeout(timeout)),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use hyper::service::service_fn;

    use super::*;

    async fn hello(_: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        Ok(Response::new(Full::new(Bytes::from_static(b"hello"))))
    }

    #[tokio::test]
    async fn a_connection_carries_several_requests_and_bodies_are_bounded() {
        let (near, far) = tokio::io::duplex(1024);
        tokio::spawn(serve(far, service_fn(hello), None));
        let mut sender = handshake::<Full<Bytes>>(near).await.unwrap();
        let first = sender.send_request(Request::default()).await.unwrap();
        assert_eq!(read_body(first.into_body(), 5).await.unwrap(), "hello");
        sender.ready().await.unwrap();
        let second = sender.send_request(Request::default()).await.unwrap();
        assert!(matches!(read_body(second.into_body(), 4).await, Err(BodyError::TooLarge(4))));
    }

    #[tokio::test]
    async fn a_silent_client_is_disconnected() {
        let (_near, far) = tokio::io::duplex(1024);
        let served = serve(far, service_fn(hello), Some(Duration::from_millis(10)));
        tokio::time::timeout(IDLE_TIMEOUT / 2, served).await.unwrap();
    }
}
