"""Serves a Feast store in the current folder. Usage: feast_server.py ADDRESS DRIVERS"""

import sys
from pathlib import Path

import pandas as pd
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, ValueType
from feast.infra.contrib.grpc_server import get_grpc_server
from feast.types import Int64, String

SETTINGS = """
project: test
provider: local
registry: registry.db
online_store: {type: sqlite, path: online.db}
entity_key_serialization_version: 3
"""


def serve(address, drivers):
    Path("feature_store.yaml").write_text(SETTINGS)
    rows = pd.DataFrame(
        {"driver": n, "city": city, "trips": 7 * n, "label": f"{n} in {city}"}
        | {"time": pd.Timestamp(1_700_000_000 + n, unit="s", tz="UTC")}
        for n in range(drivers)
        for city in ("Oslo", "Rome")
    )
    rows.to_parquet("rows.parquet")
    entities = [
        Entity(name="driver", value_type=ValueType.INT64),
        Entity(name="city", value_type=ValueType.STRING),
    ]
    view = FeatureView(
        name="stats",
        entities=entities,
        schema=[Field(name="trips", dtype=Int64), Field(name="label", dtype=String)],
        source=FileSource(path="rows.parquet", timestamp_field="time"),
    )
    store = FeatureStore(".")
    store.apply([*entities, view])
    store.write_to_online_store("stats", rows)
    # All workers would share one connection to SQLite.
    server = get_grpc_server(address, store, max_workers=1, registry_ttl_sec=3600)
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve(sys.argv[1], int(sys.argv[2]))
