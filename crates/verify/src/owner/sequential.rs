//! The report's texts about writes to one key: which calls the rule keeps in separate batches, and
//! the offer of `--sequential`, which lets them merge.

use ferry_policy::Method;
use ferry_wire::{KeyUse, Matching};

/// Returns the fields in which two writes must differ to share a batch, worded to follow "calls
/// with the same". Returns `None` if `rule` has no such fields.
pub(crate) fn separating_fields(rule: &Method) -> Option<String> {
    let (plan, rules) = (&rule.plan, rule.plan.shape());
    if rules.read || rules.is_sequential {
        return None;
    }
    let mut keys = Vec::new();
    if plan.keys() == KeyUse::Distinct {
        keys.push(plan.entry_key().join(" and "));
    }
    if let (Matching::Key(pairs), None) = (&rules.matching, rules.generated_id) {
        keys.push(Vec::from_iter(pairs.iter().map(|pair| &*pair.entry.name)).join(" and "));
    }
    for key in keys.iter_mut().filter(|key| matches!(&key[..], "" | ".")) {
        *key = "key".into();
    }
    keys.dedup();
    (!keys.is_empty()).then(|| keys.join(", or the same "))
}

/// Returns the lines that offer `--sequential` for the batch `method`. `again` is the command that
/// repeats this verification.
pub(crate) fn offer(method: &str, again: &str) -> [String; 4] {
    [
        format!("Does {method} check and apply its entries one at a time?"),
        "  Each must see the changes of the earlier ones, and the reply must answer every entry, in order.".into(),
        "  Writes to one key could then merge. A wrong yes allows an overdraft: two withdrawals both see the old balance.".into(),
        format!("  If so: {again} --sequential {method}"),
    ]
}
