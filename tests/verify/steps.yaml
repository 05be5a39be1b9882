# A scenario changes `base` as `given` says, and `ferry verify` must then print its `reason` and its `step`.
# After the changes under `then`, which are those that the step asks for, the reason must be gone.
# Each change is a text and its replacement. steps.rs has the server.

base:
  proto: |
    syntax = "proto3";
    package t;
    service Table {
      rpc Put(Row) returns (Done);
      rpc PutAll(Rows) returns (AllDone);
      rpc Get(Key) returns (Found);
      rpc GetAll(Keys) returns (AllFound);
    }
    message Row { string id = 1; string text = 2; }
    message Rows { repeated Row rows = 1; }
    message Done { string id = 1; }
    message AllDone { repeated Done rows = 1; }
    message Key { string id = 1; }
    message Keys { repeated string ids = 1; }
    message Found { string id = 1; string text = 2; }
    message AllFound { repeated Found rows = 1; }
  policy: |
    version: 2
    upstream: {endpoints: ["http://127.0.0.1:1"]}
    descriptors: [rows.proto]
    methods:
      - selector: t.Table/Put
        mode: observe
        call: t.Table/PutAll
        batched_field: rows
        apart_by: [id]
        window: {max_entries: 10}
        reply: {subresponse_field: rows}
      - selector: t.Table/Get
        mode: off
        read: true
        call: t.Table/GetAll
        batched_field: ids
        lift: {fields: {id: ids}}
        window: {max_entries: 11}
        reply:
          subresponse_field: rows
  samples: |
    {"method": "Put", "request": {"id": "{{run}}-a", "text": "one"}}
    {"method": "Put", "request": {"id": "{{run}}-b", "text": "two"}}
    {"method": "Get", "request": {"id": "{{run}}-a"}}
    {"method": "Get", "request": {"id": "{{run}}-b"}}
  flags: --allow-writes --write --atomic PutAll

scenarios:
  # ---- The method was not called.
  - given: {flags: [&no_writes ["--allow-writes ", ""]]}
    reason: "Put: not called: it may write"
    step: add --allow-writes
    then: &with_writes {flags: [["--write", "--allow-writes --write"]]}
  - given: {flags: [*no_writes], policy: [&test_get ["mode: off", "mode: observe"]]}
    reason: "Get: not called: other samples create its records"
    step: add --allow-writes
    then: *with_writes
  - given:
      policy: [["mode: off", "mode: enforce"]]
      samples:
        - &no_read_a ['{"method": "Get", "request": {"id": "{{run}}-a"}}', ""]
        - &no_read_b ['{"method": "Get", "request": {"id": "{{run}}-b"}}', ""]
      flags: [&complete ["--write", "--write --complete"]]
    reason: "Get fails --complete: it is enforced, but has no samples"
    step: add samples for it
    then: &with_read
      samples: [['"two"}}', "\"two\"}}\n{\"method\": \"Get\", \"request\": {\"id\": \"{{run}}-a\"}}"]]

  # ---- Its samples show too little.
  - server: needs_token
    reason: the server refuses its samples
    step: give valid credentials with -H
    then: {flags: [["--write", "--write -H authorization:token"]]}
  - given:
      samples: [['"one"', '"bad"'], ['"two"', '"bad"']]
    reason: every single call failed
    step: correct its samples
    then: &valid_texts {samples: [['"bad"', '"good"']]}
  - given:
      policy: [*test_get]
      samples: [['"Get", "request": {"id": "{{run}}', '"Get", "request": {"id": "other-{{number}}']]
    reason: "Get: observed: the server refuses its samples"
    step: correct its samples
    then: {samples: [["other-{{number}}", "{{run}}"]]}
  - given:
      policy: [*test_get]
      samples:
        - ['"one"}}', '"bad"}, "name": "a"}']
        - ['"Get", "request": {"id": "{{run}}-a', '"Get", "request": {"id": "{{a.id}}']
        - *no_read_b
    reason: its samples need others to succeed first
    step: correct the samples whose replies they use
    then: *valid_texts
  - given:
      samples: [['"one"}}', '"one"}, "metadata": {"idempotency-key": "1"}}'], ['"two"}}', '"two"}, "metadata": {"idempotency-key": "2"}}']]
      policy: [["methods:", "metadata: {other: alone}\nmethods:"]]
    reason: an idempotency key
    step: knows no setting for that
  - given:
      policy: [["mode: observe", "mode: observe\n    unbatchable_if: [{field: text, is: present}]"]]
    reason: they set text, which is under unbatchable_if
    step: add two that do not
    then: {samples: [[', "text": "one"', ""], [', "text": "two"', ""]]}
  - server: creates
    given: {samples: [["{{run}}", "fixed"]]}
    reason: then none succeeds
    step: put {{run}} into its key
    then: &fresh_keys {samples: [["fixed", "{{run}}"]]}
  - given:
      policy: [*test_get]
      samples: [['"one"', '"{{run}}-b"'], *no_read_a]
    reason: then none succeeds
    step: a placeholder that no earlier line has
    then: {samples: [['"id": "{{run}}-b', '"id": "{{run}}-c']]}
  - given:
      samples: [['{"method": "Put", "request": {"id": "{{run}}-b", "text": "two"}}', ""], *no_read_b, ["{{run}}", "fixed"]]
    reason: no trial could show how the server treats batches
    step: add a second valid sample
    then: {samples: [['"one"}}', "\"one\"}}\n{\"method\": \"Put\", \"request\": {\"id\": \"fixed-b\"}}"]]}
  - given: {samples: [["{{run}}", "fixed"]]}
    reason: each id in the samples names an existing record
    step: if this write creates its record, put {{run}} into id
    then: *fresh_keys
  - server: refuses_repeats
    given: {samples: [["{{run}}", "fixed"]], policy: [*test_get]}
    reason: how large a batch may be
    step: put {{run}} into the samples' keys
    then: *fresh_keys
  - given: {samples: [*no_read_a, *no_read_b]}
    reason: whether an accepted batch is stored whole
    step: add a read of what the samples write
    then: *with_read
  - given: {samples: [*no_read_a, *no_read_b], flags: [*complete]}
    reason: whether a refused batch stores anything
    step: add a read for each sample that writes
    then: &with_reads
      samples: [['"two"}}', "\"two\"}}\n{\"method\": \"Get\", \"request\": {\"id\": \"{{run}}-a\"}}\n{\"method\": \"Get\", \"request\": {\"id\": \"{{run}}-b\"}}"]]
  - server: assigns_ids
    given:
      proto: [["message Row { string id = 1; ", "message Row { string owner = 1; "]]
      policy: [&no_conflicts ["apart_by: [id]", "apart_by: []"]]
      samples:
        - ['"Put", "request": {"id": "{{run}}-a"', '"Put", "name": "a", "request": {"owner": "{{run}}-a"']
        - ['"Put", "request": {"id": "{{run}}-b"', '"Put", "name": "b", "request": {"owner": "{{run}}-b"']
        - *no_read_a
        - *no_read_b
      flags: [*complete]
    reason: "Put fails --complete"
    step: add a read of what the samples write
    then:
      samples: [['"two"}}', "\"two\"}}\n{\"method\": \"Get\", \"request\": {\"id\": \"{{a.id}}\"}}\n{\"method\": \"Get\", \"request\": {\"id\": \"{{b.id}}\"}}"]]
  - server: assigns_ids
    given:
      proto:
        - ["message Row { string id = 1; ", "message Row { string owner = 1; "]
        - ["rpc Get(Key)", "rpc Find(Owner) returns (Found);\n  rpc Get(Key)"]
        - ["message Key {", "message Owner { string owner = 1; }\nmessage Key {"]
      policy: [*no_conflicts]
      samples:
        - ['"Put", "request": {"id": "{{run}}-a"', '"Put", "name": "a", "request": {"owner": "{{run}}-a"']
        - ['"Put", "request": {"id": "{{run}}-b"', '"Put", "name": "b", "request": {"owner": "{{run}}-b"']
        - ['"id": "{{run}}-a', '"id": "{{a.id}}']
        - ['"id": "{{run}}-b', '"id": "{{b.id}}']
      flags: [[" --write", ""]]
    reason: no trial can refute on_error.atomic
    step: add such a read
    then:
      samples: [['"two"}}', "\"two\"}}\n{\"method\": \"Find\", \"request\": {\"owner\": \"{{run}}-a\"}}\n{\"method\": \"Find\", \"request\": {\"owner\": \"{{run}}-b\"}}"]]
  - given:
      proto: [["message Found { string id = 1; ", "message Found { "]]
      policy: [*test_get]
      samples: [['"two"', '"one"']]
    reason: since all samples get the same answer
    step: add samples whose answers differ
    then: {samples: [['-b", "text": "one"', '-b", "text": "two"']]}
  - given:
      proto:
        - ["string text = 2; }\nmessage Rows", "string text = 2; repeated string keys = 3; }\nmessage Rows"]
        - ["rpc Put(Row) returns (Done);", ""]
        - ["message Done { string id = 1; }", "message Done { string key = 1; }"]
      policy:
        - &own_selector ["selector: t.Table/Put\n", "selector: t.Table/PutAll\n"]
        - &no_call ["    call: t.Table/PutAll\n", ""]
        - &by_position ["reply: {subresponse_field: rows}", "reply: {subresponse_field: rows, match: position}"]
      samples: &lists [['"Put", "request": {', '"PutAll", "request": {"rows": [{'], ['"one"}}', '"one"}]}}'], ['"two"}}', '"two"}]}}']]
    reason: whether an entry has one part
    step: add a sample with at least two
    then: {samples: [['"one"}', '"one", "keys": ["x", "y"]}']]}

  # ---- A key keeps the samples apart.
  - given:
      policy: [&wrong_key ["mode: observe", "mode: observe\n    entry_key: [text]\n    on_duplicate_key: next_batch"]]
      samples: [['"two"', '"one"']]
    reason: they have the same text, so entry_key keeps them apart
    step: remove entry_key and on_duplicate_key
    then: &no_key {policy: [["    entry_key: [text]\n    on_duplicate_key: next_batch\n", ""]]}
  - given:
      policy: [*wrong_key, ["mode: observe", "mode: observe\n    sort: true"]]
      samples: [['"two"', '"one"']]
    reason: they have the same text, so entry_key keeps them apart
    step: remove entry_key and on_duplicate_key, and also sort,
    then: {policy: [["    sort: true\n    entry_key: [text]\n    on_duplicate_key: next_batch\n", ""]]}
  - given: {policy: [*wrong_key]}
    reason: they have the same text, so entry_key keeps them apart
    step: give each sample its own text, with {{run}} in it
    then: {samples: [['"one"', '"one {{run}}"'], ['"two"', '"two {{run}}"']]}

  # ---- Only the owner knows.
  - given: {policy: [["    apart_by: [id]\n", ""]]}
    reason: you have not confirmed which of its calls can affect each other
    step: --apart-by PutAll=FIELDS
    then: {flags: [["--write", "--write --apart-by PutAll=id"]]}
  - given: {policy: [["mode: observe", "mode: enforce"]], flags: [[" --write", ""]]}
    reason: its rule is incomplete
    step: run verify with --write
    then: {flags: [["--allow-writes", "--allow-writes --write"]]}
  - given: {flags: [[" --atomic PutAll", ""]]}
    reason: you have not confirmed that a batch is one transaction
    step: --atomic PutAll
    then: {flags: [["--write", "--write --atomic PutAll"]]}
  - given:
      policy: [["mode: observe", "mode: observe\n    on_error: {atomic: false}"]]
      flags: [[" --atomic PutAll", ""]]
    reason: a batch is not atomic
    step: knows no setting for that
  - server: has_statuses
    given:
      proto: &statuses
        - ["package t;", "package t;\nmessage Status { int32 code = 1; string message = 2; }"]
        - ["message AllDone { repeated Done rows = 1; }", "message Part { string id = 1; Status status = 2; }\nmessage AllDone { repeated Part rows = 1; }"]
      policy: [["reply: {subresponse_field: rows}", "reply: {subresponse_field: rows, status_field: status, status: {ok: [0], else: same}}"]]
    reason: you have not confirmed that a batch stores its other entries
    step: --independent PutAll
    then: {flags: [["--write", "--write --independent PutAll"]]}
  - server: has_statuses
    given:
      proto: *statuses
      policy: [["reply: {subresponse_field: rows}", "reply: {subresponse_field: rows, status_field: status, status: {ok: [0], else: same}, independent: false}"]]
    reason: a refused entry can undo writes that get OK
    step: knows no setting for that
  - given:
      proto: [&flag ["repeated Done rows = 1;", "repeated Done rows = 1; bool held = 2;"]]
    reason: you have not said whether a batch can report a refused entry in held
    step: --refusals PutAll=none
    then: {flags: [["--write", "--write --refusals PutAll=none"]]}
  - given:
      proto: [*flag]
      policy: [["mode: observe", "mode: enforce"]]
      flags: [["--write", "--write --refusals PutAll=held:true"]]
    reason: the trials refute what was said about refusals
    step: correct your answer to --refusals
    then: {flags: [["held:true", "held:false"]]}
  - given:
      proto: [["repeated Done rows = 1;", "repeated Done rows = 1; string shard = 2;"]]
      flags: [["--write", "--write --refusals PutAll=shard:blue"]]
    reason: "Put: observed: verify cannot write"
    step: name it under reply.errors
    then:
      flags: [["--refusals PutAll=shard:blue", "--refusals PutAll=none"]]
      policy: [["reply: {subresponse_field: rows}", "reply: {subresponse_field: rows, errors: [{field: shard, ok: ['', blue]}]}"]]
  - given:
      proto: [["message Done { string id = 1; }", "message Done { int64 position = 1; }"]]
    reason: whether parts follow the order of the entries
    step: promise that with --in-order
    then: {flags: [["--write", "--write --in-order PutAll"]]}
  - server: assigns_ids
    given:
      proto: &assigned_id [["string text = 2; }\nmessage Rows", "string text = 2; string owner = 3; }\nmessage Rows"], ["rpc Get(Key)", "rpc Get(Owner)"], ["message Key {", "message Owner { string owner = 1; }\nmessage Key {"]]
      policy:
        - &by_assigned_id ["reply: {subresponse_field: rows}", "reply: {subresponse_field: rows, match: {key: {id: id}}}"]
        - ["mode: observe", "mode: observe\n    unbatchable_if: [{field: id, is: empty}]"]
        - &no_get ["  - selector: t.Table/Get\n    mode: off\n    read: true\n    call: t.Table/GetAll\n    batched_field: ids\n    lift: {fields: {id: ids}}\n    window: {max_entries: 11}\n    reply:\n      subresponse_field: rows\n", ""]
      samples: &owners [['"id"', '"owner"']]
    reason: they lack id
    step: remove that condition if the server assigns it
    then: {policy: [["    unbatchable_if: [{field: id, is: empty}]\n", ""]]}
  - server: assigns_ids
    given: {proto: *assigned_id, policy: [*by_assigned_id, *no_get], samples: *owners}
    reason: the key of reply.match does not find the parts
    step: "write `match: position` under reply"
    then: {policy: [["{key: {id: id}}", "position"]]}
  # ---- A field may differ in a batch.
  - given:
      proto: [["message Found { string id = 1;", "message Found { string source = 3; string id = 1;"]]
      policy: [*test_get]
    reason: reply.source differs from that of a single call
    step: pass --ignore source
    then: {flags: [["--write", "--write --ignore source"]]}
  - given:
      proto: [["message Found { string id = 1;", "message Found { int32 price = 3; string id = 1;"]]
      policy: [*test_get]
    reason: reply.price differs from that of a single call
    step: set window.max_entries to 7
    then: {policy: [["max_entries: 11", "max_entries: 7"]]}
  - server: garbles_large_batches
    reason: "a batch of 10 valid calls: the stored records differ"
    step: if you know that the server treats batches above some size differently
    then: {policy: [["max_entries: 10", "max_entries: 8"]]}
  - given:
      proto: [&hits ["message Found { string id = 1;", "message Found { int64 hits = 3; string id = 1;"]]
      policy: [*test_get]
    reason: whether it is a read
    step: pass --ignore hits
    then: {flags: [["--write", "--write --ignore hits"]]}
  - given:
      proto: [*hits]
      policy:
        - *test_get
        - ["    call: t.Table/GetAll\n    batched_field: ids\n    lift: {fields: {id: ids}}\n", ""]
        - ["    reply:\n      subresponse_field: rows\n", ""]
    reason: "observed: one sample was sent twice, and the answers differ"
    step: pass --ignore hits
    then: {flags: [["--write", "--write --ignore hits"]]}
  - given:
      proto:
        - ["rpc Put(Row) returns (Done)", "rpc Put(Row) returns (Receipt)"]
        - ["message Done {", "message Receipt { string id = 1; string region = 2; }\nmessage Done {"]
    reason: whether callers need region, which no policy can supply
    step: add it to reply.lacks
    then: {policy: [["{subresponse_field: rows", "{lacks: [region], subresponse_field: rows"]]}
  - given:
      proto:
        - ["rpc Put(Row) returns (Done)", "rpc Put(Row) returns (Receipt)"]
        - ["message Done {", "message Receipt { string id = 1; string region = 2; }\nmessage Done {"]
      policy: [["mode: observe", "mode: enforce"], *by_position]
      flags: [["--write", "--strict"]]
    reason: its rule is incomplete
    step: --lacks Put=region
    then: {flags: [["--strict", "--write --lacks Put=region"]]}
  - given:
      proto: [["repeated Done rows = 1;", "repeated Done rows = 1; int64 total = 2;"]]
      policy: &own_batches [*own_selector, *no_call]
      samples: *lists
    reason: whether each caller gets its own total
    step: pass --ignore total
    then: {flags: [["--write", "--write --ignore total"]]}
  - given:
      proto: [["repeated Row rows = 1;", "repeated Row rows = 1; bool atomic = 2;"]]
      policy: *own_batches
      samples: *lists
    reason: whether calls that set atomic affect each other
    step: "add {field: atomic, is: present} to unbatchable_if"
    then: {policy: [["batched_field: rows", "batched_field: rows\n    unbatchable_if: [{field: atomic, is: present}]"]]}

  # ---- The rule needs other settings.
  - given:
      policy: [["    window: {max_entries: 10}\n", ""]]
      flags: [["--write", "--strict"]]
    reason: "Put fails: a batch of 13 entries gets RESOURCE_EXHAUSTED"
    step: "write window: {max_entries: 12} in its rule"
    then: {policy: [["batched_field: rows", "batched_field: rows\n    window: {max_entries: 12}"]]}
  - given: {policy: [["max_entries: 10", "max_entries: 50"]]}
    reason: window.max_entries does not fit the server
    step: remove window.max_entries from its rule
    then: {policy: [["    window: {max_entries: 50}\n", ""]]}
  - server: reverses_parts
    given: {policy: [*by_position]}
    reason: reply.match does not fit the server
    step: remove reply.match from its rule
    then: {policy: [[", match: position", ""]]}
  - server: ignores_old_form
    given:
      proto: [&old_form ["repeated Row rows = 1;", "repeated Row rows = 1; string id = 2; string text = 3;"]]
      policy:
        - *own_selector
        - ["    call: t.Table/PutAll\n", "    lift: {fields: {id: id, text: text}}\n"]
      samples: *lists
      flags: [["--write", "--strict"]]
    reason: the server refuses or ignores the legacy form
    step: remove or correct the lift
    then: {policy: [["    lift: {fields: {id: id, text: text}}\n", ""]]}
  - given:
      proto: [*old_form]
      policy:
        - *own_selector
        - ["    call: t.Table/PutAll\n", "    lift: {fields: {id: id, text: text}}\n"]
      samples: [['"Put"', '"PutAll"'], *no_read_a, *no_read_b]
      flags: [["--write", "--complete"]]
    reason: whether the server treats both forms alike
    step: and a read of what they write
    then: *with_read

  # ---- The server cannot take these batches.
  - {server: has_stubs, reason: a batch of two valid calls fails with UNIMPLEMENTED, step: knows no setting for that}
  - {server: replaces_all, reason: the method replaces a whole list, step: knows no setting for that}
  - {server: keeps_earlier, reason: the server keeps a part of that batch, step: knows no setting for that}
  - {server: crashes, reason: which may also follow a commit, step: knows no setting for that}
  - {server: garbles, reason: the stored records differ, step: knows no setting for that}
