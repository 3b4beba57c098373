//! `quelea pod port-forward`.

use anyhow::{Context as _, Result, bail};

use crate::cli;
use crate::ops::context::Context;
use crate::ops::pod::forward;

/// The number of ports that one command can forward.
const PORTS_MAX: usize = 64;

pub(crate) async fn forward(context: &Context, args: &cli::PortForward) -> Result<()> {
    if args.ports.len() > PORTS_MAX {
        bail!("{} ports given; the limit is {PORTS_MAX}", args.ports.len());
    }
    let ports = args.ports.iter().map(|text| pair(text)).collect::<Result<Vec<_>>>()?;
    forward::forward(context, &args.pod, &ports, &mut |local, pod, remote| {
        println!("{local} -> {} port {remote}", pod.name);
    })
    .await
}

/// `8080:80`, or `80` for both.
fn pair(text: &str) -> Result<(u16, u16)> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let wrong = || {
        format!(
            "{text:?} is not a port mapping: write LOCAL:REMOTE, such as 8080:80, with ports from 1 to 65535"
        )
    };
    // The integer parser's own message would not help.
    let local = local.parse().ok().with_context(wrong)?;
    let remote = remote.parse().ok().with_context(wrong)?;
    if remote == 0 {
        bail!("{}: the remote port cannot be 0", wrong());
    }
    Ok((local, remote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_of_ports() {
        assert_eq!(pair("8080:80").unwrap(), (8080, 80));
        assert_eq!(pair("80").unwrap(), (80, 80));
        assert_eq!(pair("0:80").unwrap(), (0, 80));
        for bad in ["", "x", "80:", ":80", "1:2:3", "70000", "0", "1:0"] {
            assert!(pair(bad).is_err(), "{bad}");
        }
    }
}
