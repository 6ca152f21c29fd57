//! A first hook that the member cannot run. Force stores it all the same, so that the members can
//! be restarted with it.

use crate::{Change, Fault, Guard, Refused};
use evergate_config::PolicyTable;
use evergate_ike::policy::Policy;

/// Says why a change would not work, if `after` has a first hook that cannot run.
pub(crate) fn idle(change: &Change, after: &Policy) -> Option<String> {
    let why = change.hook_refusal.as_ref()?;
    (after.has_hooks() && !change.before.has_hooks())
        .then(|| format!("the change adds a hook, and this member runs no hook: {why}"))
}

/// Refuses the controller's entries that have such a hook, unless their objects are forced.
pub(crate) fn check_objects(change: &Change, after: &Policy) -> Result<(), Refused> {
    let Some(why) = idle(change, after) else {
        return Ok(());
    };
    let gateways = after.gateways.iter().filter(|g| g.hook.is_some());
    let connections = after.connections.iter();
    let faults: Vec<Fault> = connections
        .filter(|c| c.children.iter().any(|child| child.updown.is_some()))
        .map(|c| (PolicyTable::Connections, c.name.clone()))
        .chain(gateways.map(|g| (PolicyTable::Gateways, g.name.clone())))
        .filter(|entry| !change.forced.contains(entry))
        .map(|(table, name)| {
            let text =
                format!("{why}; add the annotation evergate.io/force=true to store it anyway");
            Fault::new(Guard::Hook, table, &name, &[], text)
        })
        .collect();
    faults.is_empty().ok_or(Refused::Faults(faults))
}
