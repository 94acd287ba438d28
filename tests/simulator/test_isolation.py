"""A run uses no real clock, entropy, thread or socket, and leaves no objects behind."""

import asyncio
import gc
import os
import random
import secrets
import socket
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from typing import NoReturn

import pytest

from node.blocks.engine import BlockValidated, Certified, Engine, Input
from node.blocks.execution import InvalidBlock
from simulator.run import run_seed
from simulator.simulation import Simulation

_BOOKKEEPING = ("prometheus_client", "logging")
"""These modules read the clock only for timestamps that a simulation never uses."""


def forbid(name: str, real: Callable[..., object]) -> Callable[..., object]:
    def guard(*args: object, **kwargs: object) -> object:
        caller = sys._getframe(1).f_globals.get("__name__", "")
        if caller.startswith(_BOOKKEEPING):
            return real(*args, **kwargs)
        raise AssertionError(f"{name} was called by {caller}")

    return guard


@pytest.mark.parametrize("seed", [1, 4, 7, 12])
def test_run_uses_no_real_resources(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, names in (
        (time, ("time", "time_ns", "monotonic", "monotonic_ns", "sleep")),
        (os, ("urandom", "fsync", "open")),
        (random, ("random", "randbytes", "randint", "choice", "shuffle")),
        (secrets, ("token_bytes", "randbits")),
        (socket, ("socket", "create_connection", "getaddrinfo")),
        (threading.Thread, ("start",)),
    ):
        for name in names:
            monkeypatch.setattr(module, name, forbid(name, getattr(module, name)))
    outcome = run_seed(seed)
    assert outcome.passed, outcome.violation


def reject(engine: Engine) -> NoReturn:
    raise InvalidBlock("block.test", str(engine.replica.height))


def rejection(engine: Engine, simulation: Simulation) -> Input:
    """Returns a failed validation whose traceback references the engine."""
    del simulation
    try:
        reject(engine)
    except InvalidBlock as outcome:
        return BlockValidated(b"", outcome)


def proof(engine: Engine, simulation: Simulation) -> Input:
    """Returns a catch-up input whose event references the loop."""
    del engine
    done = asyncio.Event()
    done._loop = simulation.loop  # type: ignore[attr-defined]
    return Certified((), "b", done)


@pytest.fixture
def young_objects() -> Iterator[None]:
    """Keeps all that a test creates in the youngest generation, so that the test can collect its
    garbage without scanning the whole process, which takes seconds."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("young_objects")
@pytest.mark.parametrize("late", [rejection, proof])
def test_interrupted_simulation_is_garbage_collected(
    late: Callable[[Engine, Simulation], Input],
) -> None:
    """A campaign worker runs thousands of simulations, so none may leak."""
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        process = simulation.machines["a"].process
        assert process is not None
        engine = process.node.engine
    engine.offer(late(engine, simulation))  # the engine has stopped and never reads it
    left = weakref.ref(engine)
    del simulation, process, engine
    gc.collect(0)
    assert left() is None
