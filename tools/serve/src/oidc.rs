//! OpenID Connect: people sign in through their provider, and CI jobs with their forge's token.

mod forges;
mod issuer;
mod sign_in;

pub(super) use self::forges::Forges;
pub(super) use self::sign_in::{SignIn, router};

/// A name from a token, as the flock can store it.
fn person(name: &str) -> String {
    let plain = client::printable::printable(name).replace(char::is_control, " ");
    plain[..plain.floor_char_boundary(client::PERSON_BYTES_MAX)].to_owned()
}
