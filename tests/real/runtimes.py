"""The models that MLServer serves in these tests."""

import math

import numpy as np
from mlserver import MLModel
from mlserver.codecs import NumpyCodec
from mlserver.errors import InferenceError
from mlserver.types import InferenceResponse, ResponseOutput

REJECTED = 101
CRASHES = 102


class Echo(MLModel):
    """Returns each input, and for each a digest of every row, so that a shifted row shows."""

    async def predict(self, payload):
        outputs = []
        for tensor in payload.inputs:
            values = list(tensor.data)
            if len(values) != math.prod(tensor.shape):
                raise InferenceError(f"{tensor.name}: {len(values)} values for {tensor.shape}")
            if REJECTED in values:
                raise InferenceError("the model rejects a value")
            if CRASHES in values:
                raise ArithmeticError("the model crashed")
            rows, width = tensor.shape[0], math.prod(tensor.shape[1:])
            digests = [repr(values[row * width :][:width]).encode() for row in range(rows)]
            outputs += [
                ResponseOutput(
                    name=tensor.name, datatype=tensor.datatype, shape=tensor.shape, data=values
                ),
                ResponseOutput(
                    name=f"{tensor.name}-rows", datatype="BYTES", shape=[rows], data=digests
                ),
            ]
        if payload.outputs:
            wanted = {output.name for output in payload.outputs}
            outputs = [output for output in outputs if output.name in wanted]
        return InferenceResponse(model_name=self.name, outputs=outputs)


class Total(MLModel):
    """Returns one number whatever the number of rows, so that no reply can be split."""

    async def predict(self, payload):
        total = [sum(payload.inputs[0].data)]
        output = ResponseOutput(name="total", datatype="INT64", shape=[1], data=total)
        return InferenceResponse(model_name=self.name, outputs=[output])


class Linear(MLModel):
    """Four scores from 16 features, which may differ in their last digits with the batch size."""

    weights = np.linspace(-1, 1, 64, dtype=np.float32).reshape(16, 4)

    async def predict(self, payload):
        scores = NumpyCodec.decode_input(payload.inputs[0]) @ self.weights
        output = NumpyCodec.encode_output("scores", scores)
        return InferenceResponse(model_name=self.name, outputs=[output])
