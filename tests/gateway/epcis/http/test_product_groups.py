"""A node knows the groups of interchangeable products, although the state has no index of them."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import pytest

from ledger.schema.goods import PRODUCT, ProductRegister
from node.api.server.product_groups import ProductGroups
from storage.protocols import Store
from testnet.goods import names
from tests.gateway.epcis.http.market import Market

GTINS = [names.gtin(10_200 + it) for it in range(4)]
GROUPS = ("saline", "heparin")


async def register(market: Market, gtin: str, group: str) -> None:
    action = ProductRegister(gtin, None, 0, None, False, None, None, group=group)
    await market.harness.submit(market.harness.a.staff["service"], action)


async def outlast_written_keys(market: Market) -> None:
    """Commits blocks until the store has forgotten what the current one wrote."""
    solo = market.harness.solo
    height = solo.commit()
    while solo.store.written_keys(height) is not None:
        solo.commit()
        for _ in range(9):
            await asyncio.sleep(0)  # Lets a task that follows the blocks run.


async def test_a_group_has_the_products_that_were_last_registered_in_it(market: Market) -> None:
    random, registered = Random(1), dict[str, str]()
    for step in range(20):
        for gtin in random.sample(GTINS, 2):
            registered[gtin] = random.choice((*GROUPS, ""))
            await register(market, gtin, registered[gtin])
        if step % 8 == 7:
            await outlast_written_keys(market)
        for group in GROUPS:
            reply = await market.b.get(f"{market.b.hospital.runner.url}/v1/stock/{group}")
            expected = sorted(gtin for gtin, it in registered.items() if it == group)
            assert reply.status == (200 if expected else 404)
            assert reply.document.get("products", []) == expected
    indexed = market.harness.solo.store.state.scan(b"")
    assert not [key for key, _ in indexed if any(it.encode() in key for it in GROUPS)]


class ScanCounter:
    """Stands for a store and its snapshots, and counts how often all products are read."""

    def __init__(self, store: Store) -> None:
        self._store, self.scans = store, 0
        self.tip, self.written_keys, self.get = store.tip, store.written_keys, store.state.get

    @contextmanager
    def snapshot(self) -> Iterator[ScanCounter]:
        with self._store.snapshot() as state:
            self.header = state.header
            yield self

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        self.scans += prefix == PRODUCT.prefix
        return self._store.state.scan(prefix)


@pytest.mark.parametrize(("is_following", "scans"), [(True, 1), (False, 2)])
async def test_a_node_that_follows_the_blocks_reads_all_products_once(
    market: Market, is_following: bool, scans: int
) -> None:
    store: Any = ScanCounter(market.harness.solo.store)
    groups = ProductGroups(store)
    task = asyncio.create_task(
        groups.run(market.harness.solo) if is_following else asyncio.sleep(0)
    )
    assert groups.gtins("saline") == ()
    await register(market, GTINS[0], "saline")
    await outlast_written_keys(market)
    assert (groups.gtins("saline"), store.scans) == ((GTINS[0],), scans)
    task.cancel()
    await asyncio.wait([task])
