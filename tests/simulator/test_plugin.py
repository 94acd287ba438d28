"""The `medlock_simulation` fixture, as used from separate projects."""

import json
import math
import re
import shlex
from pathlib import Path
from random import Random
from typing import Any

import pytest

# `pytester` runs projects in this process and unloads the modules that they import. Importing the
# simulator here keeps it loaded, so that later projects do not get duplicate modules.
import medlock
from medlock.simulation import ADVERSARIES, AsyncSimulation, Garbler, NotReached, Simulation
from node.blocks import waiting
from simulator.consortium import enroll_action
from simulator.runtime.filters import Filter
from simulator.runtime.trace import LAST_EVENTS

pytest_plugins = ["pytester"]
PAGE = Path(__file__).parents[2] / "docs" / "internals" / "simulator-api.md"


def project(pytester: pytest.Pytester, source: str, mode: str = "auto") -> tuple[str, ...]:
    """Creates a project with one test file and returns the arguments for its asyncio mode."""
    pytester.makepyfile(test_it=source)
    # Automatic loading would make pytest recompile every installed plugin's whole distribution.
    plugins = ("--disable-plugin-autoload", "-p", "medlock")
    if mode == "none":
        return plugins
    pytester.makeini(
        f"[pytest]\nasyncio_mode = {mode}\nasyncio_default_fixture_loop_scope = function\n"
    )
    return (*plugins, "-p", "asyncio")


def test_documented_example_runs(pytester: pytest.Pytester) -> None:
    example = re.search(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert example is not None
    arguments = project(pytester, example.group(1))
    pytester.runpytest(*arguments).assert_outcomes(passed=5)


@pytest.mark.parametrize("mode", ["strict", "none"])
def test_works_in_strict_mode_and_without_an_asyncio_plugin(
    pytester: pytest.Pytester, mode: str
) -> None:
    source = """
        async def test_it(medlock_simulation):
            await medlock_simulation.advance(10)
            assert medlock_simulation.now_s > 10
    """
    pytester.runpytest(*project(pytester, source, mode)).assert_outcomes(passed=1)


def test_coexists_with_ordinary_asyncio_tests(pytester: pytest.Pytester) -> None:
    arguments = project(
        pytester,
        """
        import asyncio

        import pytest

        @pytest.fixture
        async def number():
            await asyncio.sleep(0)
            return 3

        async def test_real_time(number):
            assert number == 3
            assert type(asyncio.get_running_loop()).__name__ != "VirtualLoop"

        class TestVirtualTime:
            async def test_half_a_minute(self, medlock_simulation, tmp_path):
                async with asyncio.timeout(40):
                    await asyncio.gather(asyncio.sleep(30), medlock_simulation.advance(20))
                assert 30 <= medlock_simulation.now_s < 31

        def test_plain():
            pass
        """,
    )
    pytester.runpytest(*arguments).assert_outcomes(passed=3)


@pytest.mark.slow
def test_loads_nothing_in_a_project_that_does_not_use_it(pytester: pytest.Pytester) -> None:
    project(
        pytester,
        """
        import sys

        def test_it(request):
            assert request.config.pluginmanager.hasplugin("medlock")
            ours = ("chain", "consensus", "ledger", "p2p", "storage", "client")
            assert not [name for name in sys.modules if name.split(".")[0] in ours]
            assert not [name for name in sys.modules if name.endswith(".simulation")]
        """,
    )
    # Without rewritten assertions, pytest does not recompile every plugin that it finds.
    pytester.runpytest_subprocess("--assert=plain").assert_outcomes(passed=1)


def test_violation_fails_the_test_and_prints_how_to_reproduce_it(
    pytester: pytest.Pytester,
) -> None:
    """With a quorum of one, every node decides alone."""
    arguments = project(
        pytester,
        """
        import chain.validators

        async def test_alone(medlock_simulation, monkeypatch):
            monkeypatch.setattr(chain.validators, "quorum", lambda n: 1)
            await medlock_simulation.submit("a")
            await medlock_simulation.advance(10)
            raise RuntimeError("not reached")
        """,
    )
    result = pytester.runpytest(*arguments, "--medlock-seed", "7")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(
        [
            "*Violation: S5 at *: the block has 1 valid signatures; 3 of 4 are needed",
            "*an invariant was violated:",
            "*medlock: seed 7; reproduce: pytest test_it.py::test_alone --medlock-seed 7",
        ]
    )
    assert "not reached" not in "".join(each for each in result.outlines if each.startswith("E "))


def test_failure_names_its_seed(pytester: pytest.Pytester) -> None:
    arguments = project(
        pytester,
        """
        import pytest

        async def test_never(medlock_simulation):
            await medlock_simulation.until(lambda: False, within_s=5)

        @pytest.mark.medlock_simulation(within_s=60)
        async def test_endless(medlock_simulation):
            while True:
                await medlock_simulation.advance(1)

        async def test_rejected(medlock_simulation):
            await medlock_simulation.acknowledged(await medlock_simulation.submit("a", raw=b"bad"))
        """,
    )
    result = pytester.runpytest(*arguments, "--medlock-seeds", "2")
    result.assert_outcomes(failed=6)
    result.stdout.fnmatch_lines(
        [
            "*not met within 5 virtual seconds*",
            "*reproduce: pytest 'test_it.py::test_never?seed-1?' --medlock-seeds 2",
            "*not met within 60 virtual seconds*",
            "*the transaction is rejected*",
        ]
    )


def test_same_seed_gives_the_same_run(pytester: pytest.Pytester) -> None:
    arguments = project(
        pytester,
        """
        import pytest

        hashes = {}

        @pytest.mark.parametrize("time", [1, 2])
        @pytest.mark.parametrize("seed", [1, 2])
        async def test_it(medlock_simulation, seed, time):
            await medlock_simulation.crash("d", "torn")
            await medlock_simulation.acknowledged(await medlock_simulation.submit("a"))
            trace = medlock_simulation.simulation.trace
            hashes.setdefault(medlock_simulation.seed, set()).add(trace.hash)

        def test_hashes():
            assert [len(each) for each in hashes.values()] == [1, 1]
            assert len(set.union(*hashes.values())) == 2
        """,
    )
    pytester.runpytest(*arguments, "--medlock-seeds", "2").assert_outcomes(passed=9)


@pytest.mark.parametrize(
    ("marker", "options", "folder"),
    [
        ("", ("--medlock-seeds", "3"), "."),
        ("seeds=3", (), "."),
        ("seed=2", (), "tests"),
    ],
)
def test_the_printed_command_reproduces_a_failure(
    pytester: pytest.Pytester,
    monkeypatch: pytest.MonkeyPatch,
    marker: str,
    options: tuple[str, ...],
    folder: str,
) -> None:
    source = f"""
        import pytest

        @pytest.mark.medlock_simulation({marker})
        @pytest.mark.parametrize("name", ["O'Neil's $order"])
        async def test_it(medlock_simulation, name):
            if medlock_simulation.seed == 2:
                pytest.fail("the second seed")
    """
    pytester.makepyfile(**{"tests/test_seed": source})
    pytester.makeini("[pytest]\naddopts = --disable-plugin-autoload -p medlock")
    monkeypatch.chdir(folder)
    (command,) = set(re.findall(r"reproduce: (.*)", pytester.runpytest(*options).stdout.str()))
    program, *arguments = shlex.split(command)
    assert program == "pytest"
    result = pytester.runpytest(*arguments)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*medlock: seed 2;*"])


@pytest.mark.parametrize("workers", [(), pytest.param(("-pxdist", "-n1"), marks=pytest.mark.slow)])
def test_writes_the_timeline_of_the_first_failed_test(
    pytester: pytest.Pytester, workers: tuple[str, ...]
) -> None:
    source = """
        async def test_passes(medlock_simulation):
            pass

        async def test_first(medlock_simulation):
            await medlock_simulation.acknowledged(await medlock_simulation.submit("a"))
            await medlock_simulation.partition({"a", "b"}, {"c", "d"})
            await medlock_simulation.until(lambda: False, within_s=3)

        async def test_second(medlock_simulation):
            assert False
    """
    arguments = (*project(pytester, source, "none"), *workers, "--medlock-trace")
    result = pytester.runpytest(*arguments, "run.html")
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(["medlock: the timeline of *::test_first is in *run.html"])
    page = (pytester.path / "run.html").read_text()
    assert "<title>test_it.py::test_first, seed 0</title>" in page
    assert "not met within 3 virtual seconds" in page
    (data,) = re.findall(r'id="run">(.*?)</script>', page)
    picture = json.loads(data)
    assert len(picture["arrows"]) > LAST_EVENTS
    assert [label for _, _, label in picture["partitions"]] == ["ab | cd"]

    result = pytester.runpytest(*arguments, "missing/run.html")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["*--medlock-trace needs a file in an existing folder*"])


MISUSES = {
    "nodes=7": "unknown argument nodes",
    "7": "its arguments need names",
    "n=35": "validators must be a number from 1 to 34",
    "validators='4'": "validators must be a number from 1 to 34",
    "n=4, validators=4": "n is another name for validators",
    "seeds='many'": "seeds must be a number",
    "within_s=None": "within_s must be",
    "byzantine=['d']": "byzantine must map",
    "byzantine={'e': 'censor'}": "no node named 'e'",
    "byzantine={'d': 'liar'}": "'liar' is not an adversary*equivocator",
}


def test_misuse_is_explained_and_fails_only_its_test(pytester: pytest.Pytester) -> None:
    lines = ["import pytest"]
    for number, arguments in enumerate(MISUSES):
        lines.append(f"@pytest.mark.medlock_simulation({arguments})")
        lines.append(f"async def test_{number}(medlock_simulation): pass")
    lines.append("def test_not_async(medlock_simulation): pass")
    lines.append("async def test_right(medlock_simulation): pass")
    result = pytester.runpytest(*project(pytester, "\n".join(lines)))
    result.assert_outcomes(passed=1, errors=len(MISUSES) + 1)
    causes = (*MISUSES.values(), "medlock_simulation needs an async test")
    result.stdout.fnmatch_lines([f"E *{cause}*" for cause in causes])


@pytest.mark.medlock_simulation(validators=7, byzantine={"a": "equivocator", "g": Garbler})
async def test_the_marker_makes_nodes_byzantine(medlock_simulation: AsyncSimulation) -> None:
    network = medlock_simulation
    assert (len(network.names), network.simulation.byzantine) == (7, {"a", "g"})
    await network.acknowledged(await network.submit("b"))


@pytest.mark.medlock_simulation(n=2)
async def test_n_is_the_number_of_validators(medlock_simulation: AsyncSimulation) -> None:
    assert medlock_simulation.names == ("a", "b")


@pytest.mark.parametrize("name", ADVERSARIES)
def test_every_adversary_is_exported_and_documented(name: str) -> None:
    adversary = ADVERSARIES[name]
    assert getattr(medlock.simulation, adversary.__name__) is adversary
    assert f"| `{name}` | `{adversary.__name__}` |" in PAGE.read_text()
    with AsyncSimulation(4, 0, within_s=1, reproduce="", byzantine={"a": adversary()}) as network:
        assert network.simulation.byzantine == {"a"}


def test_every_method_of_a_simulation_is_documented() -> None:
    listed = PAGE.read_text().partition("## Use a simulation directly")[2]
    internal = {"deliver", "leaked_tasks", "runs_during_healing", "timeout_error"}
    methods = {name for name in vars(Simulation) if not name.startswith("_")}
    assert {name for name in methods if not re.search(rf"`{name}[(`]", listed)} == internal


@pytest.mark.parametrize("is_prepared", [False, True])
async def test_a_transaction_that_expires_during_an_outage_has_an_unknown_outcome(
    medlock_simulation: AsyncSimulation, is_prepared: bool
) -> None:
    network, simulation = medlock_simulation, medlock_simulation.simulation
    if is_prepared:
        simulation.drop(Filter({"message": "commit"}))
    else:
        await network.partition({"a", "b"}, {"c", "d"})
    order = await network.submit("a")
    await network.advance(3)
    assert order.state == "pending"
    simulation.skip(hours=1)
    with pytest.raises(NotReached, match=r"unknown: mempool\.dropped"):
        await network.acknowledged(order, within_s=10)

    await network.heal()
    await network.acknowledged(await network.submit("a"))
    expected = ("acknowledged", "") if is_prepared else ("unknown", "mempool.dropped")
    assert (order.state, order.error) == expected


async def test_a_transaction_that_fails_in_its_block_is_rejected(
    medlock_simulation: AsyncSimulation,
) -> None:
    network = medlock_simulation
    await network.partition({"a", "b"}, {"c", "d"})
    enrollment = enroll_action(b"one and the same")
    both = [await network.submit("a", raw=network.transaction("a", enrollment)) for _ in range(2)]
    await network.advance(1)
    await network.heal()
    await network.until(lambda: all(each.state != "pending" for each in both))
    winner, loser = sorted(both, key=lambda each: each.state)
    await network.acknowledged(winner)
    with pytest.raises(NotReached, match=r"rejected: principal\.exists"):
        await network.acknowledged(loser)
    assert not network.has("a", loser)
    assert loser in network.simulation.acknowledged, "its receipt must still be checked"


async def test_a_transaction_that_may_still_commit_is_not_rejected(
    medlock_simulation: AsyncSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting, "WAITERS_MAX", 0)
    order = await medlock_simulation.submit("a")
    await medlock_simulation.until(lambda: medlock_simulation.has("b", order))
    assert (order.state, order.error) == ("unknown", "node.too_many_waiters")


async def test_bad_input_names_the_cause_and_changes_nothing(
    medlock_simulation: AsyncSimulation,
) -> None:
    network: Any = medlock_simulation
    await network.crash("d")
    unknown = "no node named 'x'; use one of a, b, c, d"
    for method, arguments, message in [
        ("status", ["x"], unknown),
        ("crash", ["x"], unknown),
        ("restart", ["d", "x"], unknown),
        ("submit", ["x"], unknown),
        ("transaction", ["x"], unknown),
        ("has", ["x", await network.submit("d")], unknown),
        ("partition", [{"a"}, {"x"}], unknown),
        ("partition", [{"a", "b"}, {"b", "c"}], "b is in more than one group"),
        ("crash", ["d"], "d is already down"),
        ("crash", ["a", "b"], "use kept, lost or torn"),
        ("restart", ["d", "a"], "a is already running"),
        ("until", [lambda: False, math.inf], "a finite number"),
    ]:
        with pytest.raises(ValueError, match=message):
            await getattr(network, method)(*arguments)
    assert network.simulation.running == ["a", "b", "c"]
    await network.acknowledged(await network.submit("a"))


async def test_failed_waits_and_starts_say_why(medlock_simulation: AsyncSimulation) -> None:
    network = medlock_simulation
    await network.crash("c")
    await network.crash("d")
    with pytest.raises(NotReached, match=r"(?s)a reaches b\n.*c is down.*needs 3 .*restart"):
        await network.acknowledged(await network.submit("a"))
    network.simulation.wipe("d")
    network.simulation.fill_disk("d")
    with pytest.raises(NotReached, match=r"d did not start.*space"):
        await network.restart("d")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_connecting_points_to_the_fixture_with_real_nodes(
    medlock_simulation: AsyncSimulation, host: str
) -> None:
    wallet = medlock.new_wallet("patient", None, Random(0).randbytes)
    genesis = medlock_simulation.simulation.genesis
    with pytest.raises(RuntimeError, match="use the medlock_network fixture"):
        async with medlock.connect(f"http://{host}:1", wallet, genesis) as client:
            await client.get(medlock.endpoints.RECORD, bytes(16))
    assert medlock_simulation.now_s < 5, "the client must not retry"
