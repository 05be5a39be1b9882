//! Lets `files.rs` compile .proto files whose imports are missing, if those imports only define
//! options. Projects seldom ship such files.
//!
//! A missing file is treated as empty, and options that no present file defines are removed. Using
//! a type from a missing file is still an error.

use std::{collections::HashSet, path::Path};

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
    source_code_info::Location,
};
use protox::{
    Error,
    file::{File, FileResolver},
};

/// Field numbers from descriptor.proto, which make up the path of a source location: a file's
/// messages, and a message's fields and nested messages.
const MESSAGES: i32 = 4;
const FIELDS: i32 = 2;
const INNER_MESSAGES: i32 = 3;

/// The result of following a file's imports, transitively.
#[derive(Default)]
pub(super) struct Survey {
    /// The number of files that were found, including the first one.
    pub(super) present: usize,
    /// The names of the imports that were not found.
    pub(super) absent: Vec<String>,
    /// The full names of the extensions that the found files define, each with a leading dot.
    extensions: Vec<String>,
}

impl Survey {
    /// Follows the imports of the file at `path`.
    pub(super) fn of(path: &Path, files: &impl FileResolver) -> Self {
        let (mut survey, mut seen) = (Self::default(), HashSet::new());
        let mut wanted = Vec::from_iter(files.resolve_path(path));
        while let Some(name) = wanted.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            if let Ok(file) = files.open_file(&name) {
                let file = file.file_descriptor_proto();
                let scope = format!(".{}", file.package());
                survey.present += 1;
                survey.extensions.extend(
                    file.extension
                        .iter()
                        .map(|field| format!("{scope}.{}", field.name())),
                );
                survey.add_extensions(&scope, &file.message_type);
                wanted.extend_from_slice(&file.dependency);
            } else {
                survey.absent.push(name);
            }
        }
        survey
    }

    fn add_extensions(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let scope = format!("{scope}.{}", message.name());
            self.extensions.extend(
                message
                    .extension
                    .iter()
                    .map(|field| format!("{scope}.{}", field.name())),
            );
            self.add_extensions(&scope, &message.nested_type);
        }
    }

    /// Returns whether the found files define every extension that `option` names.
    fn defines(&self, option: &UninterpretedOption) -> bool {
        option
            .name
            .iter()
            .filter(|part| part.is_extension)
            .all(|part| {
                let name = format!(".{}", part.name_part.trim_start_matches('.'));
                self.extensions.iter().any(|known| known.ends_with(&name))
            })
    }
}

/// Removes from each of `$descriptors` the options that `$survey` does not define. This is a macro
/// because the descriptor types share no trait.
macro_rules! strip {
    ($survey:expr, $descriptors:expr) => {
        for descriptor in $descriptors {
            if let Some(options) = &mut descriptor.options {
                options
                    .uninterpreted_option
                    .retain(|option| $survey.defines(option));
            }
        }
    };
}

/// Wraps a resolver, so that a missing file reads as empty, and the other source files lose their
/// undefined options.
pub(super) struct WithoutAbsent<R> {
    pub(super) files: R,
    pub(super) survey: Survey,
}

impl<R> WithoutAbsent<R> {
    fn strip_file(&self, file: &mut FileDescriptorProto) {
        strip!(self.survey, std::iter::once(&mut *file));
        strip!(self.survey, &mut file.extension);
        strip!(self.survey, &mut file.service);
        strip!(
            self.survey,
            file.service
                .iter_mut()
                .flat_map(|service| &mut service.method)
        );
        self.strip_enums(&mut file.enum_type);
        let locations = &mut file.source_code_info.get_or_insert_default().location;
        self.strip_messages(&mut file.message_type, &[MESSAGES], locations);
        locations.sort_by(|one, other| one.path.cmp(&other.path));
    }

    fn strip_enums(&self, enums: &mut [EnumDescriptorProto]) {
        strip!(self.survey, &mut *enums);
        strip!(
            self.survey,
            enums.iter_mut().flat_map(|kind| &mut kind.value)
        );
    }

    /// Strips the undefined options from `messages`. Each field's options are first saved as
    /// comments in `locations`, where `ferry init` looks for the limit of a validation rule.
    fn strip_messages(
        &self,
        messages: &mut [DescriptorProto],
        path: &[i32],
        locations: &mut Vec<Location>,
    ) {
        strip!(self.survey, &mut *messages);
        for (i, message) in (0..).zip(messages) {
            for (j, field) in (0..).zip(&message.field) {
                let options = field
                    .options
                    .iter()
                    .flat_map(|options| &options.uninterpreted_option);
                locations.extend(options.map(|option| Location {
                    path: [path, &[i, FIELDS, j]].concat(),
                    span: vec![0; 3],
                    trailing_comments: Some(as_text(option)),
                    ..Location::default()
                }));
            }
            strip!(
                self.survey,
                message.field.iter_mut().chain(&mut message.extension)
            );
            strip!(self.survey, &mut message.oneof_decl);
            strip!(self.survey, &mut message.extension_range);
            self.strip_enums(&mut message.enum_type);
            self.strip_messages(
                &mut message.nested_type,
                &[path, &[i, INNER_MESSAGES]].concat(),
                locations,
            );
        }
    }
}

fn as_text(option: &UninterpretedOption) -> String {
    let name = option.name.last().map_or("", |part| &part.name_part);
    match option.positive_int_value {
        Some(number) => format!("{name}: {number}"),
        None if option.string_value.is_some() => {
            format!("{name}: {}", option.string_value().escape_ascii())
        }
        None if option.identifier_value.is_some() => {
            format!("{name}: {}", option.identifier_value())
        }
        None => option.aggregate_value().to_owned(),
    }
}

impl<R: FileResolver> FileResolver for WithoutAbsent<R> {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        self.files.resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, Error> {
        match self.files.open_file(name) {
            Ok(file) if file.source().is_some() => {
                let mut file = file.file_descriptor_proto().clone();
                self.strip_file(&mut file);
                Ok(File::from_file_descriptor_proto(file))
            }
            Err(error) if error.is_file_not_found() => File::from_source(name, ""),
            other => other,
        }
    }
}
