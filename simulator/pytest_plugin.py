"""The pytest plugin that provides `medlock_simulation`. See docs/simulator.md.

pytest loads this module in every project that has Medlock installed, so it must not import anything
heavy or affect tests that do not use the fixture.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from simulator.async_simulation import AsyncSimulation

FIXTURE: Final = "medlock_simulation"
N_DEFAULT: Final = 4
MARKER: Final = (
    "medlock_simulation(n=4, seed=0, seeds=0, within_s=3600): sets the simulation's size, "
    "its seed or number of seeds, and the test's time limit in virtual seconds"
)
_OPTIONS: Final = frozenset({"n", "seed", "seeds", "within_s"})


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


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrizes a test by seed if several seeds were requested."""
    if FIXTURE not in metafunc.fixturenames:
        return
    options = _marker_options(metafunc.definition)
    seeds = metafunc.config.getoption("--medlock-seeds") or options.get("seeds", 0)
    if seeds and metafunc.config.getoption("--medlock-seed") is None:
        ids = [f"seed-{seed}" for seed in range(1, seeds + 1)]
        metafunc.parametrize(FIXTURE, range(1, seeds + 1), indirect=True, ids=ids)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_pycollect_makeitem() -> Generator[None, Any, Any]:
    """Makes the fixture's async tests synchronous so that asyncio plugins leave them alone."""
    items = yield
    for item in items if isinstance(items, list) else [items]:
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
    from simulator.async_simulation import AsyncSimulation  # noqa: PLC0415 - slow to import

    if not inspect.iscoroutinefunction(inspect.unwrap(request.function)):
        raise pytest.UsageError(
            f"{FIXTURE} needs an async test: use async def {request.function.__name__}"
        )
    options = _marker_options(request.node)
    option = request.config.getoption("--medlock-seed")
    reproduce = f"pytest '{request.node.nodeid}'"
    if hasattr(request, "param"):
        seed = request.param
    else:
        seed = options.get("seed", 0) if option is None else option
        reproduce += f" --medlock-seed {seed}"
    with AsyncSimulation(
        options.get("n", N_DEFAULT),
        seed,
        within_s=options.get("within_s", 3_600.0),
        reproduce=reproduce,
    ) as network:
        yield network


def _marker_options(node: pytest.Item | pytest.Function) -> dict[str, Any]:
    """Returns the keyword arguments of a test's `medlock_simulation` marker."""
    marker = node.get_closest_marker(FIXTURE)
    if marker is None:
        return {}
    unknown = sorted(set(marker.kwargs) - _OPTIONS)
    if unknown or marker.args:
        raise pytest.UsageError(f"expected the marker {MARKER.partition(':')[0]}, got {marker}")
    return dict(marker.kwargs)
