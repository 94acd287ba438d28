"""The names that `import medlock` exports, and how its client reports a rejection."""

import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

import medlock
from chain.receipt import RECEIPT
from tests.node.api.conftest import Node

ROOT = Path(__file__).parents[3]


def test_every_exported_name_is_the_one_that_type_checkers_see() -> None:
    source = Path(medlock.__file__).read_text("utf-8")
    typed: dict[str, object] = {}
    exec(
        "\n".join(
            re.findall(
                r"^lazy (from (?!medlock)\S+ import (?:\([^)]*\)|.*))$", source, re.MULTILINE
            )
        ),
        {},
        typed,
    )
    assert {name: getattr(medlock, name) for name in medlock.__all__} == typed
    assert set(medlock.__all__) <= set(dir(medlock))
    assert not hasattr(medlock, "Transport")


def test_importing_the_package_loads_no_dependencies() -> None:
    program = "import sys, medlock; assert not {'aiohttp', 'msgspec'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True, cwd=ROOT)


async def test_commit_raises_the_code_of_a_rejection(node: Node) -> None:
    node.solo.autocommit = True
    node.clock.follow_real_time()
    wallet = node.cast.service
    builder = node.transactions.builder(wallet)
    builder.retract(bytes(32), 2)
    async with medlock.connect(node.runner.url, wallet, node.solo.genesis) as client:
        with pytest.raises(medlock.ApiError) as error:
            await client.commit(builder)
    assert error.value.code == "record.unknown"


@pytest.mark.parametrize("is_forged", [False, True])
async def test_a_commit_needs_its_own_valid_receipt(
    node: Node, monkeypatch: pytest.MonkeyPatch, *, is_forged: bool
) -> None:
    node.solo.autocommit = True
    node.clock.follow_real_time()
    async with medlock.connect(node.runner.url, node.cast.service, node.solo.genesis) as client:
        first, second = client.builder(), client.builder()
        author = medlock.organization_recipient((await client.members())[0])
        for builder in (first, second):
            builder.register_without_keys(builder.new_id(), author)
        receipt = RECEIPT.decode((await client.commit(first)).receipt or b"")
        if is_forged:
            receipt = replace(receipt, header=replace(receipt.header, timestamp_ms=1))
        monkeypatch.setattr(node.solo, "receipt", AsyncMock(return_value=RECEIPT.encode(receipt)))
        with pytest.raises(medlock.NotVerified):
            await client.commit(first if is_forged else second)
