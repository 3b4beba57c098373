//! A site's token: its name, its CA's public key and its gateways, as one word.

use anyhow::{Context as _, Result, ensure};
use identity::base64;
use records::PeerSite;

const PREFIX: &str = "quelea-site-1:";

/// The token ends in a checksum, so that one that was not copied whole is refused.
pub(super) fn encode(site: &PeerSite) -> String {
    let mut bytes = site.encode();
    bytes.extend(abi::crc32c(&bytes).to_le_bytes());
    format!("{PREFIX}{}", base64::encode_url(&bytes))
}

pub(super) fn decode(text: &str) -> Result<PeerSite> {
    let text = text.trim().strip_prefix(PREFIX).with_context(|| {
        format!("invalid site token: a site's token begins with {PREFIX}; `quelea site token` prints it at that site")
    })?;
    let checked = |bytes: Vec<u8>| {
        let (body, sum) = bytes.split_last_chunk()?;
        PeerSite::decode(body).ok().filter(|_| abi::crc32c(body).to_le_bytes() == *sum)
    };
    let site = base64::decode_url(text).and_then(checked);
    let site =
        site.context("the site token is damaged or incomplete: copy the whole line again")?;
    let is_signed =
        |(signed, _): &records::Contact| records::verify_contact(site.authority, signed).is_some();
    ensure!(
        !site.contacts.is_empty() && site.contacts.iter().all(is_signed),
        "the gateways in the site token are not certified by that site's CA: make a new one with `quelea site token`"
    );
    Ok(site)
}
