//! `quelea image push`.

use anyhow::Result;

use crate::cli::Owners;
use crate::ops::context::Context;
use crate::ops::image::push;
use crate::output::{self, Format};

pub(crate) async fn push(
    context: &Context,
    format: Format,
    what: &str,
    tag: Option<&str>,
    owners: Owners,
) -> Result<()> {
    let (record, sent) = push::push(context, what, tag, owners.into()).await?;
    match format {
        Format::Json => output::json(&serde_json::json!({
            "reference": record.reference,
            "digest": record.manifest_digest.to_string(),
            "size_bytes": record.size_bytes(),
            "sent_bytes": sent,
        })),
        Format::Name => {
            println!("{}", record.manifest_digest);
            Ok(())
        }
        Format::Table | Format::Wide => {
            let (sent, all) = (output::bytes(sent), output::bytes(record.size_bytes()));
            println!("{} {}: {sent} of {all} sent", record.reference, record.manifest_digest);
            Ok(())
        }
    }
}
