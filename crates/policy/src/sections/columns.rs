//! Declares and reads `columns` and `reply.columns`, for `method.rs` and `reply.rs`. These settings
//! say where the rows are in a message that stores its data by column.

use crate::yaml::{At, Found, Keys, Position, Section, Takes::*, key};

pub(super) static COLUMNS: Keys = Keys::new(&[
    key("count", Texts)
        .unset("the length of the first column")
        .example("[num_rows]")
        .help("The fields that hold the number of rows."),
    key("values", Maps(&VALUES_OF))
        .required("name its fields by dotted path")
        .example("[{field: columns.data}]")
        .help("The fields that hold the rows' values."),
    key("valid", Texts)
        .unset("every row has a value")
        .example("[columns.valid_data]")
        .help("A column's lists of flags, one for each row: it has values only for the true ones."),
    key("largest", Texts)
        .example("[columns.sparse.dim]")
        .help("Integers that may differ within a batch, which carries the largest."),
]);

pub(super) static REPLY_COLUMNS: Keys = Keys::new(&[
    key("count", Texts)
        .example("[insert_cnt]")
        .help("The fields that hold the number of rows."),
    key("values", Maps(&VALUES_OF))
        .example("[{field: ids.data}]")
        .help("The fields that hold the rows' values."),
    key("indexes", Texts).example("[succ_index]").help(
        "Lists of row positions. Each caller gets those of its own rows, counted from its first.",
    ),
]);

static VALUES_OF: Keys = Keys::new(&[
    key("field", Text)
        .required("name the field by dotted path")
        .example("columns.data")
        .help("A list or a field of bytes, by dotted path. The path through a map has the step `value`."),
    key("width", Text)
        .unset("one value per row")
        .example("columns.dim")
        .help("The field that says how many values one row has."),
    key("bits", Count(65_535))
        .unset("required for a field of bytes")
        .example("16")
        .help("The size of one value in a field of bytes."),
]);

/// The `columns` section of a rule or of its `reply`, as written in the file.
#[derive(Clone, Debug)]
pub(crate) struct ColumnsFile {
    /// The section's path in the policy, for error messages.
    pub(crate) path: String,
    pub(crate) at: Position,
    pub(crate) count: Vec<At<String>>,
    pub(crate) values: Vec<ValuesFile>,
    pub(crate) valid: Vec<At<String>>,
    pub(crate) largest: Vec<At<String>>,
    pub(crate) indexes: Vec<At<String>>,
}

/// One item of `columns.values`.
#[derive(Clone, Debug)]
pub(crate) struct ValuesFile {
    pub(crate) field: At<String>,
    pub(crate) width: Option<At<String>>,
    pub(crate) bits: Option<u64>,
}

/// Reads the `columns` section of `holder`, which is a rule or its `reply`. Only a rule's section
/// has `valid` and `largest`, and only a reply's has `indexes`.
pub(super) fn read(holder: &Section<'_>, found: &mut Found) -> Option<ColumnsFile> {
    let columns = holder.section("columns", found)?;
    let has = |name: &str| columns.keys.names().any(|key| key == name);
    let values = columns.maps("values", found, |values, found| {
        Some(ValuesFile {
            width: values.text("width", found),
            bits: values.written_count("bits", found),
            field: values.text("field", found)?,
        })
    });
    let valid = has("valid").then(|| columns.texts("valid", found));
    let largest = has("largest").then(|| columns.texts("largest", found));
    let indexes = has("indexes").then(|| columns.texts("indexes", found));
    Some(ColumnsFile {
        count: columns.texts("count", found).unwrap_or_default(),
        values,
        valid: valid.flatten().unwrap_or_default(),
        largest: largest.flatten().unwrap_or_default(),
        indexes: indexes.flatten().unwrap_or_default(),
        at: columns.at,
        path: columns.path,
    })
}
