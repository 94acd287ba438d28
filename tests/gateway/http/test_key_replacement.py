"""The commands that replace keys, against running gateways."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from cli.session import Session
from client.builder import ProxyScope, TransactionBuilder
from client.crypto.category import CategoryName, open_category_key
from client.errors import NotARecipient, Tampered
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, save_wallet
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import owner_of
from ledger.schema.identity import KeyRotate
from ledger.schema.record import KEY_GRANT
from ledger.state import decoded
from node.operator.errors import CommitTimeout
from tests.cli.member_commands import FAST, settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.harness import SECRET
from tests.gateway.http.harness import Harness, observation
from tests.gateway.http.helpers import save_wallets
from tests.support.randomness import random_bytes


class CommandRunner:
    """Runs commands at hospital B's node. Staff wallets are named after their kind."""

    def __init__(self, harness: Harness, path: Path, terminal: Terminal) -> None:
        self._harness, self._path, self._terminal = harness, path, terminal

    def keep(self, name: str, wallet: Wallet) -> None:
        save_wallet(self._path / f"{name}.wallet", wallet, SECRET, random_bytes, FAST)

    def wallet(self, name: str) -> Wallet:
        return load_wallet(self._path / f"{name}.wallet", SECRET)

    async def run(self, line: str) -> Outcome:
        return await asyncio.to_thread(self._terminal.run, *line.split(), "--json")

    async def ok(self, line: str) -> Any:
        outcome = await self.run(line)
        assert outcome.code == 0, outcome.err
        return outcome.document


@pytest.fixture
async def desk(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> AsyncIterator[CommandRunner]:
    harness.clock.follow_real_time()
    path = tmp_path / "commands"
    path.mkdir()
    save_wallets(path, harness, [])
    desk = CommandRunner(harness, path / "wallets", Terminal(capsys))
    for kind, wallet in harness.b.staff.items():
        desk.keep(kind, wallet)
    with settings(path, harness.b.runner.url):
        yield desk


def is_current(harness: Harness, wallet: Wallet) -> bool:
    """Returns whether the ledger has exactly the keys that `wallet` uses."""
    entry, public = queries.principal(harness.solo.store.state, wallet.principal), card(wallet)
    assert entry is not None
    signing = [each.public_key for each in entry.signing_keys]
    return (signing, entry.encryption_key) == ([public.signing_key], public.encryption_key)


async def test_every_kind_of_principal_replaces_its_own_keys(
    harness: Harness, desk: CommandRunner
) -> None:
    _, liz = await harness.liz()
    proxy = new_wallet("proxy", None, random_bytes)
    builder = harness.builder(liz)
    builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("consent",)), new=True)
    await harness.finish(builder)
    kinds: Any = ("administrator", "auditor", "clinician", "device", "service")
    staff = [new_wallet(kind, "hospital-b", random_bytes) for kind in kinds]
    builder = harness.builder(harness.b.staff["administrator"])
    for each in staff:
        builder.enroll(card(each))
    await harness.finish(builder)
    for old in (liz, proxy, *staff):
        desk.keep(f"own-{old.kind}", old)
        await desk.ok(f"principal rotate-key --as own-{old.kind}")
        new = desk.wallet(f"own-{old.kind}")
        assert is_current(harness, new)
        assert new.signing_seed != old.signing_seed
        assert new.encryption_keys[1:] == old.encryption_keys
    listed = (await desk.ok("principal list --as administrator"))["staff"]
    everybody = (*staff, *harness.b.staff.values())
    assert sorted(each["id"] for each in listed) == sorted(
        each.principal.hex() for each in everybody
    )


@pytest.mark.parametrize("committed", [False, True])
async def test_interrupted_replacement_loses_no_key(
    harness: Harness, desk: CommandRunner, *, committed: bool
) -> None:
    commit = Session.commit

    async def interrupted(session: Session, builder: TransactionBuilder) -> None:
        if committed:
            await commit(session, builder)
        raise CommitTimeout("the power fails")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Session, "commit", interrupted)
        assert "the power fails" in (await desk.run("principal rotate-key --as clinician")).err
    copied = desk.wallet("clinician")
    assert is_current(harness, copied) != committed
    await desk.ok("principal rotate-key --as clinician")
    assert is_current(harness, desk.wallet("clinician"))
    assert desk.wallet("clinician").signing_seed not in copied.pending_signing_seeds


async def test_running_gateway_gets_new_keys_even_if_a_thief_rotated_first(
    harness: Harness, desk: CommandRunner
) -> None:
    assert "--gateway" in (await desk.run("principal rotate-key --as service")).err
    desk.keep("foreign", harness.a.staff["service"])
    assert "does not belong to" in (await desk.run("principal rotate-key --as foreign")).err
    assert (
        "auth.administrator" in (await desk.run("principal rotate-key --gateway --as service")).err
    )
    stolen, thief = harness.b.staff["service"], new_wallet("service", "hospital-b", random_bytes)
    builder = harness.builder(stolen)
    builder.rotate_keys(stolen.principal, thief.signing_key, None, 0)
    await harness.finish(builder)
    assert not harness.b.gateway.document()["keys"]["has_service_key"]
    assert "gateway.service_key" in [each.code for each in harness.b.gateway.warnings()]
    await desk.ok("principal rotate-key --gateway --as administrator")
    assert is_current(harness, harness.b.gateway.chain.wallet)
    await harness.b.gateway.writer.put(stolen.author, b"{}")


async def test_gateway_adopts_its_new_keys_automatically(harness: Harness) -> None:
    new = await harness.b.gateway.service_keys.prepare_service_keys()
    await harness.b.gateway.service_keys.prepare_service_keys()
    rotation = KeyRotate(new.id, new.signing_key, new.encryption_key, 0)
    await harness.submit(harness.b.staff["administrator"], rotation)
    assert card(harness.b.gateway.chain.builder().sender) == new
    await harness.settled()
    assert card(harness.b.gateway.chain.wallet) == new


def opens(harness: Harness, wallet: Wallet, record: bytes) -> bool:
    """Returns whether `wallet` can open the record's category key, given a copy of the chain."""
    state = decoded(harness.solo.store.state)
    entry, target = queries.record(state, record), patient_queries.target(state, record)
    assert entry is not None
    assert entry.content is not None
    assert target is not None
    place = (owner_of(record), target.category, target.author, entry.content.epoch)
    epoch = patient_queries.epoch(state, *place)
    assert epoch is not None
    key_grant = KEY_GRANT.get(state, *place, wallet.author)
    raw = harness.solo.attachments.read(epoch.seals if key_grant is None else key_grant.sealed)
    try:
        open_category_key(
            raw, CategoryName(*place), harness.hospitals.genesis.chain_id, wallet.keyring()
        )
    except NotARecipient, Tampered:
        return False
    return True


async def test_old_organization_key_opens_nothing_written_later(
    harness: Harness, desk: CommandRunner
) -> None:
    liz, her_wallet = await harness.liz()
    await harness.grant(her_wallet)
    about_liz = json.dumps(observation(f"Patient/{liz.hex()}")).encode()
    stolen = harness.b.staff["service"]

    async def read(records: list[bytes]) -> None:
        for each in records:
            reply = await harness.b.get(f"{harness.b.runner.url}/v1/records/{each.hex()}/content")
            assert reply.status == 200, reply.body

    async def write() -> list[bytes]:
        records = [
            (await gateway.writer.put(owner, about_liz)).outcome
            for gateway in (harness.a.gateway, harness.b.gateway)
            for owner in (liz, gateway.chain.owner)
        ]
        await read(records)
        return records

    earlier = await write()
    await desk.ok("consortium organization rotate-key --as administrator")
    later = await write()
    assert [opens(harness, stolen, each) for each in earlier + later] == [True] * 4 + [False] * 4
    assert all(opens(harness, harness.b.gateway.chain.wallet, each) for each in earlier + later)
    await read(earlier)
    assert (
        "rekey_too_soon"
        in (await desk.run("consortium organization rotate-key --as administrator")).err
    )
    assert harness.b.gateway.chain.wallet.organization_keys[1:] == stolen.organization_keys
    assert harness.b.gateway.document()["keys"]["overlap"]
    harness.clock.now_s += 3_601
    assert not harness.b.gateway.document()["keys"]["overlap"]


async def test_organization_without_a_gateway_must_name_its_service_wallet(
    harness: Harness, desk: CommandRunner
) -> None:
    for kind, wallet in harness.hospitals.staff["wholesaler"].items():
        desk.keep(f"other-{kind}", wallet)
    command = "consortium organization rotate-key --as other-administrator"
    for wrong in ("", "--service-wallet service", "--service-wallet other-auditor"):
        assert "E070" in (await desk.run(f"{command} {wrong}")).err
    await desk.ok(f"{command} --service-wallet other-service")
    new, _ = desk.wallet("other-service").organization_keys
    assert queries.members(harness.solo.store.state)[-1].encryption_key == new.public
