# yaml-language-server: $schema=schema.json
# ferry in front of a Bazel remote cache: the small blob calls of many actions leave as one.
#
#   ferry proxy --policy bazel-cache.yaml --upstream http://127.0.0.1:50051
#
# Point clients at 127.0.0.1:50050. ByteStream, the action cache and execution are
# forwarded unchanged. See docs/bazel-cache.md.
version: 1

listen:
  - address: 127.0.0.1:50050
admin: {address: 127.0.0.1:9901}

upstream:
  endpoints: [http://127.0.0.1:50051]
  # Blobs are addressed by their content, so a client may repeat any of these calls.
  idempotent:
    - build.bazel.remote.execution.v2.Capabilities/*
    - build.bazel.remote.execution.v2.ContentAddressableStorage/*
    - build.bazel.remote.execution.v2.ActionCache/GetActionResult
    - google.bytestream.ByteStream/*

metadata:
  # It names the action, so it differs from call to call. A batch does not carry it.
  ignore: [build.bazel.remote.execution.v2.requestmetadata-bin]
  # Credentials and every --remote_header are passed on, and are equal within a batch.
  other: identity

# The API promises no order of results, so ferry matches them by digest. The key is the hash
# without the size, because BuildGrid answers only the first of two digests with one hash.
methods:
  - selector: build.bazel.remote.execution.v2.ContentAddressableStorage/BatchUpdateBlobs
    batched_field: requests
    reply:
      subresponse_field: responses
      match: {key: {digest.hash: digest.hash}}
    # Well within the 4 MiB that servers accept by default.
    window: {max_entries: 500, max_bytes: 1MiB}

  - selector: build.bazel.remote.execution.v2.ContentAddressableStorage/BatchReadBlobs
    read: true
    batched_field: digests
    reply:
      subresponse_field: responses
      match: {key: {hash: digest.hash}}
      missing: alone
    window: {max_entries: 500}

  # The reply lists only the blobs that are absent: an entry with no part is in the cache.
  - selector: build.bazel.remote.execution.v2.ContentAddressableStorage/FindMissingBlobs
    read: true
    batched_field: blob_digests
    reply:
      subresponse_field: missing_blob_digests
      match: {key: {hash: hash}}
    window: {max_entries: 2000}
