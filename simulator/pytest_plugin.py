"""The pytest plugin that provides `medlock_simulation`. See docs/internals/simulator-api.md.

pytest loads this module in every project that has Medlock installed, so it must not import anything
heavy or affect tests that do not use the fixture. It reads every name in a plugin, and so would
resolve a lazy import at once.
"""

from __future__ import annotations

import functools
import inspect
import os
import shlex
from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytest

from simulator.pytest_trace import SIMULATION, TraceWriter

if TYPE_CHECKING:
    from simulator.async_simulation import AsyncSimulation

FIXTURE: Final = "medlock_simulation"
MARKER: Final = (
    "medlock_simulation(validators=4, byzantine={}, seed=0, seeds=0, within_s=3600): sets the "
    "simulation's nodes, its seed or number of seeds, and the test's time limit in virtual seconds"
)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("medlock", "simulated Medlock networks")
    group.addoption(
        "--medlock-seed", type=int, metavar="SEED", help="use this seed for medlock_simulation"
    )
    group.addoption(
        "--medlock-seeds",
        type=int,
        metavar="N",
        help="run medlock_simulation tests with seeds 1 to N",
    )
    group.addoption(
        "--medlock-trace",
        metavar="FILE",
        help="write the HTML timeline of the first medlock_simulation test that fails",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)
    if (trace := config.getoption("--medlock-trace")) is not None:
        config.pluginmanager.register(TraceWriter(config, config.invocation_params.dir / trace))


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrizes a test by seed if several seeds were requested."""
    if FIXTURE not in metafunc.fixturenames:
        return
    marker = metafunc.definition.get_closest_marker(FIXTURE)
    seeds = metafunc.config.getoption("--medlock-seeds")
    if not seeds and marker is not None:
        seeds = marker.kwargs.get("seeds")
    # The fixture reports a wrong marker, because an error here would stop every test.
    if isinstance(seeds, int) and seeds > 0 and metafunc.config.getoption("--medlock-seed") is None:
        ids = [f"seed-{seed}" for seed in range(1, seeds + 1)]
        metafunc.parametrize(FIXTURE, range(1, seeds + 1), indirect=True, ids=ids)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_pycollect_makeitem() -> Generator[None, Any, Any]:
    """Makes the fixture's async tests synchronous so that asyncio plugins leave them alone."""
    items = yield
    collected = items if isinstance(items, list) else [items]
    for item in collected:
        is_ours = isinstance(item, pytest.Function) and FIXTURE in item.fixturenames
        if is_ours and inspect.iscoroutinefunction(item.obj):
            item.obj = _driven(item.obj)
    return items


def _driven(test: Callable[..., Any]) -> Callable[..., None]:
    @functools.wraps(test)
    def drive(*arguments: Any, **fixtures: Any) -> None:
        network: AsyncSimulation = fixtures[FIXTURE]
        network.drive(test(*arguments, **fixtures))

    return drive


@pytest.fixture
def medlock_simulation(request: pytest.FixtureRequest) -> Iterator[AsyncSimulation]:
    """Provides a simulated network whose nodes are all running and connected."""
    from simulator.async_simulation import AsyncSimulation  # noqa: PLC0415 - see above
    from simulator.pytest_marker import marker_options  # noqa: PLC0415 - see above

    if not inspect.iscoroutinefunction(inspect.unwrap(request.function)):
        raise pytest.UsageError(
            f"{FIXTURE} needs an async test: use async def {request.function.__name__}"
        )
    options = marker_options(request.node.get_closest_marker(FIXTURE))
    seed = request.config.getoption("--medlock-seed")
    if seed is None:
        seed = getattr(request, "param", options.seed)
    with AsyncSimulation(
        options.validators,
        seed,
        within_s=options.within_s,
        reproduce=_reproduce_command(request, seed),
        byzantine=options.byzantine,
        keep_trace=request.config.getoption("--medlock-trace") is not None,
    ) as network:
        request.node.stash[SIMULATION] = network
        yield network
        del request.node.stash[SIMULATION]  # pytest keeps every test until the session ends.


def _reproduce_command(request: pytest.FixtureRequest, seed: int) -> str:
    """Returns the command that runs only this test with `seed`, from the same folder."""
    config, test = request.config, request.node
    # The test's own ID may end with the name of a group that exists only under pytest-xdist.
    classes = test.parent.nodeid.split("::")[1:]
    file = os.path.relpath(test.path, config.invocation_params.dir)
    words = ["pytest", "::".join([file, *classes, test.name])]
    if not hasattr(request, "param"):
        words += ["--medlock-seed", str(seed)]
    elif seeds := config.getoption("--medlock-seeds"):
        words += ["--medlock-seeds", str(seeds)]  # The ID with the seed exists only with this.
    return shlex.join(words)
