"""Serves proto/model.proto with a numpy classifier. A batch reads the weights only once.

usage: items_model.py HOST:PORT
"""

import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import grpc
import numpy as np

THREADS = 10
LAYERS = 4
WIDTH = 1024

messages, services = grpc.protos_and_services("proto/model.proto")


class Model(services.ModelServicer):
    def __init__(self) -> None:
        shape = (LAYERS, WIDTH, WIDTH)
        self.layers = np.random.default_rng(1).standard_normal(shape, np.float32) / WIDTH**0.5

    def classify(self, items: Sequence[messages.Item]) -> list[messages.Result]:
        texts = [(item.id + item.text).encode() for item in items]
        rows = np.array([np.bincount(list(text), minlength=WIDTH) for text in texts], np.float32)
        for layer in self.layers:
            rows = np.maximum(rows @ layer, 0)
        labelled = zip(items, rows.argmax(axis=1), strict=True)
        return [messages.Result(id=item.id, value=str(label)) for item, label in labelled]

    def Classify(self, item: messages.Item, _context: grpc.ServicerContext) -> messages.Result:
        return self.classify([item])[0]

    def BatchClassify(
        self, batch: messages.ItemList, _context: grpc.ServicerContext
    ) -> messages.ResultList:
        return messages.ResultList(results=self.classify(batch.items))


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(THREADS))
    services.add_ModelServicer_to_server(Model(), server)
    server.add_insecure_port(sys.argv[1])
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    main()
