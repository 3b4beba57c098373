//! Bounds the work that grows faster than the input.
//!
//! Limits on single lists do not bound their products: each selector meets each workload, and each
//! pod that mounts a ConfigMap copies all of its keys. Such loops spend steps, and stop when none
//! is left. A step stands for about 0.2 µs of CPU time, or for 32 bytes of memory.

use std::cell::Cell;

use crate::Error;
use crate::yaml::At;

const STEPS_MAX: usize = 5_000_000;
const STEP_BYTES: usize = 32;

/// The steps of one conversion.
#[derive(Default)]
pub(crate) struct Budget {
    spent: Cell<usize>,
}

impl Budget {
    /// Returns whether the work may be done. If not, the caller may leave it out, because
    /// [`Budget::check`] fails from then on.
    pub(crate) fn spend(&self, steps: usize) -> bool {
        self.spent.set(self.spent.get().saturating_add(steps));
        self.spent.get() <= STEPS_MAX
    }

    /// The same for a copy of so many bytes.
    pub(crate) fn spend_bytes(&self, bytes: usize) -> bool {
        self.spend(1 + bytes / STEP_BYTES)
    }

    /// # Errors
    /// The steps are used up. `at` is the object or the service that was converted last.
    pub(crate) fn check(&self, at: &At) -> Result<(), Error> {
        if self.spend(0) {
            return Ok(());
        }
        let message = format!(
            "the input takes more than {STEPS_MAX} steps to convert, because its parts select, \
             mount or copy each other too often"
        );
        let error = if at.line == 0 { Error::new(message) } else { Error::at(at, message) };
        Err(error.help("split it into smaller projects"))
    }
}
