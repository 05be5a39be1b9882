//! Works out how a status of a service's own type is read: from what the policy says, and for the
//! rest from the names of its fields and codes.

use ferry_layers::wire::{
    frame::STATUS_NAMES,
    rules::{Fails, Path, StatusRule, SuccessCode, ValueType},
};
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind};

use super::accounts::follow;
use crate::{
    method::descriptors::Place,
    sections::{StatusFile, codes},
    vocabulary::loader,
    yaml::{At, Found},
};

const UNKNOWN: i32 = 2;
/// Success in gRPC and in HTTP.
const OK_NUMBERS: [i64; 5] = [0, 200, 201, 202, 204];
const HTTP_OK: i64 = 200;

/// A value that may be a status.
pub(super) struct Candidate<'a> {
    /// Where it is in a part, in an element of a list, or in the reply.
    pub(super) place: &'a Place,
    /// The name of its field or its list.
    pub(super) name: &'a str,
    /// It is there only if something failed.
    pub(super) only_if_failed: bool,
}

impl Candidate<'_> {
    /// The rule for a value that the policy does not name, if it looks like a status.
    pub(super) fn guess(&self) -> Option<StatusRule> {
        let is_status = loader::is_status(self.name);
        let looks_like_one = match &self.place.kind {
            Kind::Message(own) => {
                is_status || self.is_error() || loader::is_status_type(own.name())
            }
            Kind::Bool if loader::repeats_option(self.name) => false,
            Kind::Bool => self.is_error() || loader::is_success_flag(self.name),
            Kind::Enum(_) => is_status || self.is_error() || self.name.starts_with("result"),
            Kind::String => self.is_error() || loader::is_status_text(self.name),
            // Not `country_code`.
            _ => self.is_error() || loader::is_status_number(self.name),
        };
        let unwritten = StatusFile::default();
        looks_like_one.then(|| self.rule(&unwritten, &mut Found::default()))?
    }

    /// Like `guess`, for an error of the whole batch, whose text is also overruled by a code of 0.
    pub(super) fn guess_of_batch(&self) -> Option<StatusRule> {
        let mut rule = self.guess()?;
        if rule.fails == Fails::IfFilled {
            rule.overruled_by = self.success_codes(true);
        }
        Some(rule)
    }

    /// The codes beside or within an error that overrule its text. A code of 0 may just be unset,
    /// so it counts only if the caller `trusts_zero`.
    fn success_codes(&self, trusts_zero: bool) -> Vec<SuccessCode> {
        let others = match self.place.message() {
            Some(_) => self.place.children(),
            None if loader::mentions_code(self.name) => Vec::new(),
            None => self.place.siblings(),
        };
        let success_code = |code: &Place| {
            let name = loader::snake_case(code.name());
            if !loader::is_code_field(&name) {
                return None;
            }
            // A `status` of 0 may mean anything.
            let is_zero_ok = trusts_zero && loader::is_zero_on_success(&name);
            let ok = match &code.kind {
                Kind::Bool if loader::is_success_flag(&name) => vec![1],
                Kind::String if name != "result" => Vec::new(),
                Kind::Enum(codes) => {
                    let named = codes.values().filter(|value| {
                        let name = short_name(codes, value.name());
                        loader::is_success(&name) || is_zero_ok && loader::is_none(&name)
                    });
                    named.map(|value| value.number().into()).collect()
                }
                _ if code.is_integer() => OK_NUMBERS[usize::from(!is_zero_ok)..].to_vec(),
                _ => return None,
            };
            Some(SuccessCode {
                at: code.path(),
                ok,
            })
        };
        others.iter().filter_map(success_code).collect()
    }

    /// A guess, reduced to the values that clearly mean failure; `None` if none does.
    pub(super) fn cautious_guess(&self) -> Option<StatusRule> {
        let mut rule = self.guess()?;
        if rule.fails != Fails::ByCode || self.is_error() {
            return Some(rule);
        }
        let (holder, within) = self.holder();
        let fields = within.children();
        rule.codes.retain(|path| {
            let field = fields.iter().find(|field| field.name() == path.name);
            let code = field.unwrap_or(self.place);
            match &code.kind {
                _ if loader::is_failure_name(code.name()) => true,
                Kind::Enum(codes) => {
                    rule.ok.extend(possible_successes(codes));
                    true
                }
                _ if is_standard(&holder) && code.name() == "code" => {
                    rule.ok.extend(OK_NUMBERS);
                    true
                }
                // A server may never set `success`, and a `status` of 1 may mean anything.
                _ => false,
            }
        });
        rule.ok.sort_unstable();
        rule.ok.dedup();
        (!rule.codes.is_empty()).then_some(rule)
    }

    pub(super) fn is_error(&self) -> bool {
        let own = self.place.message().map_or("", |own| own.name());
        loader::is_failure_name(self.name) || loader::is_failure_name(own)
    }

    /// The rule for it; `None` without a fault if nothing in it says that something failed.
    pub(super) fn rule(&self, file: &StatusFile, found: &mut Found) -> Option<StatusRule> {
        let at = file.place.as_ref().map_or("", |place| &place.value);
        let (holder, _) = self.holder();
        let is_scalar = self.place.message().is_none();
        let code = self.codes(file, at, found)?;
        let message = self.message(file, at, found)?;
        let is_standard = is_standard(self.place);
        let mut rule = StatusRule {
            at: holder.path(),
            details: (is_standard && has_details(self.place)).then_some(3),
            ok: match &file.ok {
                Some(ok) => numbers(ok, &code, file, &format!("{at}.ok"), found)?,
                None if is_standard => vec![0],
                None => code.first().map_or_else(Vec::new, |c| self.successes(c)),
            },
            otherwise: match &file.otherwise {
                Some(same) if same.value == "same" => None,
                Some(name) => Some(status(name, &format!("{at}.else"), found)?),
                None => (!is_standard).then_some(UNKNOWN),
            },
            codes: code.iter().map(Place::path).collect(),
            message: message.as_ref().map(Place::path),
            ..StatusRule::default()
        };
        for (own, name) in &file.codes {
            let at = format!("{at}.codes");
            let own = numbers(std::slice::from_ref(own), &code, file, &at, found)?;
            rule.mapped.push((own[0], status(name, &at, found)?));
        }
        if file.otherwise.is_none() && !is_standard {
            rule.mapped.extend(enums(&code).flat_map(by_name));
        }
        let Some(fails) = self.fails(file, &code) else {
            // A message without a code shows a failure only if the policy has named it.
            return (!is_scalar && file.place.is_some()).then(|| filled(rule));
        };
        rule.fails = fails;
        let names_codes = !file.code.is_empty() || !file.codes.is_empty() || file.ok.is_some();
        if rule.fails == Fails::IfFilled && !names_codes {
            rule.overruled_by = self.success_codes(false);
        } else if is_standard && !names_codes && !self.only_if_failed {
            // Services put HTTP's codes into a pair of `code` and `message` too.
            let codes = self.place.children().into_iter();
            let codes = codes.filter(|code| code.name() == "code");
            rule.overruled_by = Vec::from_iter(codes.map(|code| SuccessCode {
                at: code.path(),
                ok: vec![HTTP_OK],
            }));
        }
        if is_scalar && rule.fails != Fails::ByCode {
            // The value itself must be there or filled, not its holder.
            let value = Place::root(self.place.kind.clone());
            let only = |is: bool| is.then(|| value.path());
            rule.codes = Vec::from_iter(only(is_code(&value)));
            rule.message = only(is_text(&value));
            rule.at = self.place.path();
        }
        match file.absent_is_zero {
            Some(key) if file.ok.as_ref().is_none_or(Vec::is_empty) || rule.codes.is_empty() => {
                found.add(
                    key,
                    format!("{at}.absent_is_zero: needs a code, and its values under ok"),
                )
            }
            Some(_) => Some(without_holder(rule)),
            None => Some(rule),
        }
    }

    /// The fields that hold its code: those that `file` names, or else those that its own names suggest.
    fn codes(&self, file: &StatusFile, at: &str, found: &mut Found) -> Option<Vec<Place>> {
        let (_, within) = self.holder();
        let mut codes = Vec::new();
        for name in &file.code {
            let place = within.resolve(name, &format!("{at}.code"), found)?;
            if !is_code(&place) {
                let what = "must be an integer, an enum or a bool";
                return name.fault(format_args!("{at}.code"), what, found);
            }
            codes.push(place);
        }
        if !codes.is_empty() {
            return Some(codes);
        }
        codes = if self.place.message().is_none() {
            Vec::from_iter(Some(self.within_holder()).filter(is_code))
        } else {
            children_named(&within, &loader::code_fields(), is_code)
        };
        // A flag for success cannot share its `ok` with a number.
        let is_flag = codes.first().is_some_and(|first| first.kind == Kind::Bool);
        codes.retain(|place| (place.kind == Kind::Bool) == is_flag);
        Some(codes)
    }

    /// The field that holds its text, if it has one. The outer `None` follows a fault.
    fn message(&self, file: &StatusFile, at: &str, found: &mut Found) -> Option<Option<Place>> {
        let (_, within) = self.holder();
        let own = self.within_holder();
        Some(match &file.message {
            Some(name) => match within.resolve(name, &format!("{at}.message"), found)? {
                text if is_text(&text) => Some(text),
                _ => return name.fault(format_args!("{at}.message"), "must be a string", found),
            },
            None if is_text(&own) => Some(own),
            None => children_named(&within, loader::text_fields(), is_text)
                .into_iter()
                .next(),
        })
    }

    /// How it shows a failure, given the fields of its `code`. The first row that fits applies.
    ///
    /// | the value | fails |
    /// |---|---|
    /// | is a text, and the policy has `ok: []` | if it is filled |
    /// | has `ok: []`, and can be absent | if it is present |
    /// | is a standard status, or has a known value for success | by its code |
    /// | is there only after a failure, or is a oneof member that is named like an error | if it is present |
    /// | is a number, an enum or a bool | by its code |
    /// | is a text that is named like a status, and not like an error | by its words |
    /// | is any other text, or a message that is named like an error | if it is filled |
    /// | is a message with a code | by its code |
    /// | is any other | `None`: nothing in it says so |
    fn fails(&self, file: &StatusFile, code: &[Place]) -> Option<Fails> {
        let own = self.within_holder();
        let is_scalar = self.place.message().is_none();
        let has_code = !code.is_empty();
        let is_plain_text = is_scalar && !has_code && is_text(&own);
        let has_success = file.ok.is_some() || enums(code).any(|own| success_of(own).is_some());
        let oneof = self
            .place
            .steps
            .last()
            .and_then(FieldDescriptor::containing_oneof);
        let is_member = oneof.is_some_and(|oneof| !oneof.is_synthetic());
        // A code without presence is not sent if it is 0, and under `ok: []` that is a failure too.
        let shows_presence = !is_scalar
            || file.code.is_empty()
                && (!has_code || own.steps.iter().any(FieldDescriptor::supports_presence));
        if file.must_be_absent() && is_plain_text {
            Some(Fails::IfFilled)
        } else if file.must_be_absent() && shows_presence {
            Some(Fails::IfPresent)
        } else if is_standard(self.place) || has_success {
            Some(Fails::ByCode)
        } else if self.only_if_failed || is_member && self.is_error() {
            Some(Fails::IfPresent)
        } else if is_scalar && has_code {
            Some(Fails::ByCode)
        } else if is_plain_text && !self.is_error() && self.name.contains("status") {
            Some(Fails::ByWords)
        } else if is_plain_text || !is_scalar && self.is_error() {
            Some(Fails::IfFilled)
        } else {
            has_code.then_some(Fails::ByCode)
        }
    }

    /// Its place as seen from its holder. A number or a text is a field there, beside others.
    fn within_holder(&self) -> Place {
        let (holder, _) = self.holder();
        Place {
            steps: self.place.steps[holder.steps.len()..].to_vec(),
            kind: self.place.kind.clone(),
        }
    }

    /// Whether its `rule` finds the successes of an enum by exclusion: it accepts every value that is not
    /// named like a failure, or only 0 although another is named like a write that was made.
    pub(super) fn guesses_successes(&self, file: &StatusFile, rule: &StatusRule) -> bool {
        let (_, within) = self.holder();
        let Some(code) = rule.codes.first().and_then(|path| follow(&within, path)) else {
            return false;
        };
        let Kind::Enum(codes) = &code.kind else {
            return false;
        };
        if file.ok.is_some() || rule.fails != Fails::ByCode || success_of(codes).is_some() {
            return false;
        }
        let accepts_only_zero = self.only_if_failed || self.is_error_code(&code);
        !accepts_only_zero
            || codes.values().any(|value| {
                value.number() != 0 && loader::is_done(&short_name(codes, value.name()))
            })
    }

    fn is_error_code(&self, code: &Place) -> bool {
        self.is_error() || loader::mentions_code(code.name())
    }

    /// The message whose fields are the status's code and text: as a place, and as their root.
    fn holder(&self) -> (Place, Place) {
        let mut holder = self.place.clone();
        if holder.message().is_none()
            && let Some(field) = holder.steps.pop()
        {
            holder.kind = Kind::Message(field.parent_message().clone());
        }
        let within = Place::root(holder.kind.clone());
        (holder, within)
    }

    /// The values of `code` that mean success, by their names.
    fn successes(&self, code: &Place) -> Vec<i64> {
        match &code.kind {
            Kind::Bool => {
                let name = Some(code.name()).filter(|name| !name.is_empty());
                let name = name.unwrap_or(self.name);
                vec![i64::from(loader::is_true_on_success(name))]
            }
            Kind::Enum(own) => {
                let first = own.values().next().map(|value| value.number());
                let ok = own.values().filter(|value| {
                    let name = short_name(own, value.name());
                    let is_unset = loader::is_unset(&name);
                    match success_of(own) {
                        Some(_) => {
                            loader::is_success(&name)
                                || loader::is_done(&name)
                                || is_unset && Some(value.number()) == first
                        }
                        None if self.is_error_code(code) => value.number() == 0,
                        // States such as CREATED and UPDATED.
                        None => !loader::is_failed_state(&name),
                    }
                });
                ok.map(|value| value.number().into()).collect()
            }
            _ if self.is_error() && !self.name.contains("code") => vec![0],
            _ => OK_NUMBERS.to_vec(),
        }
    }
}

/// The fields of `message` that have one of these `names` and that `fit`, in the order of the names.
fn children_named(message: &Place, names: &[&str], fits: fn(&Place) -> bool) -> Vec<Place> {
    let children = message.children();
    let named = names
        .iter()
        .flat_map(|name| children.iter().filter(move |child| child.name() == *name));
    named.filter(|child| fits(child)).cloned().collect()
}

fn filled(rule: StatusRule) -> StatusRule {
    StatusRule {
        fails: Fails::IfFilled,
        ..rule
    }
}

/// `rule` with paths that lead through its holder, so that an absent holder reads as an empty one.
fn without_holder(mut rule: StatusRule) -> StatusRule {
    if rule.at.steps.is_empty() {
        return rule;
    }
    let root = Path {
        steps: Vec::new(),
        value: ValueType::Message(Vec::new()),
        name: String::new(),
    };
    let holder = std::mem::replace(&mut rule.at, root);
    for path in rule.codes.iter_mut().chain(&mut rule.message) {
        path.steps.splice(..0, holder.steps.iter().cloned());
        path.name = format!("{}.{}", holder.name, path.name);
    }
    rule.details = None;
    rule
}

fn is_code(place: &Place) -> bool {
    place.is_integer() || matches!(place.kind, Kind::Enum(_) | Kind::Bool)
}

fn is_text(place: &Place) -> bool {
    place.kind == Kind::String
}

/// Whether it has a code and a message as `google.rpc.Status` does.
fn is_standard(place: &Place) -> bool {
    let Some(own) = place.message() else {
        return false;
    };
    let kind = |name| own.get_field_by_name(name).map(|field| field.kind());
    let has_code = kind("code").is_some_and(|code| match code {
        Kind::Enum(codes) => codes.full_name() == "google.rpc.Code",
        kind => kind == Kind::Int32,
    });
    has_code && kind("message") == Some(Kind::String)
}

/// Whether it is `google.rpc.Status`, or a copy of that type.
pub(super) fn is_rpc_status(place: &Place) -> bool {
    is_standard(place) && has_details(place)
}

/// Whether clients can decode it as `google.rpc.Status`, as they do with details.
fn has_details(place: &Place) -> bool {
    let field = |number| place.message()?.get_field(number);
    let names = [1, 2, 3].map(|number| field(number).map(|f| f.name().to_owned()));
    let details = field(3)
        .filter(|details| details.is_list())
        .map(|f| f.kind());
    let is_any = |kind: Kind| kind.as_message().is_some_and(|m| m.full_name() == ANY);
    names == ["code", "message", "details"].map(|name| Some(name.to_owned()))
        && details.is_some_and(is_any)
}

const ANY: &str = "google.protobuf.Any";

/// The name of a `value` in lower snake case, without the name of its enum in front.
fn short_name(of: &EnumDescriptor, value: &str) -> String {
    let (name, prefix) = (
        loader::snake_case(value),
        loader::snake_case(of.name()) + "_",
    );
    name.strip_prefix(&prefix).unwrap_or(&name).to_owned()
}

/// The values of an enum that say that only some entries failed.
pub(super) fn partial_codes(codes: &EnumDescriptor) -> Vec<i64> {
    let partial = codes
        .values()
        .filter(|value| loader::is_partial_code(&short_name(codes, value.name())));
    partial.map(|value| value.number().into()).collect()
}

/// Whether the value 0 of an enum is named like a write that was made.
pub(super) fn is_zero_done(codes: &EnumDescriptor) -> bool {
    let name = codes
        .get_value(0)
        .map(|zero| short_name(codes, zero.name()));
    name.is_some_and(|name| loader::is_done(&name) || loader::is_applied_flag(&name))
}

/// Whether the value 0 of an enum is named like the absence of a value.
pub(super) fn is_zero_unset(codes: &EnumDescriptor) -> bool {
    let zero = codes.get_value(0);
    zero.is_some_and(|zero| loader::is_unset(&short_name(codes, zero.name())))
}

fn success_of(codes: &EnumDescriptor) -> Option<i32> {
    let mut values = codes.values();
    let success = values.find(|value| loader::is_success(&short_name(codes, value.name())));
    success.map(|value| value.number())
}

/// The values of an enum that are not named like failures, and the one that an unset field has.
fn possible_successes(codes: &EnumDescriptor) -> Vec<i64> {
    let standard = by_name(codes);
    let mut possible = vec![0];
    for value in codes.values() {
        let name = short_name(codes, value.name());
        let number = i64::from(value.number());
        let is_failure =
            loader::is_clear_failure(&name) || standard.iter().any(|(own, _)| *own == number);
        if !is_failure {
            possible.push(number);
        }
    }
    possible
}

fn enums(code: &[Place]) -> impl Iterator<Item = &EnumDescriptor> {
    code.iter().filter_map(|place| place.kind.as_enum())
}

/// The gRPC codes of those values of an enum that are named like them.
fn by_name(codes: &EnumDescriptor) -> Vec<(i64, i32)> {
    let named = codes.values().filter_map(|value| {
        let name = short_name(codes, value.name()).to_uppercase();
        let code = STATUS_NAMES
            .iter()
            .position(|known| name.ends_with(known))?;
        Some((value.number().into(), i32::try_from(code).ok()?)).filter(|_| code > 0)
    });
    named.collect()
}

fn status(name: &At<String>, at: &str, found: &mut Found) -> Option<i32> {
    let known = codes().into_iter().find(|(known, _)| *known == name.value);
    let what = "must be a gRPC status other than OK, such as INVALID_ARGUMENT";
    known
        .map(|(_, code)| code as i32)
        .or_else(|| name.fault(at, what, found))
}

/// The numbers of codes that are written as numbers, or as names of the enums among `code`.
fn numbers(
    names: &[At<String>],
    code: &[Place],
    file: &StatusFile,
    at: &str,
    found: &mut Found,
) -> Option<Vec<i64>> {
    let number = |name: &At<String>| {
        let in_releases = |own: &EnumDescriptor| {
            let mut releases = file.releases.iter();
            releases.find_map(|pool| {
                pool.get_enum_by_name(own.full_name())?
                    .get_value_by_name(&name.value)
            })
        };
        let named = enums(code).find_map(|own| own.get_value_by_name(&name.value));
        let named = named.or_else(|| enums(code).find_map(in_releases));
        let number = named.map(|value| value.number().into());
        let what = "must be a number, or a name of the code's enum";
        (number.or_else(|| name.value.parse().ok())).or_else(|| name.fault(at, what, found))
    };
    names.iter().map(number).collect()
}

/// The numbers of the `codes` of a status at `place`, by their `names`.
pub(super) fn numbers_of(
    names: &[At<String>],
    (place, codes): (&Place, &[Path]),
    file: &StatusFile,
    at: &str,
    found: &mut Found,
) -> Option<Vec<i64>> {
    let root = Place::root(place.kind.clone());
    let fields = root.children().into_iter();
    let mut code: Vec<_> = fields
        .filter(|f| {
            codes
                .iter()
                .any(|c| c.name.rsplit('.').next() == Some(f.name()))
        })
        .collect();
    code.push(root);
    numbers(names, &code, file, at, found)
}
