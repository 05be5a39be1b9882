# A recipe for SpiceDB's API as in authzed 1.25.
# It has not been run against a server: try it with `ferry verify` before you enforce it.
#
# This joins small bulk checks, and forwards `CheckPermission`. Do not turn `CheckPermission` into
# a bulk check: its reply has `optional_expires_at`, and a bulk result has no such field, so a
# caller could cache a permission beyond its expiry. A client that does not need the expiry can
# send a bulk check with one item.
#
# One item's evaluation error can show in other items, so ferry confirms errors by single calls.
#
# SpiceDB evaluates items whose contexts have the same hash with the first one's context. Before
# 1.52, different nested lists could have the same hash, and so could numbers that agree to six
# decimals. With 1.52 or later, remove `unbatchable_if`.
version: 2

upstream:
  endpoints: [http://127.0.0.1:50051]

descriptors: reflection
# If the server does not know the host name that clients call, add ":authority" to metadata.ignore.
methods:
  - selector: authzed.api.v1.PermissionsService/CheckBulkPermissions
    read: true
    # SpiceDB itself gives equal items of a call one answer.
    deduplicate: true
    batched_field: items
    unbatchable_if: [{field: items.context.fields, is: present}]
    reply:
      subresponse_field: pairs
      # SpiceDB puts the pairs into the order of the items.
      match: position
      # All items of a call are checked at this one revision.
      shared: [checked_at]
