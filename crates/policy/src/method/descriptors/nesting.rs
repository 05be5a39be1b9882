//! Limits the nesting depth and the length of .proto files, before `files.rs` passes them to the
//! compiler. The compiler recurses for each level, and needs kilobytes of memory for each
//! statement.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
    rc::Rc,
};

use protox::{
    Error,
    file::{File, FileResolver, IncludeFileResolver},
};

/// The most levels of nesting, summed over messages, an option's value and an option's dotted name.
/// It is also the longest chain of imports.
const DEPTH_MAX: usize = 64;
/// The most statements in a file and its imports. Each item of a list counts as one.
const STATEMENTS_MAX: usize = 100_000;

/// Resolves the .proto files below a folder, and rejects those that exceed the bounds. The second
/// field counts statements, and is shared by all folders of one compilation.
pub(super) struct ShallowFiles(pub(super) PathBuf, pub(super) Rc<Cell<usize>>);

impl ShallowFiles {
    fn all(&self) -> IncludeFileResolver {
        IncludeFileResolver::new(self.0.clone())
    }
}

impl FileResolver for ShallowFiles {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        self.all().resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, Error> {
        let path = self.0.join(name);
        // Ignore a read error here. The compiler's own resolver reports it below.
        let text = path.is_file().then(|| fs::read(&path).ok()).flatten();
        let text = text.unwrap_or_default();
        let Some(statements) = statements(&text) else {
            return Err(Error::new(TooDeep(name.to_owned(), "messages or options")));
        };
        self.1.set(self.1.get() + statements);
        if self.1.get() > STATEMENTS_MAX {
            return Err(Error::new(TooLong));
        }
        // protoc accepts a byte order mark, and Latin-1 in comments, but protox does not.
        match text.strip_prefix(b"\xef\xbb\xbf") {
            Some(text) => File::from_source(name, &String::from_utf8_lossy(text)),
            None if str::from_utf8(&text).is_err() => {
                File::from_source(name, &String::from_utf8_lossy(&text))
            }
            None => self.all().open_file(name),
        }
    }
}

/// Wraps a resolver, and rejects a file at the end of a chain of more than `DEPTH_MAX` imports.
pub(super) struct ShallowImports<R> {
    files: R,
    /// For each imported file, the length of the chain of imports that leads to it. The compiler
    /// opens files depth first, so the latest file to import it is the one for which it is opened.
    depths: RefCell<HashMap<String, usize>>,
}

impl<R> ShallowImports<R> {
    pub(super) fn of(files: R) -> Self {
        let depths = RefCell::default();
        Self { files, depths }
    }
}

impl<R: FileResolver> FileResolver for ShallowImports<R> {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        self.files.resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, Error> {
        let mut depths = self.depths.borrow_mut();
        let depth = depths.get(name).copied().unwrap_or(0);
        if depth > DEPTH_MAX {
            return Err(Error::new(TooDeep(name.to_owned(), "imports")));
        }
        let file = self.files.open_file(name)?;
        let imports = file.file_descriptor_proto().dependency.iter();
        depths.extend(imports.map(|import| (import.clone(), depth + 1)));
        Ok(file)
    }
}

#[derive(thiserror::Error)]
#[error("{0}: {1} nest more than {DEPTH_MAX} levels deep")]
struct TooDeep(String, &'static str);

/// Prints the plain message, because compiler errors are shown in their `Debug` form.
impl std::fmt::Debug for TooDeep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

#[derive(thiserror::Error)]
#[error("must have at most {STATEMENTS_MAX} statements with its imports; leave unused ones out")]
struct TooLong;

impl std::fmt::Debug for TooLong {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// Counts the statements in `text`, outside comments and strings. Returns `None` if the open
/// brackets and the dots of a name together exceed `DEPTH_MAX`.
fn statements(mut text: &[u8]) -> Option<usize> {
    let mut statements = 0;
    let (mut brackets, mut dots) = (0_usize, 0);
    while let [first, rest @ ..] = text {
        text = rest;
        statements += usize::from(matches!(first, b';' | b',' | b'{' | b'['));
        match (first, rest) {
            (b'/', [b'/', ..]) | (b'#', _) => text = after(rest, b"\n"),
            (b'/', [b'*', rest @ ..]) => text = after(rest, b"*/"),
            (b'"' | b'\'', _) => text = after_string(rest, *first),
            (b'{' | b'[' | b'<', _) => (brackets, dots) = (brackets + 1, 0),
            (b'}' | b']' | b'>', _) => (brackets, dots) = (brackets.saturating_sub(1), 0),
            (b';' | b',' | b'=' | b':', _) => dots = 0,
            (b'.', _) => dots += 1,
            _ => {}
        }
        if brackets + dots > DEPTH_MAX {
            return None;
        }
    }
    Some(statements)
}

fn after<'a>(text: &'a [u8], end: &[u8]) -> &'a [u8] {
    let found = text.windows(end.len()).position(|window| window == end);
    found.map_or(&[], |at| &text[at + end.len()..])
}

fn after_string(mut text: &[u8], quote: u8) -> &[u8] {
    loop {
        text = match text {
            [b'\\', _, rest @ ..] => rest,
            [end, rest @ ..] if *end == quote || *end == b'\n' => return rest,
            [_, rest @ ..] => rest,
            [] => return text,
        };
    }
}

#[cfg(test)]
mod tests {
    use crate::sections::Policy;

    /// Loads a policy whose request has a field of the type `C0`, which `types` defines.
    fn load(types: &str) -> Result<Policy, String> {
        load_beside(types, [])
    }

    fn load_beside(
        types: &str,
        files: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Policy, String> {
        let home = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(home.path().join(name), text).unwrap();
        }
        let proto = format!(
            "syntax = 'proto3'; package s; import 'google/protobuf/descriptor.proto';
             service O {{ rpc P(A) returns (R); rpc Q(B) returns (R); }}
             message A {{ C0 c = 1; }} message R {{}} message B {{ repeated A a = 1; }} {types}"
        );
        std::fs::write(home.path().join("s.proto"), proto).unwrap();
        let policy = "version: 2\nupstream: {endpoints: ['http://127.0.0.1:1']}\n\
                      descriptors: [s.proto]\n\
                      methods: [{selector: s.O/P, call: s.O/Q, batched_field: a, mode: observe}]\n";
        Policy::load(policy, &home.path().join("p.yaml")).map_err(|faults| faults.to_string())
    }

    #[test]
    fn statements_are_bounded_across_imports() {
        let half = "enum E { A = 0; ".to_owned() + &";".repeat(60_000) + "}";
        let own = format!("import 'a.proto'; message C0 {{}} {half}");
        let error = load_beside(&own, [("a.proto".into(), half)]).unwrap_err();
        assert!(error.contains("at most 100000 statements"), "{error}");
    }

    #[test]
    fn a_long_chain_of_messages_needs_no_deep_stack() {
        let link = |n| format!("message C{n} {{ C{} c = 1; }}\n", n + 1);
        let chain: String = (0..5_000).map(link).collect();
        load(&(chain + "message C5000 {}")).unwrap();
    }

    #[test]
    fn a_long_chain_of_imports_is_refused() {
        let chain = |last: usize| {
            let file = |n| {
                let import = format!("import public '{}.proto';", n + 1);
                let text = if n == last { "" } else { &import };
                (format!("{n}.proto"), format!("syntax = 'proto3'; {text}"))
            };
            load_beside("import '1.proto'; message C0 {}", (1..=last).map(file))
        };
        chain(64).unwrap();
        let told = chain(5_000).unwrap_err();
        assert!(told.contains("imports nest more than 64 levels"), "{told}");
    }

    #[test]
    fn deep_messages_and_options_are_refused_and_those_within_the_bound_load() {
        let option = "message C0 { C0 c = 1; int32 n = 2; }
                      extend google.protobuf.FileOptions { C0 o = 5000; } option (o)";
        let shapes = |n: usize| {
            [
                "message C0 {".repeat(n) + &"}".repeat(n),
                format!("{option} = {{ {}{} }};", "c {".repeat(n), "}".repeat(n)),
                format!("{option} = {{ {}{} }};", "c <".repeat(n), ">".repeat(n)),
                format!("{option}{}.n = 1;", ".c".repeat(n)),
            ]
        };
        for types in shapes(20_000) {
            let told = load(&types).unwrap_err();
            assert!(told.contains("more than 64 levels deep"), "{told}");
        }
        // The compiler has a lower bound for messages, which it checks after parsing.
        for types in shapes(63).into_iter().skip(1).chain(shapes(30)) {
            load(&types).unwrap();
        }
        let brackets = "{".repeat(100);
        let quoted = format!("option go_package = '\\'{brackets}';");
        load(&format!(
            "message C0 {{}} {quoted} /* {brackets} */ // {brackets}"
        ))
        .unwrap();
    }
}
