//! `quelea image registry serve`.

use anyhow::Result;

use crate::ops::context::Context;
use crate::ops::registry_server::{self, Event};
use crate::output;

pub(crate) async fn serve(context: Context, port: u16) -> Result<()> {
    registry_server::serve(context, port, Box::new(print)).await
}

fn print(event: Event) {
    match event {
        Event::Listening { port } => {
            println!("push images to localhost:{port}/NAME:TAG; stop with Ctrl-C")
        }
        Event::Image { reference, digest, sent_bytes, size_bytes } => {
            let (sent, all) = (output::bytes(sent_bytes), output::bytes(size_bytes));
            println!("{reference} {digest}: {sent} of {all} sent");
        }
        Event::Artifact { reference } => println!(
            "{reference} is not a container image, so it is not added to the flock; it can be pulled from this registry while this command runs"
        ),
    }
}
