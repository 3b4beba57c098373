//! `quelea flock operator`.

use anyhow::Result;
use serde_json::json;

use crate::cli::Operator;
use crate::ops::context::Context;
use crate::ops::flock::operator::{self, View};
use crate::output::{self, Column, Format, column, print_result, wide};

const COLUMNS: &[Column<View>] = &[
    column("OPERATOR", |o| o.name.clone()),
    column("MAY", |o| o.may.clone()),
    column("SINCE", |o| output::time(o.since_ms)),
    wide("KEY", |o| o.key.clone()),
];

pub(crate) async fn run(context: &Context, format: Format, action: &Operator) -> Result<()> {
    match action {
        Operator::Ls => {
            output::list(format, &operator::list(context).await?, COLUMNS, |o| o.name.clone())
        }
        Operator::Add { name, out, granted } => {
            let view = operator::add(context, name, out, &granted.record()).await?;
            let message = format!(
                "{name} is now an operator ({}); their credentials bundle is {}",
                view.may,
                out.display()
            );
            print_result(format, name, &message, &view)
        }
        Operator::Grant { name, granted } => {
            let (view, resigned) = operator::grant(context, name, &granted.record()).await?;
            let message = format!(
                "operator {name} now has these permissions: {}{}",
                view.may,
                resigned_suffix(resigned)
            );
            print_result(format, name, &message, &view)
        }
        Operator::Rm { name } => {
            let resigned = operator::remove(context, name).await?;
            let message = format!("{name} is no longer an operator{}", resigned_suffix(resigned));
            print_result(format, name, &message, &json!({ "name": name, "signed_anew": resigned }))
        }
    }
}

fn resigned_suffix(records: usize) -> String {
    match records {
        0 => String::new(),
        1 => "; 1 record of theirs is now signed by you, so that app, secret or setting stays in \
            effect"
            .into(),
        _ => format!(
            "; {records} records of theirs are now signed by you, so those apps, secrets \
            and settings stay in effect"
        ),
    }
}
