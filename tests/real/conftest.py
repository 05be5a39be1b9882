"""Runs each comparison with the shipped policy, and with a copy whose windows wait."""

import random

import harness
import pytest


@pytest.fixture(scope="module", params=[False, True], ids=["shipped", "lingering"])
def lingers(request):
    return request.param


@pytest.fixture
def rng(request):
    """Draws the same calls on each run; FERRY_REAL_SEED=N draws others."""
    return random.Random(f"{harness.SEED} {request.node.name}")
