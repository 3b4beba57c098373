//! A game as a shell script. Its last line has the steps, so that the drill can judge it again.

use anyhow::{Context as _, Result};

use crate::operator::Game;
use crate::step::Step;

const STEPS: &str = "# steps: ";
const PRELUDE: &str = r#"# Needs root, and quelea, quelead and drill-workload in PATH. Comments show what the drill saw.
# `cargo xtask drill --replay FILE` plays it with the checks.
work=$(mktemp -d) && chmod 755 "$work" && cd "$work" || exit
unset QUELEA_NODE QUELEA_FLOCK
export QUELEA_DEV="drill$$" QUELEA_PULL=never QUELEA_DETAILED_EXITCODE=1 WITNESS="$work/witness"
trap 'quelea dev stop; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
set -ux"#;

pub fn print(game: &Game) -> Result<String> {
    let verdict = game.violation.as_ref().map_or("No violation.".into(), ToString::to_string);
    let (verdict, lines) = (verdict.trim().replace('\n', "\n# "), game.script.join("\n"));
    let steps = serde_json::to_string(&game.steps)?;
    Ok(format!("#!/bin/sh\n# {verdict}\n#\n{PRELUDE}\n{lines}\n\n{STEPS}{steps}\n"))
}

/// # Errors
/// It is not a script of this version of the drill.
pub fn steps(script: &str) -> Result<Vec<Step>> {
    let line = script.lines().find_map(|line| line.strip_prefix(STEPS));
    Ok(serde_json::from_str(line.context("the script has no line with its steps")?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Violation;

    #[test]
    fn a_script_keeps_its_steps_and_quotes_the_verdict() {
        let detail = "why says:\nquelea volume abandon".into();
        let violation = Some(Violation { rule: 5, kind: "unexplained".into(), detail });
        let game = Game { steps: crate::generator::steps(3, 100), violation, ..Game::default() };
        let script = print(&game).unwrap();
        assert_eq!(steps(&script).unwrap(), game.steps);
        assert!(script.contains("\n# quelea volume abandon\n"));
    }
}
