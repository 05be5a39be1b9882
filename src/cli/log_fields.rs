//! Formats the message and the fields of a line in the text log, so that text from a server or a
//! client cannot pose as another line, or control the terminal.

use std::fmt;

use ferry_base::printable::printable_lines;
use tracing_subscriber::{
    field::RecordFields,
    fmt::{
        FormatFields,
        format::{DefaultFields, Writer},
    },
};

/// The default format, with control characters escaped. Further lines of a message are indented, so
/// only ferry's own records begin at the margin.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable_lines(&text).replace('\n', "\n  "))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use super::*;

    #[test]
    fn a_field_cannot_begin_a_line_or_move_the_cursor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .fmt_fields(EscapedFields)
            .with_writer(Arc::new(file.reopen().unwrap()));
        let cause = "bye\x1b[2K\r\nERROR forged";
        tracing::subscriber::with_default(log.finish(), || tracing::warn!(%cause, "closed"));
        let logged = fs::read_to_string(file.path()).unwrap();
        let escaped = "closed cause=bye\\u001b[2K\\r\n  ERROR forged\n";
        assert!(logged.ends_with(escaped), "{logged}");
    }
}
