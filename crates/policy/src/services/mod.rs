//! All that ferry knows of particular services. The proxy sees it as a part of a route, such as its
//! [`Check`].

mod etcd;
pub mod kserve;
mod robustmq;
mod store;

use ferry_base::command::{Expansion, Kind};
use ferry_layers::wire::Plan;

use self::{
    robustmq::{METHODS, Values},
    store::Names,
};
use crate::sections::{Layout, Method, Mode, Policy, Upstream, UpstreamSpec};

const MILVUS_UPSERT: &str = "/milvus.proto.milvus.MilvusService/Upsert";

/// What the messages of a method are checked for, beyond what its descriptors say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check {
    subject: Subject,
    /// What becomes of a call that fails it.
    pub on_failure: OnFailure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    /// RobustMQ must be able to decode them.
    Values(Values, Layout),
    /// The store must not refuse them, since that would fail a whole batch.
    Offsets,
    /// The store must not refuse them for a long name, which the policy leaves unbounded, or for
    /// offsets that expand too much.
    Names(Names),
    /// A model keeps state between the calls of a sequence.
    Sequence,
}

/// What becomes of a call that fails its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    /// It is refused, and so is a call that cannot be read.
    Refuse,
    /// It is only counted.
    Count,
    /// It joins no batch.
    KeepApart,
}

impl Check {
    /// The checks of `upstream.validate`, each with the path of its method.
    pub(crate) fn of_policy(
        policy: &Policy,
        upstream: &UpstreamSpec,
    ) -> impl Iterator<Item = (&'static str, Self)> {
        let has = |mode| policy.methods.iter().any(|method| method.mode == mode);
        let only_observes = has(Mode::Observe) && !has(Mode::Enforce);
        METHODS.into_iter().filter_map(move |(path, values)| {
            let mut listed = policy.methods.iter().filter(|method| method.path == path);
            let on_failure = match only_observes || listed.any(|it| it.mode == Mode::Observe) {
                true => OnFailure::Count,
                false => OnFailure::Refuse,
            };
            let subject = Subject::Values(values, upstream.validate?);
            Some((
                path,
                Self {
                    subject,
                    on_failure,
                },
            ))
        })
    }

    /// The check that the batches of a method with this `plan` need.
    pub(crate) fn of_plan(plan: &Plan) -> Option<Self> {
        let subject = match plan.rules() {
            rules if rules.saves_offsets => Subject::Offsets,
            rules if rules.has_models => Subject::Sequence,
            _ => return None,
        };
        Some(Self {
            subject,
            on_failure: OnFailure::KeepApart,
        })
    }

    /// The check that replaces that of its plan, if `method` lets through names that the store refuses.
    pub(crate) fn of_method(method: &Method) -> Option<Self> {
        Some(Self {
            subject: Subject::Names(Names::unbounded(method)?),
            on_failure: OnFailure::KeepApart,
        })
    }

    /// The reason in metrics for a call that it keeps apart.
    pub const fn label(self) -> &'static str {
        match self.subject {
            Subject::Sequence => "sequence",
            Subject::Values(..) | Subject::Offsets | Subject::Names(_) => "too_large",
        }
    }

    /// Checks one `message`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn examine(self, message: &[u8]) -> Result<(), String> {
        match self.subject {
            Subject::Values(values, layout) => values.check(message, layout),
            Subject::Sequence if kserve::is_of_sequence(message) => {
                Err("it is part of a sequence".to_owned())
            }
            Subject::Sequence => Ok(()),
            Subject::Names(names) if names.are_too_long(message) => {
                Err("it has a name that is too long".to_owned())
            }
            Subject::Names(names) if names.write() != Kind::SaveOffsetData => Ok(()),
            Subject::Offsets | Subject::Names(_) => {
                match Expansion::of(Kind::SaveOffsetData, message).oversized {
                    Some(_) => Err("its offsets expand too much".to_owned()),
                    None => Ok(()),
                }
            }
        }
    }

    pub(crate) fn describe(self) -> String {
        let what = match self.subject {
            Subject::Values(_, layout) => format!("what {} cannot decode", layout.versions()),
            Subject::Sequence => "a call of a sequence".to_owned(),
            Subject::Offsets => "what expands more than a hundredfold".to_owned(),
            Subject::Names(_) => "what is too large for ferry's store".to_owned(),
        };
        let fate = match self.on_failure {
            OnFailure::Refuse => "refused",
            OnFailure::Count => "counted",
            OnFailure::KeepApart => "sent unbatched",
        };
        format!("{what} is {fate}")
    }
}

/// What the service that `policy` is for makes of it, if that may surprise.
pub(crate) fn warnings(policy: &Policy) -> Vec<String> {
    let upserts = |it: &Method| it.mode != Mode::Off && it.path == MILVUS_UPSERT;
    let why = "Milvus stores both rows if one batch has a primary key twice; remove this method \
               unless concurrent upserts never share a key";
    let milvus = policy
        .methods
        .iter()
        .any(upserts)
        .then(|| format!("{}: {why}", &MILVUS_UPSERT[1..]));
    let mut warnings = Vec::from_iter(etcd::user(policy).or(milvus));
    // The embedded store checks each call before it joins a batch.
    if matches!(policy.upstream, Upstream::Remote { .. }) {
        let methods = policy
            .methods
            .iter()
            .filter(|method| method.mode != Mode::Off);
        warnings.extend(methods.filter_map(store::shared_error));
    }
    warnings
}

/// The method that writes to two Raft groups in turn, if `policy` is for RobustMQ.
pub(crate) fn stepwise_method(policy: &Policy, upstream: &UpstreamSpec) -> Option<&'static str> {
    let is_robustmq = upstream.validate.is_some() && policy.leader_hint.is_some();
    is_robustmq.then_some("/meta.service.mqtt.MqttService/DeleteSession")
}
