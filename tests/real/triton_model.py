"""A model for Triton's Python backend: it doubles its input, and sleeps for each request."""

import time

import triton_python_backend_utils as backend


class TritonPythonModel:
    def execute(self, requests):
        return [self.answer(request) for request in requests]

    def answer(self, request):
        time.sleep(0.02)
        rows = backend.get_input_tensor_by_name(request, "x").as_numpy()
        return backend.InferenceResponse([backend.Tensor("y", 2 * rows)])
