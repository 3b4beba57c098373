//! Keeps secrets readable while the machines of a flock are replaced. A node that has joined later
//! gets a secret's key only from one for which it was sealed.

use anyhow::Result;
use records::Key;
use records::sealed::SealedValue;

use super::reseal;
use ops_context::context::Context;

/// After a node has left for good, seals each secret again that is older than one of its readers.
pub async fn seal_for_newer_nodes(context: &Context) -> Result<()> {
    let (ring, keys) = (context.trust().await?, context.records("k/").await?);
    for last in context.all_records("x/").await? {
        let Some(Key::Sealed(namespace, name)) = Key::parse(&last.key) else { continue };
        let body = last.body.as_deref().filter(|_| !name.contains('/'));
        let Some(circle) = body.and_then(|it| Some(SealedValue::decode(it).ok()?.circle())) else {
            continue;
        };
        let is_reader = |node| ring.node(node).is_some_and(|key| circle.admits(node, &key.labels));
        let mut newer = keys.iter().filter(|key| key.at_ms > last.at_ms);
        if !newer.any(|key| matches!(Key::parse(&key.key), Some(Key::NodeKey(it)) if is_reader(it)))
        {
            continue;
        }
        let stored = async { context.submit(&reseal(context, &last).await?).await };
        if let Err(error) = stored.await {
            context.reporter().warn(&format!(
                "newer nodes get secret {namespace}/{name} only from older ones; set it again: {error:#}"
            ));
        }
    }
    Ok(())
}
