//! The sequential specification for the linearizability checker. Each key and each offset is a
//! register, in which 0 means that there is no value.

use std::collections::BTreeMap;

use todc_utils::{Action, Specification, WGLChecker};

/// A call and its answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Write(u64),
    Read(u64),
    /// A conditional save; `committed` is `None` if its outcome is unknown.
    Swap {
        expected: u64,
        new: u64,
        committed: Option<bool>,
    },
}

struct Register;

impl Specification for Register {
    type State = u64;
    type Operation = Step;

    fn init() -> u64 {
        0
    }

    fn apply(step: &Step, held: &u64) -> (bool, u64) {
        match *step {
            Step::Write(new) => (true, new),
            Step::Read(found) => (found == *held, *held),
            Step::Swap {
                expected,
                new,
                committed,
            } => {
                let holds = expected == *held;
                let is_right = committed.is_none_or(|committed| committed == holds);
                (is_right, if holds { new } else { *held })
            }
        }
    }
}

/// A step with the logical times of its call and its return. If its outcome is unknown, `returned`
/// is `u64::MAX`.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) called: u64,
    pub(super) returned: u64,
    pub(super) step: Step,
}

/// Operations, each with the name of its register.
pub(super) type History = Vec<(String, Operation)>;

/// Returns the name and the operations of the first register that is not linearizable, if any.
pub(super) fn violated(history: History) -> Option<String> {
    let mut registers = BTreeMap::<_, Vec<_>>::new();
    for (name, operation) in history {
        registers.entry(name).or_default().push(operation);
    }
    registers.into_iter().find_map(|(name, operations)| {
        let mut events = Vec::new();
        for (process, operation) in operations.iter().enumerate() {
            events.push((operation.called, (process, Action::Call(operation.step))));
            events.push((
                operation.returned,
                (process, Action::Response(operation.step)),
            ));
        }
        events.sort_by_key(|(time, _)| *time);
        let actions = events.into_iter().map(|(_, action)| action).collect();
        let history = todc_utils::History::from_actions(actions);
        let is_right = WGLChecker::<Register>::is_linearizable(history);
        (!is_right).then(|| format!("{name}: {operations:?}"))
    })
}
