//! Tests the merging of columns and tensors under the shipped Milvus and KServe policies. With a
//! model of each server, a batched call must get the same answer as a direct call.

use std::path::Path;

use ferry_wire::{Reason, Scan};
use proptest::prelude::*;
use prost_reflect::{DynamicMessage, Value};

use crate::{
    Source,
    describe::warnings,
    tests::batches::{Answer, Batched, at, messages, policy},
};

fn shipped(name: &str) -> Batched {
    let policy = Source::new(
        Path::new(&format!("../../policies/{name}.yaml")).into(),
        Default::default(),
    )
    .read()
    .unwrap();
    Batched::new(&policy)
}

fn list(message: &DynamicMessage, path: &str) -> Vec<Value> {
    at(message, path).as_list().unwrap().to_vec()
}

/// A row's id and its nullable text. The row's vectors are derived from the id.
type Row = (i64, Option<u8>);

/// Returns a Milvus insert request for `rows` in text format. Its float vectors have `dim`
/// dimensions.
fn insert(rows: &[Row], dim: usize) -> String {
    let each = |of: &dyn Fn(&Row) -> String| rows.iter().map(of).collect::<String>();
    format!(
        "num_rows: {} \
         fields_data {{ field_name: 'id' scalars {{ long_data {{ {} }} }} }} \
         fields_data {{ field_name: 't' scalars {{ string_data {{ {} }} }} {} }} \
         fields_data {{ field_name: 'v' vectors {{ dim: {dim} float_vector {{ {} }} }} }} \
         fields_data {{ field_name: 'b' vectors {{ dim: 16 binary_vector: '{}' }} }}",
        rows.len(),
        each(&|(id, _)| format!("data: {id} ")),
        each(&|(_, text)| text.map_or_else(String::new, |text| format!("data: '{text}' "))),
        each(&|(_, text)| format!("valid_data: {} ", text.is_some())),
        each(&|(id, _)| format!("data: {} ", id % 100).repeat(dim)),
        each(&|(id, _)| format!("{:02}", id.rem_euclid(100))),
    )
}

/// Returns the rows of an insert `request`, and asserts that `insert` builds the same request from
/// them.
fn stored(batched: &Batched, request: &DynamicMessage) -> Vec<Row> {
    let columns = messages(request, "fields_data");
    let mut texts = list(&columns[1], "scalars.string_data.data").into_iter();
    let ids = list(&columns[0], "scalars.long_data.data");
    let rows = ids
        .iter()
        .zip(list(&columns[1], "valid_data"))
        .map(|(id, valid)| {
            let mut text = || texts.next().unwrap().as_str().unwrap().parse().unwrap();
            (
                id.as_i64().unwrap(),
                valid.as_bool().unwrap().then(&mut text),
            )
        });
    let rows: Vec<_> = rows.collect();
    let dim = at(&columns[2], "vectors.dim").as_i64().unwrap();
    assert_eq!(*request, batched.request(&insert(&rows, dim as usize)));
    rows
}

/// Returns the model's reply to an insert of `rows`. A row fails if its id is a multiple of 3.
fn inserted(rows: &[Row]) -> String {
    let ids: String = rows.iter().map(|(id, _)| format!("data: {id} ")).collect();
    let index = |(index, (id, _)): (usize, &Row)| match id % 3 {
        0 => format!("err_index: {index} "),
        _ => format!("succ_index: {index} "),
    };
    let indexes: String = rows.iter().enumerate().map(index).collect();
    let count = rows.len();
    format!("status {{}} IDs {{ int_id {{ {ids} }} }} {indexes} insert_cnt: {count} timestamp: 7")
}

/// Returns a KServe request or reply in text format, with two tensors for `rows`: one with `width`
/// numbers per row, and one with a string per row. The last argument is `INPUTS` or `OUTPUTS`.
fn tensors(rows: &[u8], width: usize, raw: bool, (tensors, contents): (&str, &str)) -> String {
    let each = |of: &dyn Fn(&u8) -> String| rows.iter().map(of).collect::<String>();
    let text = |row: &u8| "x".repeat(usize::from(*row % 4));
    let (mut numbers, mut texts, mut rest) = (String::new(), String::new(), String::new());
    if raw {
        let numbers = each(&|row| format!("\\{row:03o}\\000\\000\\000").repeat(width));
        let texts = each(&|row| format!("\\{:03o}\\000\\000\\000{}", row % 4, text(row)));
        rest = format!("{contents}: '{numbers}' {contents}: '{texts}'");
    } else {
        let values = each(&|row| format!("int_contents: {row} ").repeat(width));
        numbers = format!("contents {{ {values} }}");
        texts = format!(
            "contents {{ {} }}",
            each(&|row| format!("bytes_contents: '{}' ", text(row)))
        );
    }
    let len = rows.len();
    format!(
        "model_name: 'm' \
         {tensors} {{ name: 'n' datatype: 'INT32' shape: [{len}, {width}] {numbers} }} \
         {tensors} {{ name: 't' datatype: 'BYTES' shape: [{len}] {texts} }} {rest}"
    )
}

const INPUTS: (&str, &str) = ("inputs", "raw_input_contents");
const OUTPUTS: (&str, &str) = ("outputs", "raw_output_contents");

proptest! {
    #[test]
    #[ignore = "slow"]
    fn columns_are_joined_row_by_row_and_each_caller_gets_the_results_of_its_rows(
        calls in prop::collection::vec((prop::collection::vec(any::<Row>(), 1..4), 1..3_usize), 1..8),
    ) {
        let batched = shipped("milvus");
        let texts: Vec<_> = calls.iter().map(|(rows, dim)| insert(rows, *dim)).collect();
        let (mut all, mut batches) = (Vec::new(), 0);
        let answers = batched.answers(&texts, |request| {
            let rows = stored(&batched, request);
            all.extend_from_slice(&rows);
            batches += 1;
            vec![inserted(&rows)]
        });
        for ((rows, _), answer) in calls.iter().zip(answers) {
            prop_assert_eq!(answer, batched.reply(&inserted(rows)));
        }
        let mut sent: Vec<_> = calls.iter().flat_map(|(rows, _)| rows.clone()).collect();
        sent.sort_unstable();
        all.sort_unstable();
        prop_assert_eq!(all, sent);
        prop_assert!(batches <= 2, "one for each dimension");
    }

    #[test]
    #[ignore = "slow"]
    fn tensors_are_joined_along_their_first_dimension_typed_or_raw(
        calls in prop::collection::vec((prop::collection::vec(any::<u8>(), 1..4), 1..3_usize, any::<bool>()), 1..10),
        raw_reply: bool,
    ) {
        let batched = shipped("kserve");
        let call = |(id, (rows, width, raw)): (usize, &(Vec<u8>, usize, bool))| {
            format!("id: '{id}' {}", tensors(rows, *width, *raw, INPUTS))
        };
        let texts: Vec<_> = calls.iter().enumerate().map(call).collect();
        let mut batches = 0;
        let answers = batched.answers(&texts, |request| {
            let first = &messages(request, "inputs")[0];
            let width = list(first, "shape")[1].as_i64().unwrap() as usize;
            let raw = list(request, "raw_input_contents");
            let rows: Vec<u8> = match raw.first() {
                Some(raw) => raw.as_bytes().unwrap().iter().copied().step_by(4 * width).collect(),
                None => (list(first, "contents.int_contents").iter().step_by(width))
                    .map(|value| value.as_i32().unwrap() as u8)
                    .collect(),
            };
            let mut anonymous = request.clone();
            anonymous.clear_field_by_name("id");
            assert_eq!(anonymous, batched.request(&tensors(&rows, width, !raw.is_empty(), INPUTS)));
            batches += 1;
            vec![format!("id: 'batch' {}", tensors(&rows, 3, raw_reply, OUTPUTS))]
        });
        for (id, ((rows, ..), answer)) in calls.iter().zip(answers).enumerate() {
            let direct = format!("id: '{id}' {}", tensors(rows, 3, raw_reply, OUTPUTS));
            prop_assert_eq!(answer, batched.reply(&direct));
        }
        prop_assert!(batches <= 4, "one for each width and encoding");
    }
}

#[test]
fn a_call_whose_sizes_disagree_with_its_count_goes_alone() {
    let (milvus, sound) = (shipped("milvus"), insert(&[(1, Some(7)), (2, None)], 2));
    assert!(milvus.piece(&sound).is_some());
    for (from, to) in [
        ("num_rows: 2", "num_rows: 1"),
        ("num_rows: 2", ""),
        ("long_data { data: 1", "long_data { data: 1 data: 1"),
        ("long_data { data: 1 data: 2", "long_data {"),
        ("valid_data: false", "valid_data: true"),
        ("valid_data: false", ""),
        ("dim: 2", "dim: 4"),
        ("dim: 16", "dim: 12"),
        ("'0102'", "'01020'"),
        ("num_rows: 2", "num_rows: 2 hash_keys: 1"),
    ] {
        assert!(sound.contains(from), "{from}");
        assert!(
            milvus.piece(&sound.replace(from, to)).is_none(),
            "{from} -> {to}"
        );
    }
    let kserve = shipped("kserve");
    for (raw, from, to) in [
        (false, "[2, 2]", "[1, 4]"),
        (false, "[2, 2]", "[2, 3]"),
        (false, "[2, 2]", "[2, -2]"),
        (false, "shape: [2]", ""),
        (false, "model_name: 'm'", "raw_input_contents: 'x'"),
        (true, "INT32", "INT64"),
        (true, "INT32", "INT4"),
        (true, "xx'", "x'"),
        (true, "model_name: 'm'", "raw_input_contents: 'x'"),
    ] {
        let sound = tensors(&[1, 2], 2, raw, INPUTS);
        assert!(
            sound.contains(from) && kserve.piece(&sound).is_some(),
            "{from}"
        );
        assert!(
            kserve.piece(&sound.replace(from, to)).is_none(),
            "{from} -> {to}"
        );
    }
}

#[test]
fn calls_whose_names_types_or_other_dimensions_differ_have_different_partitions() {
    let (kserve, sound) = (shipped("kserve"), tensors(&[1], 4, true, INPUTS));
    let partition = |text: &str| kserve.piece(text).unwrap().partition().clone();
    for (from, to) in [
        ("'n'", "'o'"),
        ("INT32", "FP32"),
        ("[1, 4]", "[1, 2, 2]"),
        ("'m'", "'l'"),
    ] {
        assert_ne!(
            partition(&sound),
            partition(&sound.replace(from, to)),
            "{to}"
        );
    }
}

#[test]
fn a_reply_without_one_result_for_each_row_is_no_callers_answer() {
    let milvus = shipped("milvus");
    let calls = [insert(&[(1, None)], 1), insert(&[(2, None)], 1)];
    let answers = |reply: &str| milvus.answers(&calls, |_| vec![reply.to_owned()]);
    assert_eq!(
        answers(&inserted(&[(1, None)])),
        [Answer::Unmatched, Answer::Unmatched]
    );
    assert_eq!(
        answers("status { code: 1100 }"),
        [Answer::Bisected, Answer::Bisected]
    );
    let gone = "status { code: 100 reason: 'no such collection' }";
    assert_eq!(answers(gone), [milvus.reply(gone), milvus.reply(gone)]);
}

#[test]
fn each_caller_gets_its_own_uuids() {
    let milvus = shipped("milvus");
    let calls = [insert(&[(1, None)], 1), insert(&[(2, None)], 1)];
    let reply = |ids: &str, count| format!("IDs {{ uuid_id {{ {ids} }} }} insert_cnt: {count}");
    let answers = milvus.answers(&calls, |_| vec![reply("data: 'a' data: 'b'", 2)]);
    let own = ["data: 'a'", "data: 'b'"].map(|id| milvus.reply(&reply(id, 1)));
    assert_eq!(answers, own);
}

#[test]
fn the_errors_of_a_text_embedding_function_unbatch_an_insert() {
    let milvus = shipped("milvus");
    let rules = &milvus.method.plan.shape().unbatch_on;
    for (error, lowers) in [
        ("TextEmbedding function does not support empty text", false),
        (
            "embedding supports up to [160] pieces of data at a time, got [200]",
            true,
        ),
    ] {
        let rule = rules.iter().find(|rule| error.contains(&rule.message));
        assert_eq!(
            rule.map(|rule| rule.lower.is_some()),
            Some(lowers),
            "{error}"
        );
    }
}

#[test]
fn a_policy_that_appends_columns_or_tensors_like_entries_batches_none_of_them() {
    let milvus = "milvus.proto.milvus.MilvusService/Insert, batched_field: fields_data";
    let kserve = "inference.GRPCInferenceService/ModelInfer, batched_field: inputs";
    for (keys, call) in [
        (milvus, insert(&[(1, None)], 1)),
        (kserve, tensors(&[1], 1, false, INPUTS)),
    ] {
        let keys = format!("selector: {keys}, reply: replicate");
        assert!(Batched::of(&keys).piece(&call).is_none());
        assert!(
            warnings(&policy(&keys).unwrap())
                .concat()
                .contains("would corrupt a batch")
        );
    }
}

#[test]
fn no_shipped_policy_has_a_warning() {
    let files = std::fs::read_dir("../../policies")
        .unwrap()
        .map(|file| file.unwrap().path());
    let files: Vec<_> = files
        .filter(|path| path.extension().is_some_and(|it| it == "yaml"))
        .collect();
    assert!(files.len() >= 9);
    for path in files {
        assert_eq!(
            warnings(
                &Source::new(path.clone(), Default::default())
                    .read()
                    .unwrap()
            ),
            [""; 0],
            "{path:?}"
        );
    }
}

fn record(number: u32, payload: Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(number, &payload, &mut out);
    out
}

#[test]
fn tensors_and_dimensions_are_bounded_and_values_are_not() {
    let plan = shipped("kserve").method.plan;
    let scan = |request: Vec<u8>| plan.scan(&request.into()).unwrap();
    let dimensions = record(5, record(3, vec![1; 100_000]));
    let spread = record(5, record(3, vec![1; 1_000])).repeat(100);
    for request in [dimensions, spread, record(5, Vec::new()).repeat(100_000)] {
        assert!(matches!(scan(request), Scan::Alone(Reason::ManyFields, _)));
    }
    let mut shape = vec![1];
    prost::encoding::encode_varint(100_000, &mut shape);
    let texts = record(5, record(8, Vec::new()).repeat(100_000));
    assert!(matches!(
        scan(record(5, [record(3, shape), texts].concat())),
        Scan::Merge(_)
    ));
}
