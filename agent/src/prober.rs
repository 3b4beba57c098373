//! `quelead probe`: sends and records test packets for `quelea flock doctor`, which starts it and
//! decides what they show. [`setup::service::probe`] has the protocol.

use std::time::Duration;

use anyhow::{Context as _, Result};
use netshim::nft;
use netshim::podnet::Neighbour;
use netshim::probe::{self, Capture, Point};
pub use setup::service::probe::ROLE;
use setup::service::probe::{Outcome, REPLICA_PORTS, Reply, Request, TRIAL_PORT};

/// The wait for a connection, in which TCP sends its first packet at least three times.
const PATIENCE: Duration = Duration::from_secs(4);

/// Answers requests until its input ends, and returns the exit code.
#[must_use]
pub fn main() -> i32 {
    // Each target has a socket.
    containers::shim::raise_open_files();
    let mut capture = None;
    println!("{}", setup::service::probe::GREETING);
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let reply = answer(&line, &mut capture).unwrap_or_else(|error| Reply {
            error: Some(format!("{error:#}")),
            ..Reply::default()
        });
        // Numbers and strings always serialise.
        println!("{}", serde_json::to_string(&reply).unwrap_or_default());
    }
    0
}

fn answer(line: &str, capture: &mut Option<Capture>) -> Result<Reply> {
    let mut reply = Reply::default();
    let mut outcomes = Vec::new();
    match serde_json::from_str(line)? {
        Request::Start => {
            *capture = Some(Capture::start()?);
            let published = nft::published().unwrap_or_default().into_iter().filter(|it| it.tcp);
            reply.published = published.map(|it| (it.address, it.port, it.to.1)).collect();
            reply.reserved =
                REPLICA_PORTS.filter(|port| nft::replica::is_protected(*port)).collect();
        }
        Request::Send(targets) => outcomes = probe::send(&targets, PATIENCE),
        Request::SendFromLink(targets) => {
            outcomes = Neighbour::client()?.send(targets, PATIENCE)?
        }
        Request::Publish => outcomes = Neighbour::client()?.try_published(TRIAL_PORT, PATIENCE)?,
        Request::Finish(source_ports) => {
            let seen = capture.take().context("the capture has not started")?.finish();
            for one in seen.iter().filter(|it| source_ports.binary_search(&it.source_port).is_ok())
            {
                let list = match one.point {
                    Point::Arrived => &mut reply.seen.arrived,
                    Point::Delivered => &mut reply.seen.delivered,
                    Point::Left => &mut reply.seen.left,
                };
                list.push((one.source_port, one.port));
            }
        }
    }
    let convert =
        |probe::Outcome { source_port, is_accepted }| Outcome { source_port, is_accepted };
    reply.outcomes = outcomes.into_iter().map(convert).collect();
    Ok(reply)
}
