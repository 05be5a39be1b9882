//! One item of `methods` while it is being written.

/// The width at which comments wrap.
const COLUMNS: usize = 100;

/// The keys of a method, with comments.
#[derive(Clone, Debug, Default)]
pub(super) struct Draft {
    lines: Vec<Line>,
    /// Why it needs a person's look before it is enforced.
    pub(super) doubts: Vec<String>,
}

#[derive(Clone, Debug)]
enum Line {
    Comment(String),
    Key(&'static str, String),
}

impl Draft {
    /// Adds `key`, which begins with `reply.` if it belongs there.
    pub(super) fn key(mut self, key: &'static str, value: impl Into<String>) -> Self {
        self.lines.push(Line::Key(key, value.into()));
        self
    }

    pub(super) fn value_of(&self, key: &str) -> Option<&str> {
        self.lines.iter().find_map(|line| match line {
            Line::Key(own, value) if *own == key => Some(&**value),
            _ => None,
        })
    }

    /// Adds a comment on the next key.
    pub(super) fn comment(mut self, text: impl Into<String>) -> Self {
        self.lines.push(Line::Comment(text.into()));
        self
    }

    pub(super) fn doubt(mut self, text: impl Into<String>) -> Self {
        self.doubts.push(text.into());
        self
    }

    /// Marks a read, which the descriptors declare or only its name suggests.
    pub(super) fn read(self, is_declared: bool) -> Self {
        if is_declared {
            let why = "The descriptors declare that it changes nothing.";
            return self.comment(why).key("read", "true").key("audit", "true");
        }
        let why = "By its name it is a read, so ferry resends calls that a batch did not answer.";
        let next = "ferry guessed from the name that this method changes nothing. If so, remove the next \
                    line, so that identical calls are sent once. If not, remove `read`.";
        self.comment(why)
            .key("read", "true")
            .comment(next)
            .key("deduplicate", "false")
    }

    /// Adds `unbatchable_if` for these fields and their states, unless there are none.
    pub(super) fn unbatchable_if(self, conditions: &[(String, &str)]) -> Self {
        let conditions = conditions.iter();
        let all = conditions.map(|(field, is)| format!("{{field: {field}, is: {is}}}"));
        match all.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => self,
            all => self.key("unbatchable_if", format!("[{all}]")),
        }
    }

    /// The item for `selector`, below the `notes` on it.
    pub(super) fn yaml(&self, selector: &str, mode: &str, notes: &[String]) -> String {
        let mut own: String = notes.iter().map(|note| comment(note, "  ")).collect();
        own += &format!("  - selector: {selector}\n    mode: {mode}\n");
        let (mut reply, mut comments) = (String::new(), Vec::new());
        for line in &self.lines {
            let (key, value) = match line {
                Line::Comment(text) => {
                    comments.push(text);
                    continue;
                }
                Line::Key(key, value) => (key, value),
            };
            let (to, indent, key) = match key.strip_prefix("reply.") {
                Some(key) => (&mut reply, "      ", key),
                None => (&mut own, "    ", *key),
            };
            to.extend(comments.drain(..).map(|text| comment(text, indent)));
            *to += &format!("{indent}{key}: {value}\n");
        }
        match reply.is_empty() {
            true => own,
            false => format!("{own}    reply:\n{reply}"),
        }
    }
}

/// `text` as comment lines.
fn comment(text: &str, indent: &str) -> String {
    let mut lines = vec![format!("{indent}#")];
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => *line += &format!(" {word}"),
            _ => lines.push(format!("{indent}# {word}")),
        }
    }
    lines.join("\n") + "\n"
}
