//! With this file, `cargo test` also builds the helper for the scenarios of the default tier.

use std::process::Command;

#[test]
fn a_role_without_its_argument_fails() {
    for role in ["show", "copy", "unknown"] {
        let status = Command::new(env!("CARGO_BIN_EXE_quelea-guest")).arg(role).status().unwrap();
        assert_eq!(status.code(), Some(1), "{role}");
    }
}
