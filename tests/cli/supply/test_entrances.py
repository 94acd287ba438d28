"""A capture has the same result through the command and through each of the gateway's routes."""

import json
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count, takewhile
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from msgspec.structs import replace

from client.builder import TransactionBuilder
from client.capture.planning import CaptureOptions, fallback_id, plan
from client.wallets.wallet import new_wallet
from ledger.ids import event_category
from ledger.prepare import prepare
from ledger.schema.goods import EVENT, EventEntry, SupplyCapture
from ledger.state import decoded
from supply.epcis.document import parse_document
from testnet.goods import events, names
from testnet.goods.events import Event
from tests.cli.supply_commands import EXPIRY, PRODUCT, SupplyCommands
from tests.support import outsiders
from tests.support.outsiders import AT_MS, CUSTOMER, STRANGER
from tests.support.randomness import random_bytes
from tests.support.waiting import until

US = "hospital-a"
Options = dict[str, str]
Submissions = Sequence[tuple[bytes, Sequence[bytes]]]


def by_command(cli: SupplyCommands, event: Event, options: Options) -> Any:
    """Like every entrance, returns the error, or None."""
    flags = [f"--{name}={value}".removesuffix("=true") for name, value in options.items()]
    ran = cli.run("supply", "capture", cli.document(event), *flags, "--final", "--as", US, "--json")
    return ran.error if ran.code else None


def by_route(behavior: str | None, cli: SupplyCommands, event: Event, options: Options) -> Any:
    headers = {f"Medlock-{name}": value for name, value in options.items()} | {
        "Authorization": f"Bearer {cli.output('wallet', 'token', '--as', US).strip()}",
        "Content-Type": "application/json",
        "GS1-Capture-Error-Behaviour": behavior or "rollback",
        "Medlock-Final": options.get("Final", "true"),
    }
    url = f"{os.environ['MEDLOCK_API']}/epcis/{'capture' if behavior else 'events'}"

    def ask(path: str, body: bytes | None = None) -> Any:
        with urlopen(Request(url + path, body, headers)) as response:
            return json.load(response)

    try:
        accepted = ask("", cli.document(event).read_bytes())
    except HTTPError as error:
        with error:
            return json.load(error)
    if behavior is None:
        return None
    job = partial(ask, f"/{accepted['captureID']}")
    until(lambda: not job()["running"], "the capture job")
    return next(iter(job()["errors"]), None)


ENTRANCES: dict[str, Callable[[SupplyCommands, Event, Options], Any]] = {
    "command": by_command,
    "event": partial(by_route, None),
    "rollback job": partial(by_route, "rollback"),
    "proceed job": partial(by_route, "proceed"),
}


def events_about(pack: str) -> dict[str, Event]:
    sent = events.shipping(US, [pack], "hospital-b", AT_MS + 3) | {"eventID": f"urn:own:{pack}"}
    return {
        "ship": sent,
        "ship later": sent | {"eventTime": "2023-11-15T00:00:00Z"},
        "retract": sent | {"errorDeclaration": {"declarationTime": "2023-11-15T00:00:00Z"}},
        "garble": sent | {"eventTime": "yesterday"},
        "give": events.dispensing(US, [pack], AT_MS + 4),
        "give again": events.dispensing(US, [pack], AT_MS + 5),
        "sell": outsiders.sale(US, [pack]),
        "return": outsiders.came_back(US, [pack], CUSTOMER),
        "false return": outsiders.came_back(US, [pack], STRANGER),
    }


def stored(cli: SupplyCommands) -> list[str]:
    """Describes each event on the chain."""

    def describe(entry: EventEntry | None) -> str:
        assert entry is not None
        readers = "public" if entry.content.category == event_category() else "private"
        return f"{readers} {entry.step}" + ("" if entry.binding else " recording")

    state = decoded(cli.command_node.store.state)
    return [describe(it) for it in takewhile(bool, (EVENT.get(state, n) for n in count(1)))]


@dataclass
class Case:
    """Each of the `steps` has an event, its options and the expected error."""

    steps: list[tuple[str, Options, str | None]]
    stored: list[str]
    settings: dict[str, object] = field(default_factory=dict)


PRIVATE, PUBLIC = {"visibility": "parties"}, {"visibility": "consortium"}
CHECKED = {"check": "true", "patient": "a"}
CASES = {
    "defaults": Case([("ship", {}, None)] * 2, ["public shipping"]),
    "visibility setting": Case([("ship", {}, None)], ["private shipping"], {**PRIVATE}),
    "overridden setting": Case([("ship", PUBLIC, None)], ["public shipping"], {**PRIVATE}),
    "policy setting": Case([("ship", {}, None)], ["public shipping recording"], {"binding": False}),
    "other visibility": Case([("ship", PRIVATE, None), ("ship", {}, None)], ["private shipping"]),
    "reused ID": Case(
        [("ship", {}, None), ("ship later", {}, "supply.event_exists")], ["public shipping"]
    ),
    "error declaration": Case(
        [("ship", {}, None), ("retract", PRIVATE, None), ("retract", PRIVATE, None)],
        ["public shipping", "private shipping"],
    ),
    "invalid": Case([("garble", {}, "epcis.time")], []),
    "no patient": Case(
        [("give", {}, "supply.no_tag, recorded")] * 2, ["public dispensing recording"]
    ),
    "other patient": Case(
        [
            ("give", {"patient": "a"}, None),
            ("give", {"patient": "b"}, "supply.event_exists, recorded"),
        ],
        ["public dispensing", "public dispensing recording"],
    ),
    "finding": Case(
        [("sell", {}, None), *[("give", {"patient": "a"}, "supply.final, recorded")] * 2],
        ["private shipping", "public dispensing"],
    ),
    "check": Case(
        [
            ("give", CHECKED, None),
            ("give", CHECKED, None),
            ("give again", CHECKED, "supply.final, recorded"),
        ],
        ["public dispensing", "public dispensing recording"],
    ),
    "return": Case(
        [("sell", {}, None), ("false return", {}, "return.other_partner"), ("return", {}, None)],
        ["private shipping", "private receiving"],
    ),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_every_entrance_gives_the_same_result(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch, case: Case
) -> None:
    packs = cli.delivered(len(ENTRANCES))
    for setting, value in case.settings.items():
        monkeypatch.setattr(cli.command_node.gateway.supply, setting, value)
    for pack, (entrance, capture) in zip(packs, ENTRANCES.items(), strict=True):
        before = stored(cli)
        for name, options, expected in case.steps:
            error = capture(cli, events_about(pack)[name], options)
            found = error and error["code"] + (", recorded" if error.get("recorded") else "")
            assert found == expected, (entrance, error)
        assert stored(cli) == before + case.stored, entrance


def test_same_document_with_other_facts_is_not_a_repeat(cli: SupplyCommands) -> None:
    event = events_about(cli.delivered()[0])["ship"]
    honest = TransactionBuilder.add

    def diverted(builder: TransactionBuilder, action: SupplyCapture) -> None:
        honest(builder, replace(action, receiver="wholesaler"))

    with pytest.MonkeyPatch.context() as colleague:
        colleague.setattr(TransactionBuilder, "add", diverted)
        cli.capture(f"{US}-administrator", event)
    for entrance, capture in ENTRANCES.items():
        assert (capture(cli, event, {}) or {}).get("code") == "supply.event_exists", entrance


def test_a_shipment_is_a_repeat_after_its_destination_changes_hands(cli: SupplyCommands) -> None:
    event, gln = events_about(cli.delivered()[0])["ship"], names.gln("hospital-b")
    cli.capture(US, event)
    cli.ok("supply", "party", "assign", gln, "wholesaler", "--as", "hospital-b-administrator")
    cli.ok("supply", "party", "register", gln, "--as", "wholesaler-administrator")
    for entrance, capture in ENTRANCES.items():
        assert capture(cli, event, {}) is None, entrance


def test_other_event_under_a_substitutes_id_is_not_a_recording(cli: SupplyCommands) -> None:
    given = events_about(cli.delivered()[0])["give"] | {"eventID": "urn:own:given"}
    parsed = parse_document(cli.document(given).read_bytes()).events
    (planned,) = plan(parsed, CaptureOptions(), new_wallet("service", US, random_bytes))
    for event_id in (planned.id, fallback_id(planned)):
        other = given | {"eventID": event_id, "bizStep": "inspecting", "disposition": "active"}
        cli.capture(f"{US}-administrator", other)
    error = by_command(cli, given, {})
    assert (error["code"], bool(error.get("recorded"))) == ("supply.event_exists", False)


def test_settings_do_not_apply_to_other_members(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cli.command_node.gateway.supply, "visibility", "parties")
    cli.commission()
    assert stored(cli)[-1] == "public commissioning"


@contextmanager
def timed_out(cli: SupplyCommands, arrival: str, *command: object) -> Iterator[None]:
    """Lets a command time out. Its events reach the node just before the next transaction, or if
    their `arrival` is "last", before a commissioning that follows the `with` block."""
    node = cli.command_node
    submit, delayed = node.submit_many, list[tuple[bytes, Sequence[bytes]]]()

    async def delay(submissions: Submissions) -> list[bytes | Exception]:
        prepared = prepare(submissions[0][0], node.genesis.parameters)
        if not isinstance(prepared.actions[-1], SupplyCapture):
            return await submit(submissions)
        delayed[:] = submissions
        return [prepared.id]

    async def deliver_first(submissions: Submissions) -> list[bytes | Exception]:
        await submit(delayed)
        return await submit(submissions)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "submit_many", delay)
        assert "run the same command again" in cli.fails("supply", *command, "--timeout", 2)["fix"]
        assert delayed
        patch.setattr(node, "submit_many", submit if arrival == "last" else deliver_first)
        yield
        patch.setattr(node, "submit_many", deliver_first)
        cli.commission()


@pytest.mark.slow
@pytest.mark.parametrize("arrival", ["after the lookup", "last"])
@pytest.mark.parametrize(
    ("wallet", "visibility", "entrance"),
    [
        (US, "consortium", "command"),
        (US, "parties", "command"),
        # The second attempt replaces the key, because another principal created it.
        (f"{US}-administrator", "parties", "command"),
        (f"{US}-administrator", "parties", "event"),
    ],
)
def test_capture_that_times_out_and_is_repeated_is_stored_once(
    cli: SupplyCommands,
    wallet: str,
    visibility: str,
    entrance: str,
    arrival: str,
) -> None:
    # No custody rule would reject a second copy of an inspection.
    event = events.receiving(US, cli.delivered(), AT_MS + 3) | {"bizStep": "inspecting"}
    before, options = len(stored(cli)), ("--visibility", visibility, "--as", wallet)
    with timed_out(cli, arrival, "capture", cli.document(event), *options):
        assert ENTRANCES[entrance](cli, event, {"visibility": visibility}) is None
    assert [each.split()[1] for each in stored(cli)[before:]] == ["inspecting", "commissioning"]


@pytest.mark.slow
@pytest.mark.parametrize("arrival", ["after the lookup", "last"])
def test_count_that_times_out_and_is_repeated_is_written_off_once(
    cli: SupplyCommands, arrival: str
) -> None:
    lot = names.lot(PRODUCT, arrival[:4])
    cli.capture("manufacturer", events.making("manufacturer", lot, "100", "", EXPIRY, AT_MS))
    command = ("count", lot, 93, "--as", "manufacturer")
    with timed_out(cli, arrival, *command):
        cli.ok("supply", *command)
    assert cli.ok("supply", *command)["difference"] == 0


def test_command_lists_what_waits_in_the_gateway(cli: SupplyCommands) -> None:
    (pack,) = cli.commission()
    assert by_route(None, cli, events.receiving(US, [pack], AT_MS + 2), {"Final": "false"}) is None
    (row,) = cli.ok("supply", "waiting", "--as", US)["waiting"]
    assert (row["step"], row["goods"]) == ("receiving", pack)
    assert pack in cli.output("supply", "waiting", "--as", US)
    cli.capture("manufacturer", events.shipping("manufacturer", [pack], US, AT_MS + 1))
    assert "no event" in cli.output("supply", "waiting", "--as", US)
