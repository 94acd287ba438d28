"""The supply view on real nodes: it agrees everywhere, and no fault of it stops a node."""

import os
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from client import endpoints
from client.errors import ApiError
from ledger.schema.goods import ProductRegister
from node.operator.directory import Directory
from simulator.goods import PRODUCT, Step
from testnet.bench.supply import Goods
from testnet.goods import names
from testnet.state import load_testnet
from tests.gateway.epcis.http.physical import MANUFACTURER, MEMBERS, History, Report, shuffled
from tests.network.faults.quota import QUOTA_BYTES, RESERVE_BYTES, fill_up
from tests.network.harness import NODES, Testnet, has_files, in_half_an_hour_ms, running
from tests.node.supply.goods import (
    backdated,
    digest_of,
    keepers_of,
    long_history,
    reporting,
    view_file,
)
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until, until

pytestmark = [pytest.mark.network, pytest.mark.long]
A, B, WHOLESALER = "hospital-a", "hospital-b", "wholesaler"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(
        tmp_path_factory.mktemp("view") / "testnet",
        *("--set", f"storage.quota_bytes={QUOTA_BYTES}"),
        *("--set", f"storage.reserve_bytes={RESERVE_BYTES}"),
    ) as made:
        yield made


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def folder_of(network: Testnet, node: str) -> Path:
    return Directory(network.path / node).supply_path


def keeper_of(network: Testnet, node: str) -> int:
    return until(lambda: keepers_of(network.pid(node)), f"the keeper of {node}")[0]


async def report(network: Testnet, *steps: Step) -> None:
    """Commits the steps of one member through its own node."""
    member = steps[0].member
    wallet = network.wallet(f"{member}-administrator")
    async with network.api(member) as api:
        for first in range(0, len(steps), 50):
            part = steps[first : first + 50]
            raw, attachments, _ = reporting(wallet, network.network.genesis_hash, now_ms(), part)
            submitted = await api.submit(raw, attachments)
            assert submitted.result is not None
            assert submitted.result.ok


async def new_pack(network: Testnet, member: str) -> str:
    serial = random_bytes(6).hex()
    await report(network, Step(member, "commissioning", now_ms(), serial, (serial,), 1))
    return f"{PRODUCT}/21/{serial}"


async def is_approved(network: Testnet, node: str, pack: str) -> bool:
    """Returns whether the scanner of the member that runs `node` approves `pack`."""
    async with network.api(node) as api:
        return (await api.get(endpoints.VERDICT, code=pack)).dispensable


async def wait_for_views(network: Testnet) -> None:
    height = (await network.wait_for_agreement(idle=True))["height"]
    for node in NODES:

        async def has_caught_up(node: str = node) -> bool:
            view = (await network.get(node))["supply_view"]
            return view["state"] == "following" and view["height"] >= height and not view["parked"]

        await async_until(has_caught_up, f"the view of {node}", poll_s=0.05)


async def assert_views_agree(network: Testnet, scratch: Path) -> None:
    await wait_for_views(network)
    assert len({digest_of(folder_of(network, node), scratch) for node in NODES}) == 1


async def capture(goods: Goods, reports: list[Report], node: str) -> None:
    for found in reports:
        tag = None
        is_for_patient = (found.recipient or "").startswith("patient")
        if is_for_patient or found.event.get("bizStep") == "dispensing":
            tag = random_bytes(16)
        builder = goods.capture(found.member, found.event, tag)
        await goods.commit(node, builder.sign(in_half_an_hour_ms()))


async def stock_and_traces(network: Testnet, node: str, history: History) -> tuple[Any, Any]:
    stock = {}
    async with network.api(node, MANUFACTURER) as api:
        for product in history.products:
            for row in (await api.get(endpoints.GROUP_STOCK, f"01/{product}")).rows:
                stock[row.organization, product] = (row.usable, row.held, row.on_the_way)
        traces = [(await api.get(endpoints.TRACE, pack)).trace for pack in history.lot_of]
    return stock, traces


async def test_a_shuffled_history_with_kills_gives_the_same_stock_and_traces_everywhere(
    network: Testnet, tmp_path: Path
) -> None:
    history = History(40, 40)
    goods = await Goods.open(load_testnet(network.path))
    builder = goods.builder(MANUFACTURER)
    for product in history.products:
        builder.add(ProductRegister(product, None, 0, None, False, None, None))
    await goods.commit(MANUFACTURER, builder.sign(in_half_an_hour_ms()))
    reports = shuffled(history.reports)
    half = len(reports) // 2
    await capture(goods, reports[:half], MANUFACTURER)

    orphan = keeper_of(network, WHOLESALER)
    os.kill(network.pid(WHOLESALER), signal.SIGKILL)
    os.kill(keeper_of(network, B), signal.SIGKILL)
    await capture(goods, reports[half:], MANUFACTURER)
    until(lambda: not has_files(orphan), "the keeper to end with its node")
    network.up()

    await assert_views_agree(network, tmp_path)
    answers = [await stock_and_traces(network, node, history) for node in NODES]
    assert answers == [answers[0]] * len(NODES)
    stock, traces = answers[0]
    assert all(trace.legs for trace in traces)
    for member in MEMBERS:
        for product in history.products:
            lots = [names.lot(product, number) for number in ("A", "B")]
            truth = sum(history.stock(member, lot) for lot in lots)
            assert stock.get((member, product), (0, 0, 0)) == (truth, 0, 0), (member, product)


async def test_a_deleted_or_damaged_view_is_rebuilt_without_a_vote(
    network: Testnet, tmp_path: Path
) -> None:
    pack = await new_pack(network, A)
    await wait_for_views(network)
    deleted = view_file(folder_of(network, A))
    shutil.rmtree(deleted.parent)
    await async_until(lambda: list(deleted.parent.glob("view-*.sqlite")), "a new view")
    network.kill_and_wait(B)
    for file in folder_of(network, B).iterdir():
        file.write_bytes(b"\xa5" * 8_192)
    network.up()
    await assert_views_agree(network, tmp_path)
    assert await is_approved(network, A, pack)


async def test_a_node_votes_while_its_view_hangs_and_its_scanner_approves_nothing(
    network: Testnet,
) -> None:
    pack = await new_pack(network, A)
    await wait_for_views(network)
    keeper = keeper_of(network, A)
    os.kill(keeper, signal.SIGSTOP)
    network.pause(B)  # Every block now needs the vote of A.
    try:
        await new_pack(network, A)
        assert not await is_approved(network, A, pack)
    finally:
        network.testnet("resume", B)
        os.kill(keeper, signal.SIGCONT)
    await wait_for_views(network)
    assert await is_approved(network, A, pack)


async def test_a_rebuild_waits_for_room_on_the_disk(network: Testnet, tmp_path: Path) -> None:
    pack = await new_pack(network, A)
    await wait_for_views(network)
    directory = Directory(network.path / A)

    async def warning(code: str) -> Any:
        found = [warned for warned in (await network.get(A))["warnings"] if warned["code"] == code]
        return next(iter(found), None)

    fill_up(directory, 3)
    try:
        await async_until(lambda: warning("disk.low"))
        shutil.rmtree(directory.supply_path)
        assert "free up space" in (await async_until(lambda: warning("supply.view_failing")))["fix"]
        async with network.api(A, deadline_s=3) as api:
            with pytest.raises(ApiError) as raised:
                await api.get(endpoints.TRACE, pack)
        assert (raised.value.status, raised.value.code) == (503, "supply.view_unavailable")
        await new_pack(network, B)
        await network.wait_for_agreement(await network.commit(A))
    finally:
        (directory.path / "ballast").unlink()
    await assert_views_agree(network, tmp_path)
    assert await is_approved(network, A, pack)


async def test_a_flood_of_backdated_events_stops_neither_votes_nor_others_scans(
    network: Testnet, tmp_path: Path
) -> None:
    pack = await new_pack(network, A)
    start_ms = now_ms()
    await report(network, *long_history(WHOLESALER, start_ms, 2_000))
    await wait_for_views(network)
    parked = []
    for number in range(30):
        await report(network, backdated(WHOLESALER, start_ms, number))
        height = await network.commit(A)

        async def has_the_block(height: int = height) -> bool:
            return (await network.get(A))["supply_view"]["height"] >= height

        # A scan waits only two seconds for the view, which a slow machine can exceed.
        await async_until(has_the_block, "the view", poll_s=0.01)
        async with network.api(A) as api:
            verdict = await api.get(endpoints.VERDICT, code=pack)
        assert verdict.dispensable, verdict.findings
        parked.append((await network.get(A))["supply_view"]["parked"])
    assert any(parked)
    await assert_views_agree(network, tmp_path)
