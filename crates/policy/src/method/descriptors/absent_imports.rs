//! Compiles .proto files without the imports that only define options, which projects seldom ship.
//!
//! An absent file counts as empty, and options that no present file defines are removed. A type from
//! an absent file stays an error.

use std::{collections::HashSet, path::Path};

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
    source_code_info::Location,
};
use protox::{
    Error,
    file::{File, FileResolver},
};

/// The numbers by which a source location names a file's messages, and a message's fields and inner messages.
const MESSAGES: i32 = 4;
const FIELDS: i32 = 2;
const INNER_MESSAGES: i32 = 3;

/// What a file and its imports have and lack.
#[derive(Default)]
pub(super) struct Survey {
    /// The number of imports that were found.
    pub(super) present: usize,
    /// The names of those that were not.
    pub(super) absent: Vec<String>,
    /// The full names of their extensions, each after a dot.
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

/// Removes the options that the survey does not know from each of these descriptors. Their types share no trait.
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

/// The files of another resolver, with an empty one for each that it lacks.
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

    /// A field's options become comments in `locations`, where `ferry init` finds a validation rule's limit.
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
