"""The names that `import medlock` exports, and the example in docs/python-api.md."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest

import medlock
from client.genesis_file import save_genesis
from client.wallets.wallet import save_wallet
from ledger.ids import grantee_of, organization_owner
from ledger.schema.consent import CONSENT
from testnet.state import DEFAULT_DIRECTORY, PASSPHRASE, WALLETS
from tests.client.harness import FAST
from tests.node.api.conftest import Node
from tests.support.randomness import random_bytes

ROOT = Path(__file__).parents[3]


def test_every_exported_name_is_the_one_that_type_checkers_see() -> None:
    source = Path(medlock.__file__).read_text("utf-8")
    typed: dict[str, object] = {}
    exec("\n".join(re.findall(r"^    (from .*)$", source, re.MULTILINE)), {}, typed)
    assert {name: getattr(medlock, name) for name in medlock.__all__} == typed
    assert set(medlock.__all__) <= set(dir(medlock))
    assert not hasattr(medlock, "Transport")


def test_importing_the_package_loads_no_dependencies() -> None:
    program = "import sys, medlock; assert not {'aiohttp', 'msgspec'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True, cwd=ROOT)


async def test_the_documented_example_runs(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    page = (ROOT / "docs/python-api.md").read_text("utf-8")
    (example,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    assert len(example.splitlines()) <= 20
    node.solo.autocommit = True
    node.clock.follow_real_time()
    wallets = tmp_path / DEFAULT_DIRECTORY / WALLETS
    wallets.mkdir(parents=True)
    (wallets / PASSPHRASE).write_bytes(b"secret\n")
    save_wallet(wallets / "hospital-a.wallet", node.cast.service, b"secret", random_bytes, FAST)
    save_genesis(wallets.parent / "genesis.json", node.solo.genesis)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["example.py", node.runner.url])

    await asyncio.to_thread(exec, example, {})

    assert capsys.readouterr().out == '{"resourceType":"Patient"} in block 1\n'
    ((consent, _),) = CONSENT.scan(node.solo.store.state)
    assert grantee_of(consent) == organization_owner("hospital-b")


async def test_commit_raises_the_code_of_a_rejection(node: Node) -> None:
    node.solo.autocommit = True
    node.clock.follow_real_time()
    wallet = node.cast.service
    builder = node.transactions.builder(wallet)
    builder.retract(bytes(32), 2)
    async with medlock.connect(node.runner.url, (wallet.principal, wallet.signing_key)) as client:
        with pytest.raises(medlock.ApiError) as error:
            await client.commit(builder)
    assert error.value.code == "record.unknown"
