//! Which fields of an entry a test of atomicity has left out.

use super::*;

/// The untried fields of a row with these `fields`, if its id and the value at `tried` were spoiled.
fn untried(fields: &str, tried: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let proto = format!(
        "syntax = 'proto3'; package s; import 'google/protobuf/timestamp.proto';
         service S {{ rpc Put(Rows) returns (Done); }} message Done {{}}
         message Rows {{ repeated Row rows = 1; string table = 2; }}
         message Row {{ string id = 1; {fields} }}
         enum Size {{ SMALL = 0; LARGE = 1; }} message Flags {{ bool hidden = 1; }}
         message Place {{ string zip_code = 1; string city = 2; }}"
    );
    std::fs::write(home.path().join("s.proto"), proto).unwrap();
    let yaml = "version: 1\nupstream: db:1\ndescriptors: s.proto\n\
                methods: [{selector: s.S/Put, batched_field: rows}]";
    let policy = Policy::load(yaml, &home.path().join("p.yaml")).unwrap();
    let descriptors = Descriptors::of(&[home.path().join("s.proto")], None).unwrap();
    let service = descriptors.own_services().remove(0);
    let method = service.methods().next().unwrap();
    let tried = ["id", tried].map(|field| format!("/rows/0/{field}"));
    untried_fields(&method, &policy.methods[0].plan, &tried).join(", ")
}

#[test]
fn each_field_that_can_be_invalid_needs_a_trial() {
    for (fields, tried, expected) in [
        ("string title = 2;", "title", ""),
        ("string title = 2;", "", "rows.title"),
        ("Place place = 2;", "place/zipCode", "rows.place.city"),
        ("Row parent = 2;", "", "rows.parent"),
        ("Size size = 2;", "size", "rows.size"),
        ("google.protobuf.Timestamp due = 2;", "due", "rows.due"),
        ("google.protobuf.Timestamp created_at = 2;", "", ""),
        ("string version = 2;", "", "rows.version"),
        (
            "int64 version = 2; string etag = 3; Flags flags = 4;",
            "",
            "",
        ),
    ] {
        assert_eq!(untried(fields, tried), expected, "{fields}");
    }
}
