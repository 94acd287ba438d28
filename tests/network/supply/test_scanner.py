"""The scanner of a pharmacy whose links have gone silent."""

import json
import time
from pathlib import Path

import pytest

from cli.supply.formatting import NOT_CURRENT
from client import endpoints
from testnet import injection
from testnet.goods import events, names
from testnet.state import load_testnet
from tests.network.harness import running

pytestmark = [pytest.mark.network, pytest.mark.long]
A, MAKER, PRODUCT = "hospital-a", "manufacturer", names.gtin(10_103)
PACK = names.pack(PRODUCT, "S1")


async def test_an_approval_is_not_current_before_the_node_notices_a_cut(tmp_path: Path) -> None:
    now_ms, file = time.time_ns() // 1_000_000, tmp_path / "delivery.json"
    made = events.commissioning(MAKER, [PACK], "L1", "2040-06-30", now_ms)
    shipped = events.shipping(MAKER, [PACK], A, now_ms)
    file.write_text(json.dumps(events.document([made, shipped], now_ms)))
    with running(tmp_path / "net") as network:
        network.run("supply", "product", "register", PRODUCT, "--as", f"{MAKER}-administrator")
        network.run("supply", "party", "register", names.gln(A), "--as", f"{A}-administrator")
        await network.wait_for_agreement()
        network.run("supply", "capture", file, "--as", MAKER)
        await network.wait_for_agreement(idle=True)
        async with network.api(A) as api:

            async def is_approved() -> bool:
                verdict = await api.get(endpoints.VERDICT, code=PACK)
                return verdict.dispensable and verdict.current

            await network.local.async_wait_until(is_approved)
            await injection.partition(load_testnet(network.path), [[A]], abrupt=False)
            verdict = await api.get(endpoints.VERDICT, code=PACK)
        assert (verdict.dispensable, verdict.current) == (True, False)
        shown = network.run("supply", "verify", PACK, "--as", A).out.decode()
        assert {f"{PACK} may be dispensed", NOT_CURRENT} <= set(shown.splitlines())
