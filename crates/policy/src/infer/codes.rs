//! Finds a status that is spread over two fields of a part: a code, and a text beside it.

use prost_reflect::{FieldDescriptor, Kind};

use super::{
    draft::{Doubt, Draft},
    fields::{is_alternative, name, singles},
};
use crate::vocabulary::loader;

/// The fields by which a part reports a failure.
pub(super) struct CodeAndText {
    code: FieldDescriptor,
    text: FieldDescriptor,
}

impl CodeAndText {
    /// The only code among `fields`, and the text that goes with it.
    pub(super) fn among(fields: &[FieldDescriptor]) -> Option<Self> {
        let mut codes = fields.iter().filter(|field| is_code(field));
        let (Some(code), None) = (codes.next(), codes.next()) else {
            return None;
        };
        let texts = fields.iter().filter(|field| is_text(field));
        let text = texts.min_by_key(|text| !name(text).is_failure())?;
        Some(Self {
            code: code.clone(),
            text: text.clone(),
        })
    }

    /// The code and text that a `part` has beside the record that its caller gets in `reply`.
    pub(super) fn beside_record(part: &Kind, reply: &Kind) -> Option<Self> {
        let own = singles(reply);
        let is_given = |kind: &Kind| kind == reply || own.iter().any(|field| field.kind() == *kind);
        if is_given(part) {
            return None;
        }
        let mut fields = singles(part);
        // A record that is the whole reply may have a `status` of its own.
        let holds_reply = fields.iter().any(|field| field.kind() == *reply);
        let has_record = fields
            .iter()
            .any(|field| field.kind().as_message().is_some() && is_given(&field.kind()));
        fields.retain(|field| holds_reply || own.iter().all(|given| given.name() != field.name()));
        let found = Self::among(&fields)?;
        // A server may leave the code unset. Without a record that is then absent, only the text shows the failure.
        (has_record || !name(&found.text).is_failure()).then_some(found)
    }

    pub(super) fn add_to(&self, mut draft: Draft) -> Draft {
        let (code, text) = (self.code.name(), self.text.name());
        // A server may set only its error text, so that must be read too.
        let (field, other) = if name(&self.text).is_failure() {
            (text, format!("code: [{code}]"))
        } else {
            (code, format!("message: {text}"))
        };
        draft = draft.key("reply.status_field", field);
        // The loader maps the values of an enum by their names.
        if self.code.kind().as_enum().is_some() {
            return draft.key("reply.status", format!("{{{other}}}"));
        }
        if !name(&self.code).is_grpc_code() {
            let guess = format!("{code} is taken for a gRPC code");
            draft.doubts.push(Doubt::Testable(guess));
        }
        draft
            .comment("If the numbers are not gRPC's codes, replace `else` with `codes`.")
            .key("reply.status", format!("{{{other}, else: same}}"))
    }
}

fn is_code(field: &FieldDescriptor) -> bool {
    let words = name(field);
    let can_succeed = match field.kind() {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Sint32 | Kind::Sint64 => {
            true
        }
        // Any other enum may list the states of a record.
        Kind::Enum(codes) => {
            let mut values = codes.values();
            loader::mentions_code(field.name())
                || values.any(|value| loader::is_success(&loader::snake_case(value.name())))
        }
        _ => false,
    };
    can_succeed && (words.is_status_code() || words.is_grpc_code()) && !is_alternative(field)
}

fn is_text(field: &FieldDescriptor) -> bool {
    let words = name(field);
    field.kind() == Kind::String
        && (words.is_failure() || words.is_part_of_status())
        && !is_alternative(field)
}
