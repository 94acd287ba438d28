"""A recall points to the rejected HL7 v2 messages that may name its goods."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from client.endpoints import SUPPLY_ALERTS
from client.inbox import INBOX
from gateway.database.encrypted_map import EncryptedMap
from gateway.hl7v2.mllp import END, START
from gateway.plugin import GatewayPlugin
from ledger.schema.consortium import OrganizationSuspend
from ledger.schema.quality import RecallAcknowledge
from testnet.goods import names
from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.epcis.http.market import PACK, PRODUCT, B, Market, commissioning
from tests.gateway.hl7v2.feeds import ADT, Ward, adt, merge, message, pid, with_keys
from tests.gateway.http.decision_table import Person
from tests.gateway.http.helpers import erase, save_wallets, vote
from tests.support import samples
from tests.support.waiting import async_until

BARCODE, SERIAL = f"01{PRODUCT}10L1", PACK.rpartition("/")[2]


@pytest.fixture
async def ward(market: Market, tmp_path: Path) -> AsyncIterator[Ward]:
    """The market's hospital, which is `harness.a` to a ward."""
    await market.register(PRODUCT)
    async with AsyncExitStack() as running:
        yield Ward(
            replace(market.harness, a=market.harness.b, b=market.harness.a), tmp_path, running
        )


@pytest.fixture
async def recall(market: Market, ward: Ward) -> str:
    return await market.recall(names.lot(PRODUCT, "L1"))


def rxa(lot: str = "L1", day: str = "20230201", status: str = "CP|A", drug: str = "03") -> str:
    return f"RXA|0|1|{day}||{drug}{'|' * 10}{lot}|||||{status}"


def vxu(*segments: str, person: str = pid()) -> bytes:
    return message("VXU^V04", 1, person, *segments)


def misdated(lot: str = "L1") -> bytes:
    return vxu(rxa(lot, "201501011"))


async def send(ward: Ward, *messages: bytes, application: str = "APP") -> list[str]:
    """Sends messages to the port that a node opens. Returns the code of each acknowledgment."""
    senders = {ADT.name: replace(ADT, application=application, ignore=("BAR",))}
    node: Any = SimpleNamespace(
        path=Path(), hl7v2_senders=senders, hl7v2_listen="127.0.0.1:0", development=False
    )
    plugin, codes = GatewayPlugin(ward.harness.a.gateway, 1), []
    plugin.open_mllp(node, node)
    plugin._has_started, port = True, plugin._mllp
    assert port is not None
    ward.harness.a.gateway.chain.registry.unregister(port.traffic)
    with port.socket, closing(plugin._requests), closing(plugin._background):
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(port.run())
            reader, writer = await asyncio.open_connection(*port.socket.getsockname())
            with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionResetError):
                for each in messages:
                    writer.write(START + each + END)
                    codes.append((await reader.readuntil(END)).partition(b"\rMSA|")[2][:2].decode())
            serving.cancel()
    return codes


async def search(ward: Ward, recall: str, **request: Any) -> Any:
    hospital = ward.harness.a
    return await hospital.get(f"{hospital.runner.url}/v1/recalls/{recall}/records", **request)


async def listed(ward: Ward, recall: str) -> list[str]:
    """Returns the control IDs of the rejected messages."""
    page = (await search(ward, recall)).document
    assert page["gaps"] == (["rejected"] if page.get("rejected") else [])
    return sorted(each["label"] for each in page.get("rejected", ()))


async def alerts(ward: Ward) -> list[str]:
    await ward.harness.a.gateway.index_status.wait_until_current()
    reply = await ward.harness.a.get(ward.harness.a.runner.url + SUPPLY_ALERTS.path, who="service")
    return [each["kind"] for each in reply.document["alerts"]]


# Each row says which recalls list the message: of its lot, of its pack, or of another product.
MESSAGES = {
    "date": (misdated(), "lot"),
    "action": (vxu(rxa(status="|CP")), "lot"),
    "refused": (vxu(rxa(status="RE|CP")), "lot"),
    "typed": (misdated("D7~Lot# l-1"), "lot"),
    "stranger": (vxu(rxa(), person=pid("1", "Bell^Bo", "19990101")), "lot"),
    "unnumbered": (vxu(rxa(), person="PID|1"), "lot"),
    "two": (vxu(rxa("L2"), pid("2"), rxa()), "lot"),
    "batch": (vxu(rxa("L2")) + b"\r" + vxu(rxa()), "lot"),
    "envelope": (b"FHS|^~\\&|APP\rBHS|^~\\&|APP\r" + vxu(rxa()) + b"\rBTS|1\rFTS", "lot"),
    "transfused": (message("BTS^O31", 1, pid(), f"BTX|1{'|' * 6}L1"), "lot"),
    "issued": (message("BPS^O29", 1, pid(), f"BPX|1{'|' * 9}L1"), "lot"),
    "adverse": (message("ORU^R01", 1, "PID|1", "OBX|1|ST|30955-9&30959-1^^LN||L1"), "lot"),
    "version": (vxu(rxa()).replace(b"|2.5", b"|2.2"), "lot"),
    "type": (message("DFT^P03", 1, pid(), "OBX|1|ST|30959-1^^LN||L1"), "lot"),
    "bytes": (vxu(rxa(), "NTE|1||") + b"\xff\x00", "lot pack other"),
    "charset": (vxu(rxa()).replace(b"|2.5", b"|2.5||||||KOI8"), "lot pack other"),
    "broken": (vxu(rxa(drug="03^Meas\rles")), "lot"),
    "unix": (misdated().replace(b"\r", b"\n"), "lot"),
    "indented": (misdated().replace(b"\rRXA|0", b"\r RXA|0"), "lot"),
    "lowercase": (vxu(rxa()).replace(b"RXA", b"rxa"), "lot"),
    "dispensed": (message("RDS^O13", 1, "PID|1", f"RXD|1|7{'|' * 16}L1"), "lot"),
    "given": (message("RGV^O15", 1, "PID|1", f"RXG|1|||7{'|' * 15}L1"), "lot"),
    "separator": (vxu(rxa(f"{BARCODE}\x1d21S")), "lot pack"),
    "implant": (message("ORU^R01", 1, "PID|1", f"PRT|1{'|' * 9}{BARCODE}"), "lot pack"),
    "coded": (vxu(rxa("", "x", drug=f"{PRODUCT}^^GTIN")), "lot pack"),
    "serial": (message("ADT^A08", 1, "PID|1", f"PRT|1{'|' * 19}{SERIAL}"), "lot pack"),
    "in a word": (message("ADT^A08", 1, "PID|1", f"PRT|1{'|' * 19}X{SERIAL}"), "pack"),
    "many": (misdated(",".join(f"L{it}" for it in range(600))), "lot"),
    "repeated": (vxu(*[rxa(day="x")] * 2_000), "lot"),
    "competitor": (misdated("L10"), ""),
    "lotless": (misdated(""), ""),
    "training": (vxu(rxa()).replace(b"|P|", b"|T|"), ""),
    "unknown": (vxu(rxa()).replace(b"|APP|", b"|GUEST|"), ""),
}


async def test_lists_messages_whatever_they_were_rejected_for(market: Market, ward: Ward) -> None:
    await with_keys(ward)
    before = ward.versions()
    for name, (data, _) in MESSAGES.items():
        head, _, rest = data.partition(b"|1|")
        assert await send(ward, head + f"|{name}|".encode() + rest) in (["AE"], ["AR"]), name
    assert ward.versions() == before
    await market.register(other := names.gtin(20_999))
    scopes = {"pack": PACK, "other": names.lot(other, "Z9"), "lot": names.lot(PRODUCT, "L1")}
    for kind, scope in scopes.items():
        if kind == "lot":  # Until now, the pack's lot was unknown.
            await market.a.captured(commissioning())
        expected = sorted(name for name, (_, kinds) in MESSAGES.items() if kind in kinds)
        assert await listed(ward, await market.recall(scope)) == expected


@pytest.mark.parametrize("codec", ["utf-16", "utf-16-be", "utf-32"])
async def test_lists_a_message_in_a_wide_encoding(ward: Ward, recall: str, codec: str) -> None:
    assert await send(ward, vxu(rxa()).decode().encode(codec)) == ["AE"]
    assert await listed(ward, recall) == ["1"]


async def test_lists_a_message_that_its_senders_settings_ignore(ward: Ward, recall: str) -> None:
    height = ward.height
    assert await send(ward, message("BAR^P01", 1, pid())) == ["AA"]
    assert ward.height == height
    assert await send(ward, message("BAR^P01", 1, pid(), rxa())) == ["AA"]
    assert await listed(ward, recall) == ["1"]


async def test_the_command_names_a_rejected_sample(
    market: Market, ward: Ward, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = (samples.require(samples.HL7V2) / "microsoft" / "VXU.hl7").read_bytes()
    assert await send(ward, data, application="NISTEHRAPP") == ["CE"]
    recall, hospital = await market.recall(names.lot(PRODUCT, "315841")), ward.harness.a
    ward.harness.clock.follow_real_time()
    (folder := tmp_path / "commands").mkdir()
    save_wallets(folder, market.harness, [Person("own", hospital, hospital.gateway.chain.wallet)])
    with settings(folder, hospital.runner.url):
        line = ("supply", "recall", "patients", recall, "--as", "own")
        result = await asyncio.to_thread(run := Terminal(capsys).run, *line)
        (found,) = (await search(ward, recall)).document["rejected"]
        assert found["id"] in result.out
        dismiss = ("supply", "recall", "dismiss", found["id"], "--as", "own")
        assert (await asyncio.to_thread(run, *dismiss)).code == 0
        assert "has not dispensed" in (await asyncio.to_thread(run, *line)).out
        assert (await asyncio.to_thread(run, *dismiss)).code == 1
    assert "has not dispensed" not in result.out
    assert "the list may be incomplete: messages that were not stored" in result.out
    assert "message NIST-IZ-AD-2.1_Send_V04_Z22 from admissions, received at" in result.out


@pytest.mark.parametrize("has_records", [False, True])
async def test_alerts_until_acknowledged(ward: Ward, recall: str, has_records: bool) -> None:
    await send(ward, vxu(rxa("L2")) if has_records else misdated("L2"))
    assert await alerts(ward) == []
    await send(ward, misdated())
    assert await alerts(ward) == ["recall.dispensed"]
    ward.harness.clock.now_s += 1
    answer = RecallAcknowledge(bytes.fromhex(recall), (), (), 0, 0)
    await ward.harness.submit(ward.harness.a.staff["service"], answer)
    height = ward.blocks
    await send(ward, misdated())
    assert (await alerts(ward), ward.blocks) == ([], height)
    await send(ward, misdated(""))
    assert await alerts(ward) == []
    ward.harness.clock.now_s += 1
    await send(ward, misdated("L1~L3"))
    assert await alerts(ward) == ["recall.dispensed"]


async def test_an_undecodable_message_makes_a_recall_only_unclear(ward: Ward, recall: str) -> None:
    await send(ward, MESSAGES["charset"][0])
    assert [await alerts(ward) for _ in range(2)] == [["recall.unclear"]] * 2
    ward.harness.clock.now_s += 1
    answer = RecallAcknowledge(bytes.fromhex(recall), (), (), 0, 0)
    await ward.harness.submit(ward.harness.a.staff["service"], answer)
    assert await alerts(ward) == []


async def test_outlives_the_database_until_the_message_is_accepted(ward: Ward, recall: str) -> None:
    renamed = pid("1", "Bell^Anna")
    refused = vxu(rxa(), person=pid("1", "Bell^Anna", sex="M")).replace(b"|1|P", b"|2|P")
    assert await send(ward, adt("A01", 0, pid()), refused, misdated()) == ["AA", "AE", "AE"]
    assert await listed(ward, recall) == ["1", "2"]
    assert await send(ward, adt("A08", 0, renamed), refused) == ["AA", "AA"]
    assert await listed(ward, recall) == ["1"]
    await ward.restart(lose_database=True)
    assert await listed(ward, recall) == [""]
    await send(ward, misdated())
    assert await listed(ward, recall) == ["1"]


async def test_a_rebuild_keeps_the_times_and_so_the_alert(ward: Ward, recall: str) -> None:
    """The gateway processes old blocks in batches."""
    assert await send(ward, adt("A01", 0, pid())) == ["AA"]
    ward.harness.clock.now_s += 60
    answer = RecallAcknowledge(bytes.fromhex(recall), (), (), 0, 0)
    await ward.harness.submit(ward.harness.a.staff["service"], answer)
    ward.harness.clock.now_s += 60
    await send(ward, misdated())
    (before,) = (await search(ward, recall)).document["rejected"]
    await ward.restart(lose_database=True)
    (after,) = (await search(ward, recall)).document["rejected"]
    assert (after["time_ms"], await alerts(ward)) == (before["time_ms"], ["recall.unclear"])


@pytest.mark.parametrize("is_suspended", [False, True])
async def test_a_rejection_waits_until_it_can_be_noted(ward: Ward, is_suspended: bool) -> None:
    if is_suspended:
        await vote(ward.harness, OrganizationSuspend(B))
    else:
        ward.harness.a.solo.is_ready = False
    assert await send(ward, misdated()) == []


async def test_names_no_patient_and_only_to_its_own_staff(ward: Ward, recall: str) -> None:
    patient = await with_keys(ward)
    await send(ward, misdated(), adt("A01", 1, pid("2")), merge(2, pid(), "2"))
    accesses, page = ward.accesses, (await search(ward, recall)).document
    assert page["items"] == []
    (found,) = page["rejected"]
    assert set(found) == {"id", "time_ms", "sender", "label"}
    assert ward.accesses == accesses
    ward.harness.a.staff = {
        **ward.harness.a.staff,
        "patient": ward.harness.wallet(patient),
        "outsider": ward.harness.b.staff["service"],
    }
    for who in ("administrator", "patient", "outsider"):
        assert (await search(ward, recall, who=who)).status == 403
    await erase(ward.harness, patient)
    assert (await search(ward, recall)).document == page


@pytest.mark.parametrize("loss", ["expiry", "erasure"])
async def test_every_recall_lists_an_entry_without_content(
    ward: Ward, recall: str, loss: str
) -> None:
    patient = await with_keys(ward)
    await send(ward, misdated("L2"))
    assert await listed(ward, recall) == []
    if loss == "expiry":
        ward.wait_a_month()
        await asyncio.to_thread(ward.harness.a.gateway.inbox.expire)
    else:
        await erase(ward.harness, patient)
        await async_until(lambda: ward.harness.a.gateway.heights()["erasure"] == ward.height)
    assert (await listed(ward, recall), await alerts(ward)) == (["1"], ["recall.unclear"])


@pytest.mark.parametrize("lose_database", [False, True])
async def test_lists_the_entries_of_the_first_release_until_they_are_dismissed(
    ward: Ward, recall: str, lose_database: bool
) -> None:
    """That release committed a mark for each of a message's goods, and stored only a label."""
    gateway, entry = ward.harness.a.gateway, b"entry id"
    for goods in (b"some lot", b"a serial"):
        ward.harness.clock.now_s += 1
        await gateway.chain.commit_actions(gateway.inbox.marks.of(goods + entry))
    EncryptedMap(gateway.database, "rejections").put(entry, b"%d admissions C 7" % ward.height)
    await ward.restart(lose_database=lose_database)
    assert await listed(ward, recall) == ["" if lose_database else "C 7"]
    url = ward.harness.a.runner.url + INBOX.path
    (found,) = (await ward.harness.a.get(url)).document["items"]
    assert (found["id"], found["content"]) == (entry.hex(), "missing")
    assert (await ward.harness.a.ask("POST", f"{url}/{entry.hex()}/dismiss")).status == 200
    assert await listed(ward, recall) == []
