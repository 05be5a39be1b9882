//! Tests the samples' placeholders and limits, and their conversion between JSON and protobuf.

use ferry_policy::Descriptors;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde_json::{Value, json};

use super::{
    file::{MAX_LINES, read_lines},
    message::{from_json, plain_integers, to_json},
    run::{Placeholders, Run},
    template::{MAX_NESTING, placeholder_warning, spell_out},
};

fn request_of(selector: &str) -> MessageDescriptor {
    Descriptors::of(&[], None)
        .unwrap()
        .method(selector)
        .unwrap()
        .input()
}

#[test]
fn uuids_are_new_unless_they_have_one_name() {
    let mut template = json!([
        "{{uuid}}",
        "{{uuid}}",
        "{{uuid:a}}",
        "{{uuid:a}}",
        "{{n}}",
        "{{number}}"
    ]);
    spell_out(&mut template, "1");
    let [mut run, mut next] = [Run::fresh(), Run::fresh()];
    let [mut one, mut other] = [
        run.expand(&template).unwrap(),
        next.expand(&template).unwrap(),
    ];
    assert!(
        one[0] != one[1] && one[2] == one[3] && one[2] != other[2] && one[4] == one[5],
        "{one}"
    );
    assert!(
        one[0]
            .as_str()
            .unwrap()
            .split('-')
            .map(str::len)
            .eq([8, 4, 4, 4, 12])
    );
    run.mask(&mut one);
    next.mask(&mut other);
    assert_eq!(one, other);
}

#[test]
fn a_load_has_the_same_placeholders() {
    let load = Placeholders::fresh();
    let call = |number| {
        serde_json::from_str::<Value>(
            &load
                .fill(
                    r#"[{{n}}, "{{base64:k{{n}}}}", "{{uuid}}", "{{run}}"]"#,
                    number,
                )
                .unwrap(),
        )
        .unwrap()
    };
    assert_eq!((&call(7)[0], &call(7)[1]), (&json!(7), &json!("azc=")));
    assert!(call(7)[2] != call(8)[2] && call(7)[3] == call(8)[3]);
}

#[test]
fn only_an_unknown_placeholder_gets_a_warning() {
    for text in ["{{rnu}}", "{{ run }}", "{{base64:{{UUID}}}}", "{{a.id}}"] {
        assert!(placeholder_warning(text, false).is_some(), "{text}");
    }
    for text in [
        "{{n}}-{{uuid}}",
        "{{braces}}name}}",
        "{{a.id}}",
        r#"{"a":{"b":{{n}}}}"#,
    ] {
        assert_eq!(placeholder_warning(text, true), None);
    }
}

#[test]
fn placeholders_nest_up_to_a_limit() {
    let nested = |depth| {
        Run::fresh().expand(&json!(
            "{{base64:".repeat(depth) + "a" + &"}}".repeat(depth)
        ))
    };
    assert!(nested(MAX_NESTING).is_ok());
    assert!(nested(MAX_NESTING + 1).is_err() && nested(100_000).is_err());
}

#[test]
fn files_have_any_line_ends_and_a_limit() {
    let read = |text: String| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        read_lines(file.path(), Some("Get"))
            .map(|lines| Vec::from_iter(lines.iter().map(|(number, _)| *number)))
    };
    for end in ["\n", "\r\n", "\r"] {
        assert_eq!(read(["\u{feff}{}", "", "{}"].join(end)).unwrap(), [1, 3]);
    }
    assert!(
        read("{}\n".repeat(MAX_LINES + 1))
            .unwrap_err()
            .to_string()
            .contains("at most 10000")
    );
}

#[test]
fn fields_that_the_descriptors_lack_are_replayed() {
    let kind = request_of("milvus.proto.milvus.MilvusService/Insert");
    // The request, its base and its column each have a field 15, which the descriptors lack.
    let message = b"\x0a\x02\x78\x01\x1a\x01c\x2a\x04\x08\x05\x78\x02\x78\x03";
    let json = to_json(message, &kind);
    assert_eq!(
        json["fields_data"][0],
        json!({"type": "Int64", "(unknown fields)": "eAI="})
    );
    let decoded = |bytes: &[u8]| DynamicMessage::decode(kind.clone(), bytes).unwrap();
    assert_eq!(decoded(&from_json(&json, &kind).unwrap()), decoded(message));
    assert_eq!(from_json(&to_json(b"\xff", &kind), &kind).unwrap(), b"\xff");
}

#[test]
fn a_float_stands_for_an_integer() {
    let mut request = json!({"numRows": 1.0, "fields_data": [{"type": 5.0, "field_name": "1.0", "field_id": "2.0"}]});
    plain_integers(
        &mut request,
        &request_of("milvus.proto.milvus.MilvusService/Insert"),
    );
    assert_eq!(
        request,
        json!({"numRows": 1, "fields_data": [{"type": 5, "field_name": "1.0", "field_id": "2"}]})
    );
}

#[test]
fn an_export_takes_standard_json_and_bytes() {
    let kind = request_of("opentelemetry.proto.collector.trace.v1.TraceService/Export");
    let expected = b"\x0a\x10\x12\x0e\x12\x0c\x12\x08abcdefgh\x30\x02";
    for id in ["6162636465666768", "YWJjZGVmZ2g="] {
        let export = json!({"resourceSpans": [{"scopeSpans": [{"spans": [{"spanId": id, "kind": "SPAN_KIND_SERVER"}]}]}]});
        assert_eq!(from_json(&export, &kind).unwrap(), expected);
    }
    assert_eq!(
        from_json(&to_json(expected, &kind), &kind).unwrap(),
        expected
    );
}
