"""The measuring tools of the benchmark."""

import json
import os
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from threading import active_count
from typing import Any
from unittest.mock import Mock
from xml.etree.ElementTree import parse

import pytest

from gateway.database.postgresql import PostgresqlConnection
from ledger.access.decision import decide
from node.operator.errors import InvalidArgument
from testnet.bench.decision import decision_ms
from testnet.bench.machine import VerificationMeter, peak_with_children_mb, written_bytes
from testnet.bench.main import audit_page
from testnet.bench.plots import write_plots
from testnet.bench.resources import measure_resources
from tests.support import databases
from tests.web.harness import CHROMIUM, NO_CHROMIUM


def test_meter_takes_a_sample_even_if_stopped_immediately_and_leaves_no_thread() -> None:
    threads = active_count()
    with VerificationMeter() as meter:
        assert active_count() == threads + 1
    assert active_count() == threads
    assert meter.us > 0


@pytest.mark.long
@pytest.mark.parametrize("engine", databases.ENGINES)
def test_benchmark_searches_find_what_the_reader_may_see(engine: str) -> None:
    url = None if engine == "sqlite" else databases.server().copy(None)
    report = measure_resources(21 * 68, lambda _: None, url)
    assert report["resources"] == 2 * 420 + 9 * 68, "23 patients, of whom 14 are measured"
    assert all(figure["value"] > 0 for figure in report["figures"][:5]), "CPU, bytes and disk"
    names = [each["name"] for each in report["figures"]]
    assert f"all Observations, exact total ({22 * 37})" in names, "one patient has not consented"
    empty = [each for each in names if each.endswith("(0)")]
    assert empty == ["status:not=final with no matches (0)"]
    assert sum(each["aim"] == 50 for each in report["figures"]) == 8


@pytest.mark.long
def test_benchmark_leaves_a_database_with_tables_alone() -> None:
    url = databases.server().copy(None)
    with closing(PostgresqlConnection(url, lambda: 30)) as connection:
        connection.run("CREATE TABLE theirs (number int)")
        with pytest.raises(InvalidArgument, match="has tables"):
            measure_resources(1_000, lambda _: None, url)
        tables = connection.all("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
    assert tables == [("theirs",)]


def test_written_bytes_count_files_but_not_sockets(tmp_path: Path) -> None:
    before = written_bytes()
    (tmp_path / "file").write_bytes(bytes(1_000))
    sender, receiver = socket.socketpair()
    with sender, receiver:
        sender.send(bytes(100))
        sender.sendmsg([bytes(100)])
    assert written_bytes() - before == 1_000


@pytest.mark.long
async def test_a_page_of_audit_events_costs_the_same_for_a_longer_log(tmp_path: Path) -> None:
    *_, ratio = await audit_page(tmp_path / "audit", 0.12, lambda _: None)
    assert ratio.name == "AuditEvent page cost at 6,000 entries relative to 500"
    assert ratio.document()["met"], ratio


@pytest.mark.long
def test_benchmark_finds_a_recalled_lot_among_records() -> None:
    command = [sys.executable, "-m", "medlock", "bench", "--recall-records", "2000", "--json"]
    taken, memory = json.loads(subprocess.check_output(command))["figures"]
    assert (taken["name"], taken["aim"]) == ("recall: 2 doses among 2,000 records", 100_000)
    assert (memory["unit"], memory["aim"]) == ("MB", 300)


@pytest.mark.long
@pytest.mark.network
def test_benchmark_finds_people_at_three_hospitals() -> None:
    command = [sys.executable, "-m", "medlock", "bench", "--find-among", "100", "--json"]
    # The command fails if a hospital's hit is missing.
    typical, _ = json.loads(subprocess.check_output(command))["figures"]
    assert typical["name"] == "finding a person at three hospitals with 100 patients each, p50"
    assert (typical["unit"], typical["aim"]) == ("ms", 1_000)


@pytest.mark.long
@pytest.mark.network
@pytest.mark.skipif(CHROMIUM is None, reason=NO_CHROMIUM)
def test_benchmark_times_a_record_in_the_browser() -> None:
    command = [sys.executable, "-m", "medlock", "bench", "--browser", "--scale", "0.01", "--json"]
    figures = json.loads(subprocess.check_output(command))["figures"]
    assert [figure["name"] for figure in figures] == [
        f"{reader}'s page, 100 entries, {moment}"
        for reader in ("patient", "clinician")
        for moment in ("first allergy", "whole record")
    ]
    assert 0 < figures[0]["value"] <= figures[1]["value"]


def test_decision_is_timed_without_the_cache_of_an_earlier_round(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observed = Mock(wraps=decide)
    monkeypatch.setattr("testnet.bench.decision.decide", observed)
    monkeypatch.setattr("testnet.bench.decision.ROUNDS", 3)
    assert decision_ms() > 0  # It raises unless the consents permit the access.
    assert len({id(call.args[0]) for call in observed.call_args_list}) == 3


def test_plots_keep_every_point_inside_the_chart(tmp_path: Path) -> None:
    curves = {"latency": [(80, 12.5), (2_900, 41.0)], "growth": [(0, 7.5), (1_000_000, 8.1)]}
    write_plots({"machine": {"native_library": True}, "curves": curves}, tmp_path)
    for name in curves:
        drawn = parse(tmp_path / f"{name}.svg").findall("{*}circle")
        (left, low), (right, high) = ([float(it.attrib[at]) for at in ("cx", "cy")] for it in drawn)
        assert 70 <= left < right <= 600
        assert 40 <= high < low <= 290


@pytest.mark.long
@pytest.mark.network
def test_benchmark_scans_delivered_packs_and_rebuilds_their_view() -> None:
    command = [sys.executable, "-m", "medlock", "bench", "--packs-among", "1500", "--json"]
    # The command fails if the scanner refuses a pack, before or after the rebuild.
    figures = json.loads(subprocess.check_output(command))["figures"]
    assert [(figure["name"], figure["unit"], figure["aim"]) for figure in figures] == [
        ("scan over HTTP among 2,000 packs, p50", "v", 100),
        ("rebuild of the view of 2,000 packs", "v", 1_200_000),
        ("peak memory of the node and its view", "MB", 400),
        ("disk, the rebuilt view", "MB", None),
    ]
    assert all(figure["value"] > 0 for figure in figures)


def test_peak_memory_includes_what_a_child_process_has_freed() -> None:
    before_mb = peak_with_children_mb(os.getpid())
    program = "size = 100_000_000; b'x' * size; print(flush=True); input()"
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        with_child_mb = peak_with_children_mb(os.getpid())
        child.communicate(b"\n")
    assert with_child_mb > before_mb + 90


@pytest.fixture(scope="module")
def whole() -> dict[str, Any]:
    """The figures of one small run of the whole benchmark, by name. The command fails if a write
    does, or if a pack or lot is missing."""
    command = [sys.executable, "-m", "medlock", "bench", "--scale", "0.02", "--json"]
    # The benchmark's import must ignore the node that the caller's other commands use.
    variables = {**os.environ, "MEDLOCK_NODE": "another-node"}
    report = json.loads(subprocess.check_output(command, env=variables))
    return {figure["name"]: figure for figure in report["figures"]}


@pytest.mark.long
@pytest.mark.network
@pytest.mark.parametrize(
    ("name", "unit", "aim"),
    [
        ("the same from 1,000 senders", "per kV", None),
        ("during an import, relative to idle: ORU with five results", "×", 9),
        ("varied FHIR resources imported on one node", "per kV", 100),
        ("CPU time of all nodes per imported resource", "v", 22),
        ("records, 50 per transaction", "per kV", 240),
        ("new four-node network to first FHIR write", "v", 30_000),
        ("stock list, 10,000 lots", "v", 1_500),
        ("alerts, with 2,000 expired lots of others", "v", None),
        ("capture of a truckload of 800 packs", "v", 577_500),
        ("peak memory of a node and its view during that capture", "MB", 400),
        ("write to notification, p50", "ms", 1_000),
    ],
)
def test_the_whole_benchmark_measures(
    whole: dict[str, Any], name: str, unit: str, aim: float | None
) -> None:
    figure = whole[name]
    assert figure["value"] > 0
    assert (figure["unit"], figure["aim"]) == (unit, aim)


@pytest.mark.long
@pytest.mark.network
def test_search_by_patient_costs_the_same_for_a_longer_record(whole: dict[str, Any]) -> None:
    ratio = whole["search cost at 2,000 records relative to 100"]
    assert ratio["met"], ratio


@pytest.mark.long
@pytest.mark.network
def test_bulk_benchmark_has_a_target_in_every_row() -> None:
    command = [sys.executable, "-m", "medlock", "bench", "--bulk", "--scale", "0.01", "--json"]
    figures = json.loads(subprocess.check_output(command))["figures"]
    assert len(figures) == 13
    assert all(figure["value"] > 0 and figure["aim"] for figure in figures)


def measured(*options: str) -> dict[str, float]:
    command = [sys.executable, "-m", "medlock", "bench", "--scale", "0.02", "--json", *options]
    figures = json.loads(subprocess.check_output(command))["figures"]
    return {figure["name"]: figure["value"] for figure in figures}


@pytest.mark.long
@pytest.mark.network
@pytest.mark.parametrize("engine", databases.ENGINES)
def test_benchmark_times_several_users_of_fhir(engine: str) -> None:
    database = [] if engine == "sqlite" else ["--database", databases.server().copy(None)]
    figures = measured("--users", "3", *database)
    for workload in ("life cycle", "mix", "wide searches", "short searches", "import"):
        assert figures[f"{workload}, p99"] >= figures[f"{workload}, p50"] > 0
        assert min(figures[f"{workload}, CPU"], figures[f"{workload}, rate"]) > 0


@pytest.mark.long
@pytest.mark.network
def test_benchmark_times_several_users_of_the_other_interfaces() -> None:
    rates = [name for name in measured("--other-users", "2") if name.endswith("rate")]
    for workload in ("HL7 v2", "scans", "EPCIS", "$summary", "an app", "first reads", "$match"):
        assert any(name.startswith(workload) for name in rates), workload
