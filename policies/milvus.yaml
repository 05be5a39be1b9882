# yaml-language-server: $schema=schema.json
# ferry in front of Milvus: small Inserts and Upserts leave as one call with longer columns.
#
#   ferry proxy --policy milvus.yaml --upstream http://127.0.0.1:19530
#
# Point clients at 127.0.0.1:19529. Every other method is forwarded unchanged.
# See docs/milvus.md.
version: 1

listen:
  - address: 127.0.0.1:19529
admin: {address: 127.0.0.1:9901}

upstream:
  endpoints: [http://127.0.0.1:19530]

# Milvus' clients retry UNAVAILABLE, and give up on RESOURCE_EXHAUSTED.
shed: {status: UNAVAILABLE}

metadata:
  # These name a connection or a call, for Milvus' logs.
  ignore: [identifier, client-request-id, client-request-unixmsec]
  # Credentials, dbname and any other header are passed on, and are equal within a batch.
  other: identity

methods:
  - selector: milvus.proto.milvus.MilvusService/Insert
    batched_field: fields_data
    # Everything that is not listed here must be equal within a batch: the collection, the
    # partition, and the name, type and dimension of each column.
    columns: &columns
      count: [num_rows]
      valid: [fields_data.valid_data]
      values:
        - {field: hash_keys}
        - {field: fields_data.scalars.bool_data.data}
        - {field: fields_data.scalars.int_data.data}
        - {field: fields_data.scalars.long_data.data}
        - {field: fields_data.scalars.float_data.data}
        - {field: fields_data.scalars.double_data.data}
        - {field: fields_data.scalars.string_data.data}
        - {field: fields_data.scalars.bytes_data.data}
        - {field: fields_data.scalars.array_data.data}
        - {field: fields_data.scalars.json_data.data}
        - {field: fields_data.scalars.geometry_data.data}
        - {field: fields_data.scalars.geometry_wkt_data.data}
        - {field: fields_data.scalars.timestamptz_data.data}
        - {field: fields_data.vectors.float_vector.data, width: fields_data.vectors.dim}
        - {field: fields_data.vectors.binary_vector, width: fields_data.vectors.dim, bits: 1}
        - {field: fields_data.vectors.int8_vector, width: fields_data.vectors.dim, bits: 8}
        - {field: fields_data.vectors.float16_vector, width: fields_data.vectors.dim, bits: 16}
        - {field: fields_data.vectors.bfloat16_vector, width: fields_data.vectors.dim, bits: 16}
        - {field: fields_data.vectors.sparse_float_vector.contents}
    reply: &reply
      columns:
        count: [insert_cnt, delete_cnt, upsert_cnt]
        values: [{field: IDs.int_id.data}, {field: IDs.str_id.data}]
        indexes: [succ_index, err_index]
      # Milvus reports errors inside an OK reply. It validates all rows before it stores one,
      # so ferry bisects a batch with an invalid row: code 6 in Milvus Lite, 1100 in Milvus.
      errors:
        - {field: status, code: [code, error_code], message: reason, bisect: [6, 1100]}
    on_error: {atomic: true}
    window: {max_entries: 500, max_bytes: 4MiB}

  - selector: milvus.proto.milvus.MilvusService/Upsert
    batched_field: fields_data
    columns: *columns
    # Two partial updates of one row in one batch would both start from the old row.
    unbatchable_if:
      - {field: partial_update, is: present}
    reply: *reply
    on_error: {atomic: true}
    window: {max_entries: 500, max_bytes: 4MiB}
