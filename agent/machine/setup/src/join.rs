//! `join` of node.toml: addresses with or without a port, as in rack.toml.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize as _, Deserializer};

/// A placeholder until `[ports]` has been parsed.
const NO_PORT: u16 = 0;

/// Reads a list of `IP` or `IP:PORT`.
pub(crate) fn read<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<SocketAddr>, D::Error> {
    let texts = Vec::<String>::deserialize(input)?;
    let one = |text: &String| {
        let text = text.trim();
        text.parse::<SocketAddr>()
            .or_else(|_| {
                text.trim_matches(['[', ']']).parse().map(|ip: IpAddr| (ip, NO_PORT).into())
            })
            .map_err(|_| {
                serde::de::Error::custom(format!(
                    "invalid address {text:?} in `join`: write 10.0.0.12 or 10.0.0.12:7400"
                ))
            })
    };
    texts.iter().map(one).collect()
}

/// Sets the default port on addresses that have none.
pub(crate) fn fill(join: &mut [SocketAddr], port: u16) {
    join.iter_mut().filter(|at| at.port() == NO_PORT).for_each(|at| at.set_port(port));
}
