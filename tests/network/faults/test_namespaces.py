"""Links that fail silently: packets are dropped while the sockets stay open."""

from collections.abc import Iterator

import pytest

from tests.network.faults.namespaces import Switch, in_namespaces, unavailable
from tests.network.faults.register import register
from tests.network.harness import NODES, Testnet

pytestmark = [pytest.mark.network, pytest.mark.long]
Joined = tuple[Testnet, Switch]


@pytest.fixture(scope="module")
def joined(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Joined]:
    if (reason := unavailable()) is not None:
        pytest.skip(reason)
    with in_namespaces(tmp_path_factory.mktemp("namespaces") / "testnet") as network_and_switch:
        yield network_and_switch


async def test_a_register_stays_linearizable_while_links_fail_silently(joined: Joined) -> None:
    network, switch = joined
    async with register(network) as seen:
        await seen.wait_for_progress()
        primary = str((await network.get("hospital-a"))["primary"])
        rest = [name for name in NODES if name != primary]
        switch.split(rest)
        await seen.wait_for_progress()
        switch.split(NODES[:2], NODES[2:])
        await network.wait_for_view_change(*NODES)
        switch.heal()
        await seen.wait_for_progress()
    await seen.check()


async def test_a_primary_that_cannot_receive_does_not_stop_the_others(joined: Joined) -> None:
    network, switch = joined
    deaf = str((await network.wait_for_agreement())["primary"])
    hearing = next(name for name in NODES if name != deaf)
    switch.deafen(deaf)
    try:
        heights = [await network.commit(hearing) for _ in range(3)]
        assert (await network.get(hearing))["primary"] != deaf
        assert (await network.get(deaf))["height"] < heights[-1]
    finally:
        switch.undeafen(deaf)
    await network.wait_for_agreement(heights[-1])
