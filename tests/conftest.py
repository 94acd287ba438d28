"""Options of the whole suite, which of its tests run when, and which never at the same time."""

import gc
import os
import signal
import unittest
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from gateway.database import Database
from tests.support.campaign import configure_hypothesis
from tests.support.databases import ENGINES, new_database
from tests.support.randomness import reseed
from tests.support.samples import EPCIS, FHIR

pytest.register_assert_rewrite("tests.web.checks", "tests.web.every_page")
configure_hypothesis()

OVER_NODES = ("tests/network/", "tests/web/", "tests/fuzz/test_api.py::")
"""Tests over real node processes, by how their ids begin."""
ASIDE: Final = 5
"""How nice the others are to them."""
TIERS: Final = {"quick": ("slow", "long"), "usual": ("long",), "all": ()}
"""The markers of those tests that a tier leaves out."""


def pytest_configure() -> None:
    """A shell makes its background jobs ignore Ctrl-C. Commands under test must not inherit that:
    they would never end."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        choices=TIERS,
        default="usual",
        help="which tests run, by their markers `slow` and `long` (see scripts/test)",
    )
    parser.addoption(
        "--perturb",
        type=int,
        default=1,
        metavar="N",
        help="tell each regression story N times, with other delays, orders and members",
    )
    parser.addoption(
        "--twins",
        default="1..20",
        metavar="A..B",
        help="which of the twins scenarios are run",
    )
    parser.addoption(
        "--packs",
        type=int,
        default=20_000,
        metavar="N",
        help="how many packs a recall over real nodes is of: thousands, in five pallets",
    )
    parser.addoption("--pictures", type=Path, metavar="DIR", help="keep the README's pictures here")
    parser.addoption(
        "--rewrite-transcripts",
        action="store_true",
        help="write into tests/scenarios/*.txt and tests/ledger/edge_cases.txt what happens now",
    )


@pytest.fixture(scope="session")
def fhir() -> Path:
    """The folder of real FHIR bundles."""
    if not FHIR.is_dir():
        pytest.skip("no FHIR bundles beside the checkout")
    return FHIR


@pytest.fixture(scope="session")
def epcis() -> Path:
    """The folder of real EPCIS documents."""
    if not EPCIS.is_dir():
        pytest.skip("no EPCIS documents beside the checkout")
    return EPCIS


@pytest.fixture(scope="module", params=ENGINES)
def engine(request: pytest.FixtureRequest) -> str:
    """A test that asks for this runs on SQLite and on PostgreSQL."""
    return request.param


@pytest.fixture
def database(engine: str, tmp_path: Path) -> Iterator[Database]:
    """An empty database of each engine."""
    with closing(new_database(engine, tmp_path / "database")) as opened:
        yield opened


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Where several processes share the tests (`-n 3 --dist loadscope`), each takes the next test
    when it has done one, but one of them gets all that start real nodes, and begins with them:
    these tests share a network, and two networks at once are too much for two cores."""
    if config.getoption("dist") != "loadscope":
        return None
    from xdist.scheduler import LoadScopeScheduling  # noqa: PLC0415 - not needed by one process

    scheduler = LoadScopeScheduling(config, log)
    scheduler._split_scope = lambda test: "over nodes" if is_over_nodes(test) else test
    return scheduler


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """No test that starts nodes escapes from among the others, for its place alone tells. Then
    leaves out what is not of the tier; where nothing remains, pytest fails with 5."""
    for item in items:
        if item.get_closest_marker("network") is not None and not is_over_nodes(item.nodeid):
            raise pytest.UsageError(f"{item.nodeid} starts nodes: OVER_NODES has to say so")
        if isinstance(item, pytest.Function) and issubclass(item.cls or object, unittest.TestCase):
            item.add_marker("slow")  # one of Hypothesis' state machines: each plays for seconds
    markers = TIERS[config.getoption("--tier")]
    left_out = {item for item in items if any(map(item.get_closest_marker, markers))}
    if left_out:
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]


def pytest_collection_finish() -> None:
    """The collected tests stay to the end. Searching them for garbage again and again would stop
    the process for longer than the deadlines in some tests."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Tests over nodes wait for most of their time, in which the others run; what they wait for is
    done first, as it is on a machine that does nothing else."""
    reseed(item.nodeid)
    shared = "PYTEST_XDIST_WORKER" in os.environ
    if shared and not is_over_nodes(item.nodeid) and os.nice(0) < ASIDE:
        os.nice(ASIDE - os.nice(0))


def is_over_nodes(test: str) -> bool:
    return test.startswith(OVER_NODES)
