"""An organization's capture settings on a real node."""

from pathlib import Path

import pytest

from ledger.ids import event_category
from ledger.schema.goods import EVENT
from tests.network.gateways import A
from tests.network.harness import running
from tests.network.transcript import ROOT

pytestmark = pytest.mark.network


async def test_settings_apply_to_the_command_while_the_gateway_is_off(tmp_path: Path) -> None:
    settings = ("enabled=false", "epcis_visibility=parties", "epcis_policy=recording")
    options = [f"--set=gateway.{each}" for each in settings]
    with running(tmp_path / "net", *options, names=(A,)) as network:
        file = ROOT / "configs" / "samples" / "supply" / "receiving-at-hospital.json"
        network.run("supply", "capture", file, "--as", f"{A}-administrator")
        async with network.api(A) as api:
            entry = await api.value(EVENT.key(1), EVENT)
    assert entry is not None
    assert entry.content.category != event_category()
    assert not entry.binding
