//! Applies `schema` to the objects of the input. Stored objects were checked when they came.

use compact::BTreeSet;

use super::{Object, api, stored};
use crate::note::Notes;
use crate::schema::{Checker, Dialect, Form, kubernetes};
use crate::{Error, Request, app};

/// Notes the values that do not have their form.
///
/// # Errors
/// Such a value is not accepted, or a limit is exceeded.
pub(super) fn check(
    request: &Request,
    objects: &[Object<'_>],
    notes: &mut Notes,
) -> Result<(), Error> {
    for (object, is_deployed) in given(request, objects) {
        let mut checker = checker(object, is_deployed, notes);
        let form = kubernetes::of_kind(&object.kind);
        checker.check(&kubernetes::OBJECT, object.node)?;
        if !matches!(form, Form::Any) && !api::RBAC.contains(&object.kind.as_str()) {
            checker.check(&kubernetes::NAMED, object.node)?;
        }
        match form {
            // Readers take an object without `spec` for its own spec.
            Form::Map([("spec", form)]) => checker.check(form, object.spec())?,
            _ => checker.check(form, object.node)?,
        }
    }
    notes.refuse_invalid(&request.force)
}

/// Notes the values that readers have failed on.
pub(super) fn check_reads(request: &Request, objects: &[Object<'_>], notes: &mut Notes) {
    for (object, is_deployed) in given(request, objects) {
        checker(object, is_deployed, notes).check_reads(object.node);
    }
}

fn checker<'a>(object: &'a Object<'_>, is_deployed: bool, notes: &'a mut Notes) -> Checker<'a> {
    Checker { dialect: Dialect::Kubernetes, name: &object.name, is_deployed, notes }
}

/// Each object with whether it is deployed. One that is no workload counts as deployed if all
/// workloads are.
fn given<'a, 'b>(request: &Request, objects: &'a [Object<'b>]) -> Vec<(&'a Object<'b>, bool)> {
    let apps = BTreeSet::from_iter(request.flock.specs.iter().map(|it| (&*it.namespace, &*it.app)));
    let runs = |object: &Object<'_>| {
        object.template()?;
        Some(apps.contains(&(&object.namespace, &app::name(&object.name))))
    };
    let all_run = objects.iter().filter_map(runs).reduce(|all, one| all && one) == Some(true);
    let given = objects.iter().filter(|object| !stored::is_stored(&object.node.at));
    given.map(|object| (object, runs(object).unwrap_or(all_run))).collect()
}
