//! HTTP/1.1 for the agent and the command line.
//!
//! [`Client`] calls hosts outside the flock: registries, ACME servers, webhooks and log collectors.
//! It resolves names itself, uses a [`Proxy`] if it has one, and follows the machine's trust store.
//! [`handshake`] and [`serve`] run HTTP on a stream that the caller has opened.

mod client;
mod connection;
mod dns;
mod proxy;
mod trust;
pub mod tunnel;
mod url;

use base64::Engine as _;
pub use pki::roots::are_authorities;

pub use crate::client::{Client, Error};
pub use crate::connection::{
    BodyError, IDLE_TIMEOUT, Stream, handshake, read_body, read_body_within, serve,
};
pub use crate::dns::{addresses, connect, texts};
pub use crate::proxy::{Proxy, ProxyError};
pub use crate::url::{Url, UrlError};

/// A future whose code is compiled once, whoever awaits it.
pub type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The value of an `Authorization` header for `user:password` (RFC 7617).
#[must_use]
pub fn basic_auth(login: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(login))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_base64() {
        // RFC 7617, section 2.
        assert_eq!(basic_auth("Aladdin:open sesame"), "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
        assert_eq!(basic_auth("a:b"), "Basic YTpi");
        assert_eq!(basic_auth("a:bc"), "Basic YTpiYw==");
    }
}
