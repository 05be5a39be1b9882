//! The specification: each key and each offset is a register, in which 0 stands for nothing.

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

/// A step, and when it began and ended. One whose outcome is unknown never ends.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) called: u64,
    pub(super) returned: u64,
    pub(super) step: Step,
}

/// Operations, each with the name of its register.
pub(super) type History = Vec<(String, Operation)>;

/// A register whose operations are not linearizable, with those operations.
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
