//! Prepares a pod's volumes on the node's disks. With pools that takes a thread of its own, because
//! one disk that hangs must not hold up the pods of the others.

use std::sync::{Condvar, Mutex, PoisonError};

use events::Condition;
use sched::Owner;
use storage::disk::QuotaMode;
use storage::volumes::prepare::Roots;

use super::Sandbox;
use crate::Failure;
use crate::plan::Plan;

/// The volumes that are being prepared. Two pods must not fill one at once.
static BUSY: Mutex<Vec<Owner>> = Mutex::new(Vec::new());
static FREED: Condvar = Condvar::new();

fn owners(plan: &Plan) -> Vec<Owner> {
    let own = plan.claim.spec.has_data().then(|| Owner::of(&plan.claim.record));
    plan.claim.spec.disk_volumes().map(|(owner, _)| owner).chain(own).collect()
}

pub(super) fn may_hang(plan: &Plan) -> bool {
    !owners(plan).is_empty() && !storage::pools::list(&plan.disk).is_empty()
}

/// Returns a condition if their sizes cannot be enforced.
pub(super) fn prepare(
    plan: &Plan,
    sandbox: &Sandbox,
    bounding: &QuotaMode,
) -> Result<Option<Condition>, Failure> {
    let (own, busy) = (owners(plan), || BUSY.lock().unwrap_or_else(PoisonError::into_inner));
    let free = FREED.wait_while(busy(), |all| all.iter().any(|it| own.contains(it)));
    free.unwrap_or_else(PoisonError::into_inner).extend_from_slice(&own);
    let images = Roots { paths: &sandbox.paths(), ids: sandbox.map };
    let made = plan.volumes().prepare(plan.epoch, images, bounding);
    busy().retain(|it| !own.contains(it));
    FREED.notify_all();
    let cause = match bounding {
        _ if made.map_err(Failure::retryable)? => return Ok(None),
        QuotaMode::Quota => "a pool has no project quotas".into(),
        mode => mode.to_string(),
    };
    Ok(Some(Condition::VolumeSizeNotEnforced { cause }))
}
