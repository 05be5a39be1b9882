//! Infers the `methods` of a policy from descriptors alone, for `ferry init`. `docs/dev/init.md`
//! lists the heuristics.
//!
//! Names and types suggest candidate rules, and the policy loader checks each. Every rule that is
//! written therefore loads. If no candidate loads, the loader's error becomes the reason for
//! leaving the method out.
//!
//! The modules below this one use these terms:
//!
//! - A *draft* is a candidate rule.
//! - A *doubt* is a reason to review a draft. It keeps the rule in observe mode.
//! - A *twin* is the batch method of a single method, such as `BatchGetBooks` for `GetBook`.
//! - A *list method* takes a list itself, so ferry merges calls by concatenating their lists. Where
//!   a function takes both `single` and `batch`, they are equal for a list method.
//! - A *scope* is a field that says where records are stored, such as `parent` or `tenant`.

mod codes;
mod columns;
mod composite;
mod defaults;
mod draft;
mod effect;
mod entries;
mod envelope;
mod fields;
mod hazards;
mod inner_lists;
mod keys;
mod legacy;
mod limits;
mod print;
mod reads;
mod remarks;
mod replies;
mod roles;
mod rule;
mod samples;
mod sorting;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, sync::Arc};

use ferry_wire::{Matching, Plan, Shape};
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use self::{
    draft::{Doubt, Draft},
    entries::Entries,
    fields::{is_call_id, names, selector, suggest_call_id},
    legacy::Legacy,
    replies::Pairing,
};
pub use self::{
    effect::Effect,
    fields::{has_no_side_effects, is_output_only},
    print::Style,
    remarks::without_stale_remarks,
    roles::Unaccounted,
    rule::{DraftedRule, Drafts},
    samples::{
        ReadKey, gets_record, read_keys,
        recorded::{field_to_renew, idempotency_keys, legacy_request, read_backs},
    },
};
use ferry_policy::{
    Descriptors, Mode, load_rule,
    vocabulary::{Likeness, Name, Verb, is_infrastructure},
};

/// The reason for leaving out a method that shows no sign of batching.
const NO_BATCH_FORM: &str = "no list field and no batch method";
const STREAM: &str = "streaming";
const BY_POSITION: &str =
    "Parts go by position. Only `ferry verify` can confirm that the server keeps their order.";

/// The result of loading a draft.
struct Loaded {
    plan: Arc<Plan>,
    /// The fields of a write's reply that neither ferry nor a caller would read.
    overlooked: Vec<String>,
}

/// A method that is left out of the policy, with the reason.
struct Skipped {
    why: String,
    /// A rule that loads, but is withheld because its batch method may replace a whole list.
    withheld: Option<Box<DraftedRule>>,
}

impl Drafts {
    /// Drafts rules for the methods that can batch, in the services whose full names `wanted`
    /// accepts. A rule is in observe mode, unless `enforce` is set and the rule has no doubts.
    pub fn of(descriptors: &Descriptors, enforce: bool, wanted: impl Fn(&str) -> bool) -> Self {
        let mut drafts = Self::default();
        let mut services = descriptors.own_services();
        services.retain(|it| wanted(it.full_name()) && !is_infrastructure(it.full_name()));
        for method in services.iter().flat_map(|service| service.methods()) {
            match best(&method, descriptors, enforce) {
                Ok(mut rule) => {
                    if enforce && rule.draft.doubts.is_empty() {
                        rule.mode = Mode::Enforce;
                    }
                    drafts.rules.push(rule);
                }
                Err(Skipped { why, withheld }) => {
                    drafts.unpaired.extend(withheld.map(|rule| *rule));
                    drafts.equal_reads.extend(equal_read(&method, descriptors));
                    drafts.skipped.push((selector(&method), why));
                }
            }
        }
        drafts
    }
}

/// Returns a rule that merges equal calls of `method`, if the descriptors declare it free of side
/// effects.
fn equal_read(method: &MethodDescriptor, descriptors: &Descriptors) -> Option<DraftedRule> {
    has_no_side_effects(method).then_some(())?;
    let draft = Draft::default().key("read", "true");
    let request = method.input();
    let ids = request
        .fields()
        .filter(|it| is_call_id(it) && it.kind() == Kind::String);
    let notes: Vec<_> = ids.map(|id| suggest_call_id(id.name())).collect();
    let rule = DraftedRule::observed(method, draft, notes);
    load(&rule, descriptors).is_ok().then_some(rule)
}

/// Returns the best rule for `method`. Tries a twin first, then columns, an envelope and the
/// method's own list.
fn best(
    method: &MethodDescriptor,
    descriptors: &Descriptors,
    enforce: bool,
) -> Result<DraftedRule, Skipped> {
    if method.is_client_streaming() || method.is_server_streaming() {
        return Err(Skipped {
            why: STREAM.into(),
            withheld: None,
        });
    }
    let (own, service) = (Name::of(method.name()), method.parent_service());
    let (mut twins, mut reasons) = (Vec::new(), Vec::new());
    let mut withheld = None;
    let others = service
        .methods()
        .filter(|it| it != method && !it.is_client_streaming());
    for batch in others.filter(|_| !own.has_batch_word()) {
        let likeness = own.likeness(&Name::of(batch.name()));
        match twin(method, &batch, likeness, descriptors) {
            Ok(Some(accepted)) => match hazards::replaces_list(&batch) {
                Some(why) => {
                    reasons.push(why);
                    withheld.get_or_insert(Box::new(accepted));
                }
                None => twins.push((likeness, batch, accepted)),
            },
            Ok(None) => {}
            Err(why) => reasons.push(format!("init cannot map it to {}: {why}", batch.name())),
        }
    }
    twins
        .sort_by_key(|(likeness, _, it)| (it.draft.weakness(), Reverse(*likeness), it.notes.len()));
    let mut twins = twins.into_iter();
    if let Some((_, _, mut accepted)) = twins.next() {
        let others: Vec<_> = twins.map(|(_, batch, _)| batch.name().to_owned()).collect();
        if !others.is_empty() {
            let note = format!("Other batch forms: {}.", others.join(", "));
            accepted.notes.push(note);
        }
        return Ok(accepted);
    }
    let checked = |draft: Draft| {
        let loaded = load_enforced(method, &draft, descriptors);
        Some((draft, loaded.ok()?))
    };
    let in_envelope = || {
        let (draft, loaded) = envelope::drafts(method).into_iter().find_map(checked)?;
        let named = envelope::with_errors(&draft, loaded.plan.shape());
        named.and_then(checked).or(Some((draft, loaded)))
    };
    let in_columns = columns::draft(method).and_then(checked);
    if let Some((draft, loaded)) = in_columns.or_else(in_envelope) {
        return Ok(reviewed(draft, &loaded, method, method));
    }
    match own_list(method, descriptors, enforce) {
        Ok(Some(accepted)) => return Ok(accepted),
        Ok(None) => {}
        Err(why) => reasons.push(why),
    }
    reasons.extend(twin_elsewhere(method, descriptors));
    if reasons.is_empty() {
        reasons.push(NO_BATCH_FORM.into());
    }
    Err(Skipped {
        why: reasons.join("; "),
        withheld,
    })
}

/// Names a method of another service in the same package that could be the twin of `method`. No rule
/// is drafted for it, since that service may run on another server, or hold other records.
fn twin_elsewhere(method: &MethodDescriptor, descriptors: &Descriptors) -> Option<String> {
    let (own, service) = (Name::of(method.name()), method.parent_service());
    let mut others = descriptors.own_services();
    others.retain(|other| other != service && other.package_name() == service.package_name());
    let is_twin = |batch: &MethodDescriptor| {
        let likeness = own.likeness(&Name::of(batch.name()));
        !own.has_batch_word()
            && !batch.is_client_streaming()
            && likeness >= Likeness::Near
            && matches!(twin(method, batch, likeness, descriptors), Ok(Some(_)))
    };
    let batch = others
        .iter()
        .flat_map(|other| other.methods())
        .find(is_twin)?;
    Some(format!(
        "{}, of another service, may be its batch method; if so, write a rule with that `call`",
        selector(&batch)
    ))
}

/// Drafts the rule that concatenates the lists of `method`, with a `lift` if it has a legacy form.
/// Returns `Ok(None)` if it has no list. A guessed `lift` is never enforced: the rule either stays
/// in observe mode or omits the `lift`.
fn own_list(
    method: &MethodDescriptor,
    descriptors: &Descriptors,
    enforce: bool,
) -> Result<Option<DraftedRule>, String> {
    let answers = legacy::old_answers(&method.output());
    let accepted = |legacy: Option<&Legacy>| {
        let Some(mut entries) = Entries::for_list(method, legacy)? else {
            return Ok(None);
        };
        if let Some(legacy) = legacy {
            entries = legacy.add_to(entries);
            entries.old_result = legacy::old_result(&answers).cloned();
        }
        first_accepted(method, method, &entries, descriptors).map(Some)
    };
    let mut plain = accepted(None);
    let Some(legacy) = Legacy::of(method) else {
        return plain;
    };
    if !matches!(Entries::for_list(method, Some(&legacy)), Ok(Some(_))) {
        return plain;
    }
    let lifted = accepted(Some(&legacy)).ok().flatten();
    let is_sure = matches!(&plain, Ok(Some(plain)) if plain.draft.doubts.is_empty());
    let mut guess = legacy.guess();
    let obstacle = why_unmapped(method, &answers, lifted.as_ref(), descriptors);
    let why = match (obstacle, lifted) {
        (Some(why), _) => format!("{guess}, but ferry cannot map their reply: {why}"),
        (None, None) => return plain,
        (None, Some(_)) if is_sure && enforce => {
            format!("{guess}; without --enforce, init drafts a lift for `ferry verify` to test")
        }
        (None, Some(mut lifted)) => {
            if !answers.is_empty() {
                guess += &format!(", and read its result in {}", names(&answers));
            }
            if !is_sure || !answers.is_empty() {
                lifted.draft.doubts.push(Doubt::Testable(guess));
            }
            return Ok(Some(lifted));
        }
    };
    match &mut plain {
        Ok(Some(plain)) => plain.only_lists = Some(why),
        _ => return Err(why),
    }
    plain
}

/// Returns why legacy clients would miss their `answers`, or a failure, under the `lifted` rule.
/// Returns `None` if they would miss nothing.
fn why_unmapped(
    method: &MethodDescriptor,
    answers: &[FieldDescriptor],
    lifted: Option<&DraftedRule>,
    descriptors: &Descriptors,
) -> Option<String> {
    if answers.is_empty() {
        return None;
    }
    let mapped = lifted.filter(|rule| rule.draft.value_of("reply.legacy").is_some());
    let Some(loaded) = mapped.and_then(|rule| load(rule, descriptors).ok()) else {
        return Some(format!("a batch would not fill its {}", names(answers)));
    };
    let field = legacy::unseen_failure(&method.output(), &loaded.plan)?;
    Some(format!(
        "they would miss a failure that a batch reports in {field}"
    ))
}

/// Drafts the rule that sends the calls of `single` to `batch`. Returns `Ok(None)` if nothing
/// suggests that `batch` is its twin.
fn twin(
    single: &MethodDescriptor,
    batch: &MethodDescriptor,
    likeness: Likeness,
    descriptors: &Descriptors,
) -> Result<Option<DraftedRule>, String> {
    let (request, service) = (single.input(), single.parent_service());
    let has_own_request = service.methods().filter(|it| it.input() == request).count() == 1;
    // If the names are unrelated, only the request type can link the methods, so no other method
    // may take that type.
    if likeness == Likeness::Opposed || likeness == Likeness::Unrelated && !has_own_request {
        return Ok(None);
    }
    let Some(mut entries) = Entries::for_twin(single, batch, likeness)? else {
        return Ok(None);
    };
    if likeness == Likeness::Unrelated && request.name() != format!("{}Request", single.name()) {
        let doubt = format!("only the types say that {} does the same", batch.name());
        entries.draft = entries.draft.doubt(doubt);
    }
    first_accepted(single, batch, &entries, descriptors).map(Some)
}

/// Tries all drafts for these `entries`. Of those that load, returns the first with the lowest
/// [`Draft::weakness`]. If none loads, returns the reason.
fn first_accepted(
    single: &MethodDescriptor,
    batch: &MethodDescriptor,
    entries: &Entries,
    descriptors: &Descriptors,
) -> Result<DraftedRule, String> {
    let pairing = Pairing {
        single,
        batch,
        entries,
    };
    let (mut accepted, mut refusal) = (Vec::new(), None);
    for mut draft in pairing.drafts() {
        let hazards = hazards::hazards(single, batch, entries);
        draft
            .doubts
            .extend(hazards.into_iter().map(Doubt::ForOwner));
        let checked = |draft: &Draft| load_enforced(single, draft, descriptors);
        match checked(&draft) {
            Ok(loaded) => {
                if let Some(field) = &entries.unrelated
                    && !is_matched_by_key(loaded.plan.shape())
                {
                    draft = draft.doubt(format!(
                        "{} may be a filter and no list of {}, and no key in the reply would show that",
                        entries.list.name(),
                        field.name()
                    ));
                }
                let keyed = sorting::keyed(&draft, loaded.plan.shape(), single, entries);
                let draft = match keyed.filter(|keyed| checked(keyed).is_ok()) {
                    Some(keyed) => keyed,
                    None if Name::of(single.name()).verb() == Some(Verb::Delete) => draft.doubt(
                        "two deletes of one record could both succeed (name its key under entry_key, \
                         with on_duplicate_key: next_batch)",
                    ),
                    None => draft,
                };
                let bounded = limits::bounded(&draft, &entries.list)
                    .filter(|bounded| checked(bounded).is_ok());
                accepted.push(reviewed(bounded.unwrap_or(draft), &loaded, single, batch));
            }
            // Do not report a key that does not fit, since a later draft may need no key.
            Err(why) if why.starts_with("reply.match") => {}
            Err(why) => refusal = refusal.or(Some(why)),
        }
    }
    let unmatched = || match entries.is_evident {
        true => "nothing in the reply says which entry a part belongs to".into(),
        false => "nothing says that the items of its list are independent calls".into(),
    };
    let best = accepted.into_iter().min_by_key(|it| it.draft.weakness());
    best.ok_or_else(|| refusal.unwrap_or_else(unmatched))
}

fn is_matched_by_key(rules: &Shape) -> bool {
    match &rules.matching {
        Matching::Key(_) => true,
        Matching::Index(_) => false,
        Matching::Position(clues) => clues.iter().any(|clue| clue.identifies),
    }
}

/// Loads `draft` as an enforced rule for `method`.
fn load_enforced(
    method: &MethodDescriptor,
    draft: &Draft,
    descriptors: &Descriptors,
) -> Result<Loaded, String> {
    let mut rule = DraftedRule::observed(method, draft.clone(), Vec::new());
    rule.mode = Mode::Enforce;
    load(&rule, descriptors)
}

/// Loads `rule` by itself. Returns the loader's first error on failure.
fn load(rule: &DraftedRule, descriptors: &Descriptors) -> Result<Loaded, String> {
    let loaded = load_rule(&rule.yaml(Style::Explained), descriptors).map_err(|error| error.what)?;
    let gaps = loaded.gaps.iter();
    let overlooked = gaps.filter(|gap| gap.kind == ferry_policy::GapKind::DroppedField);
    Ok(Loaded {
        overlooked: overlooked.map(|gap| gap.fields[0].to_string()).collect(),
        plan: loaded.method.plan,
    })
}

/// Turns `draft` into a rule in observe mode, adding the doubts, notes and `reply.lacks` that
/// follow from its loaded plan.
fn reviewed(
    mut draft: Draft,
    loaded: &Loaded,
    single: &MethodDescriptor,
    batch: &MethodDescriptor,
) -> DraftedRule {
    let (plan, mut notes) = (&loaded.plan, Vec::new());
    let list = draft.value_of("batched_field").unwrap_or_default();
    let doubts = roles::doubts(single, batch, list, plan);
    draft.doubts.extend(doubts.into_iter().map(Doubt::ForOwner));
    if let scopes @ [_, ..] = &roles::unfilled_scopes(single, batch, plan)[..] {
        draft.doubts.push(Doubt::Testable(format!(
            "a batch leaves {} empty, and {} may need that scope",
            names(scopes),
            batch.name()
        )));
    }
    if !loaded.overlooked.is_empty() {
        let fields = loaded.overlooked.join(", ");
        draft.doubts.push(Doubt::ForVerify(format!(
            "a batch may report a refused write in {fields}, which no caller would get"
        )));
    }
    if Unaccounted::may_grow(single, plan) {
        let lost = Unaccounted::lost(plan);
        let mut accepted = plan.reply().lacks.clone();
        accepted.retain(|field| !lost.contains(field));
        draft = draft
            .comment(
                "Callers may go without these fields. If a batch lacks any other, merging stops.",
            )
            .key("reply.lacks", format!("[{}]", accepted.join(", ")));
    }
    let keeps_apart =
        |id: &FieldDescriptor| is_call_id(id) && plan.alone_if().iter().any(|it| it.0 == id.name());
    notes.extend(
        single
            .input()
            .fields()
            .filter(keeps_apart)
            .map(|id| suggest_call_id(id.name())),
    );
    let has_order = plan.reply().split.is_some() && draft.value_of("reply.match").is_none();
    if has_order {
        notes.push(BY_POSITION.into());
    }
    for warning in &plan.shape().warnings {
        // Quote the warning instead of applying its remedy, which is a promise that only the
        // service's owner can make.
        notes.push(format!(
            "About the first draft (`ferry check` warns if it still holds): {warning}"
        ));
    }
    DraftedRule::observed(single, draft, notes)
}
