"""A write whose outcome is unknown can be repeated if it depends on a lookup, has an
`Idempotency-Key`, or comes from `record put`."""

import asyncio
import json
from functools import partialmethod
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from client.api import Client
from gateway.core.chain import VALIDITY_MS
from gateway.database import DatabaseProblem
from gateway.database.sqlite import DATABASE_FILE
from ledger.schema.identity import PRINCIPAL
from ledger.schema.record import CATEGORY, RECORD
from ledger.state import decoded
from node.backend import Busy
from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.fhir.bundles.repeats import KEY, time_out
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import open_ward
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import Harness, Reply, observation, patient, transaction
from tests.gateway.http.helpers import save_wallets

NUMBERLESS = {"resourceType": "Patient", "name": [{"family": "Doe"}]}


def count(harness: Harness) -> tuple[int, ...]:
    """Returns the numbers of principals and records on the chain."""
    state = harness.solo.store.state
    return len([*PRINCIPAL.scan(state, b"")]), len([*RECORD.scan(state, b"")])


def ids(reply: Reply) -> list[str]:
    assert reply.status == 200, reply.body
    return [each["response"]["location"].split("/")[1] for each in reply.document["entry"]]


@pytest.mark.parametrize("person", [patient("Doe"), NUMBERLESS], ids=["number", "no number"])
@pytest.mark.parametrize("first", ["committed", "pending", "lost"])
async def test_bundle_is_stored_once_whatever_became_of_the_first_request(
    harness: Harness, person: Any, first: str
) -> None:
    node, bundle = harness.a.solo, transaction(person, observation(), observation())
    principals, records = count(harness)
    await harness.a.gateway.fence.token()  # The first token takes a block of its own.
    node.autocommit = first == "committed"
    with pytest.MonkeyPatch.context() as patch:
        time_out(harness, patch)
        assert (await harness.a.post("", bundle, headers=KEY)).status == 503
    if first == "lost":
        node._pool.clear()
    node.autocommit = True
    stored = ids(await harness.a.post("", bundle, headers=KEY))
    assert stored == ids(await harness.a.post("", bundle, headers=KEY))
    assert count(harness) == (principals + 1, records + 3)
    pseudonym = bytes.fromhex(stored[0])[:16]
    wallet, state = harness.wallet(pseudonym), decoded(harness.solo.store.state)
    (key,) = wallet.category_keys
    assert CATEGORY.get(state, pseudonym, key.name.category, key.name.author) is not None
    await harness.grant(wallet)


DOCTOR = {"resourceType": "Practitioner", "identifier": [{"system": "urn:staff", "value": "7"}]}
LOOKUPS: dict[str, tuple[Any, dict[str, str]]] = {
    "create": (DOCTOR, {"method": "POST", "url": "Practitioner", "ifNoneExist": "identifier=7"}),
    "update": (DOCTOR, {"method": "PUT", "url": "Practitioner?identifier=urn:staff|7"}),
    "own id": (DOCTOR | {"id": "d"}, {"method": "PUT", "url": "Practitioner/d"}),
    "number": (patient("Doe"), {"method": "POST", "url": "Patient"}),
}


def looking_up(kind: str) -> Any:
    resource, request = LOOKUPS[kind]
    entry = {"resource": resource, "request": request}
    return {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}


@pytest.mark.parametrize("kind", LOOKUPS)
@pytest.mark.parametrize("between", ["nothing", "restart", "rebuild"])
async def test_write_that_depends_on_a_lookup_is_not_doubled_after_a_timeout(
    hospitals: Hospitals, tmp_path: Path, kind: str, between: str
) -> None:
    def files(pattern: str) -> list[Path]:
        return list(tmp_path.glob(f"hospital-a/gateway/{pattern}"))

    def delete_database() -> None:
        for each in files(f"{DATABASE_FILE}*"):
            each.unlink()

    async with open_ward(hospitals, tmp_path) as ward:
        harness = ward.harness
        await harness.a.post("/Practitioner", {"resourceType": "Practitioner"})  # Creates the key.
        await harness.a.gateway.fence.token()  # The first token takes a block of its own.
        principals, records = count(harness)
        harness.a.solo.autocommit = False
        with pytest.MonkeyPatch.context() as patch:
            time_out(harness, patch)
            assert (await harness.a.post("", looking_up(kind))).status == 503
        harness.a.solo.autocommit = True
        if between != "nothing":
            await ward.restart(meanwhile=delete_database if between == "rebuild" else lambda: None)
        ids(await harness.a.post("", looking_up(kind)))
        harness.solo.commit()
        assert count(harness) == (principals + (kind == "number"), records + 1)
        assert set(ward.versions().values()) == {1}


async def test_only_block_time_shows_that_a_write_has_expired(harness: Harness) -> None:
    await harness.a.gateway.fence.token()  # The first token takes a block of its own.
    node = harness.a.solo
    await harness.a.post("/Practitioner", {"resourceType": "Practitioner"})
    _, records = count(harness)
    node.autocommit = False
    with pytest.MonkeyPatch.context() as patch:
        time_out(harness, patch)
        assert (await harness.a.post("", looking_up("create"))).status == 503
    node.autocommit, submit, proposed_s = True, node.submit, harness.clock.now_s

    async def after_the_earlier_block(*arguments: Any) -> bytes:
        """Commits a block that was proposed before the outage, and so has that time."""
        if node._pool:
            now_s, harness.clock.now_s = harness.clock.now_s, proposed_s
            node.commit()
            harness.clock.now_s = now_s
        return await submit(*arguments)

    harness.clock.now_s += 2 * VALIDITY_MS / 1_000
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "submit", after_the_earlier_block)
        ids(await harness.a.post("", looking_up("create")))
    assert count(harness)[1] == records + 1


async def test_write_is_not_doubled_if_the_node_was_too_busy_to_await_it(harness: Harness) -> None:
    await harness.a.gateway.fence.token()  # The first token takes a block of its own.
    node, (principals, records) = harness.a.solo, count(harness)
    node.autocommit = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "committed", AsyncMock(side_effect=Busy("node.too_many_waiters", "")))
        assert (await harness.a.post("", looking_up("number"))).status == 503
    node.autocommit = True
    ids(await harness.a.post("", looking_up("number")))
    assert count(harness) == (principals + 1, records + 1)


async def test_write_that_fails_after_its_commit_is_found_by_the_repeat(harness: Harness) -> None:
    principals, records = count(harness)
    with pytest.MonkeyPatch.context() as patch:
        failing = Mock(side_effect=DatabaseProblem("database.unreachable"))
        patch.setattr(harness.a.gateway.keyring, "keep", failing)
        assert (await harness.a.post("", looking_up("number"))).status == 503
    ids(await harness.a.post("", looking_up("number")))
    assert count(harness) == (principals + 1, records + 1)


async def test_key_covers_only_the_same_resource_from_the_same_caller(harness: Harness) -> None:
    liz, _ = await harness.liz()
    height = observation(f"Patient/{liz.hex()}")
    replies = [
        await harness.a.post("/Observation", height, headers=KEY),
        await harness.a.post("/Observation", height, headers=KEY, who="service"),
        await harness.a.post("/Observation", height, headers={"Idempotency-Key": "second"}),
        await harness.a.post("/Observation", height),
    ]
    assert [reply.status for reply in replies] == [201] * 4
    assert len({reply.document["id"] for reply in replies}) == 4
    other = await harness.a.post("/Observation", height | {"status": "amended"}, headers=KEY)
    assert (other.status, other.reason) == (422, "fhir.key_reused")
    again = await harness.a.post("/Observation", height, headers=KEY)
    assert (again.status, again.document["id"]) == (200, replies[0].document["id"])


@pytest.mark.slow
@pytest.mark.parametrize("writer", ["doctor", "liz"])
async def test_record_put_resumes_after_a_timeout(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str], writer: str
) -> None:
    harness.clock.follow_real_time()
    liz, own = await harness.liz()
    (path := tmp_path / "commands").mkdir()
    wallets = {"doctor": harness.a.staff["clinician"], "liz": own}
    save_wallets(path, harness, [Person(writer, harness.a, wallets[writer])])
    (file := path / "height.json").write_text(json.dumps(observation(f"Patient/{liz.hex()}")))

    async def put() -> Outcome:
        harness.clock.follow_real_time()
        whose = ("--api", harness.a.runner.url, "--as", writer, "--json")
        return await asyncio.to_thread(Terminal(capsys).run, "record", "put", file, *whose)

    _, records = count(harness)
    with settings(path, harness.a.runner.url):
        with pytest.MonkeyPatch.context() as patch:
            time_out(harness, patch)
            # A patient's command would otherwise send its transaction again for 30 seconds.
            patch.setattr(Client, "submit", partialmethod(Client.submit, wait="none"))
            failed = await put()
        assert (failed.code, "again" in failed.out + failed.err) == (6, True)
        resumed = await put()
        assert (resumed.code, count(harness)[1]) == (0, records + 1), resumed.err
        assert resumed.document["height"] is not None
        fresh = await put()
        assert (fresh.code, count(harness)[1]) == (0, records + 2), fresh.out + fresh.err
    assert list(path.rglob("*.put-*")) == []


async def test_token_without_a_read_scope_repeats_its_own_write_but_confirms_no_other(
    harness: Harness,
) -> None:
    liz, _ = await harness.liz()
    sent = observation(f"Patient/{liz.hex()}", identifier=[{"system": "urn:lab", "value": "7"}])
    bundle = transaction(sent)
    bundle["entry"][0]["request"] = {"method": "PUT", "url": "Observation?identifier=urn:lab|7"}

    async def version(who: str) -> str:
        reply = await harness.a.post("", bundle, who=who, scope="system/Observation.cus")
        assert reply.status == 200, reply.body
        return str(reply.document["entry"][0]["response"]["location"].rpartition("/")[2])

    writers = ("service", "service", "clinician", "clinician", "service")
    assert [await version(each) for each in writers] == ["1", "1", "2", "2", "3"]
