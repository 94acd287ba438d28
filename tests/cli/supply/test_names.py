"""Every supply command and API response that identifies goods also gives the product's name."""

import json
import os
import re
from typing import Any
from unittest.mock import AsyncMock, Mock
from urllib.parse import quote

import click
import pytest

from cli.connection import ConnectionOptions, resolve_member
from cli.session import Session
from client import endpoints
from client.errors import ApiError
from testnet.goods import events, names
from tests.cli.command_tree import COMMANDS
from tests.cli.supply_commands import EXPIRY, SupplyCommands

NAME = "Cefazolin 1 g powder for injection"
GTIN = names.gtin(10_301)
LOT = names.lot(GTIN, "N1")
PACK, GIVEN, MOVING = (names.pack(GTIN, each) for each in "123")
AT_MS = 1_700_000_000_000
MANUFACTURER = ("--as", "manufacturer-administrator")
WALLETS = ("hospital-a", "manufacturer-administrator", "hospital-a-administrator")
SUPPLY = [name for name in COMMANDS if name.startswith("supply ")]
NOT_RUN = {
    "supply capture",
    "supply strike",
    "supply claim",
    "supply product share",
    "supply count",
    "supply shipment file",
    "supply waiting",
    "supply recall dismiss",
    "supply recall open",
}
"""Commands that need other goods or a gateway, or that read back what they committed."""


def deliver(cli: SupplyCommands, gtin: str, *packs: str) -> None:
    cli.ok("supply", "product", "register", gtin, "--name", NAME, *MANUFACTURER)
    cli.capture(
        "manufacturer",
        events.commissioning("manufacturer", packs, "N1", EXPIRY, AT_MS),
        events.shipping("manufacturer", packs, "hospital-a", AT_MS + 1),
    )
    cli.capture("hospital-a", events.receiving("hospital-a", packs, AT_MS + 2))


def arguments_of(name: str, values: dict[str, Any]) -> list[Any]:
    words = []
    for each in COMMANDS[name].params:
        if each.required or each.name == "subject":
            is_choice = isinstance(each.type, click.Choice)
            assert is_choice or each.name in values, f"add a value for {each.name!r} of {name}"
            value = each.type.choices[0] if is_choice else values[str(each.name)]  # type: ignore[attr-defined]
            words += [each.opts[0], value] if isinstance(each, click.Option) else [value]
    return words


def unnamed_responses(cli: SupplyCommands, recall: str) -> tuple[list[str], list[str]]:
    """Returns the endpoints whose response has the GTIN, and those of them that lack the name."""
    options = ConnectionOptions(os.environ["MEDLOCK_API"], directory=cli.path, wallet="hospital-a")
    values = {"epc": PACK, "class": LOT, "gtin": GTIN, "id": recall}
    paths = [it.path for it in vars(endpoints).values() if isinstance(it, endpoints.Endpoint)]
    found: dict[str, str] = {}

    async def fetch(api: Any) -> None:
        for path in paths:
            url = re.sub(r"\{(\w+)\}", lambda it: quote(values.get(it[1], "0"), safe=""), path)
            try:
                query = {"code": PACK} if path == endpoints.VERDICT.path else None
                found[path] = json.dumps(await api.get_json(url, query))
            except ApiError as error:
                if error.status not in {400, 403, 404}:
                    raise

    resolve_member(options).call(fetch)
    about = [path for path, text in found.items() if GTIN in text]
    return about, [path for path in about if NAME not in found[path]]


def test_every_command_and_response_with_a_gtin_has_the_name(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    deliver(cli, GTIN, PACK, GIVEN, MOVING)
    dispensing = events.dispensing("hospital-a", [GIVEN], AT_MS + 3)
    cli.capture("hospital-a", dispensing, more=("--patient", "bed 1"))
    cli.capture("hospital-a", events.shipping("hospital-a", [MOVING], "hospital-b", AT_MS + 3))
    opened = cli.ok("supply", "recall", "open", LOT, "--class", "I", *MANUFACTURER)
    recall = opened["recall"]
    assert opened["product_names"] == {GTIN: NAME}
    asked = cli.ok("supply", "verification", "request", PACK, "--as", "hospital-a")
    about, unnamed = unnamed_responses(cli, recall)
    assert len(about) >= 12
    assert unnamed == []

    values = {
        **dict.fromkeys(("item", "subject"), PACK),
        **dict.fromkeys(("scope", "item_class", "goods"), LOT),
        "gtin": GTIN,
        "gln": names.gln("manufacturer"),
        "member": "manufacturer",
        "recall": recall,
        "verification": asked["verification"],
        "names": cli.file("patients.txt", "bed 1"),
        "expiry": EXPIRY,
        "reason": "Typing error",
    }
    # Only the output matters here, so commands need no state in which the ledger accepts them.
    monkeypatch.setattr(Session, "commit", AsyncMock(return_value=Mock(id=b"", height=1)))
    shown, unnamed = [], []
    for name in sorted(set(SUPPLY) - NOT_RUN):
        for wallet in WALLETS:
            done = cli.run(*name.split(), *arguments_of(name, values), "--as", wallet)
            if done.out:
                break
        assert done.out, (name, done.err)
        shown += [name] if GTIN in done.out else []
        unnamed += [name] if GTIN in done.out and NAME not in done.out else []
    assert len(shown) >= 12
    assert unnamed == []
    assert cli.ok("supply", "recall", "list", *MANUFACTURER)["product_names"] == {GTIN: NAME}


def test_repeated_registration_keeps_omitted_options(cli: SupplyCommands) -> None:
    gtin = names.gtin(10_302)

    def register(*options: object) -> tuple[Any, ...]:
        cli.ok("supply", "product", "register", gtin, *options, *MANUFACTURER)
        found = cli.ok("supply", "product", "show", gtin, *MANUFACTURER)["product"]
        return tuple(found[each] for each in ("name", "group", "units", "range_mc", "gap_ms_max"))

    cold = [2_000, 8_000]
    assert register("--temperature", 2, 8, "--gap-hours", 0.5) == ("", "", 1, cold, 1_800_000)
    named = register("--name", "Lo\u0308sung", "--group", "313572", "--units", 10)
    assert named == ("L\xf6sung", "313572", 10, cold, 1_800_000)
    assert register("--reset", "--name", "Saline") == ("Saline", "", 1, None, None)


@pytest.mark.parametrize(
    "option", [("--name", "a\x1b[2J"), ("--name", "x" * 121), ("--code", "=1"), ("--group", "-1")]
)
def test_unsafe_or_long_text_is_a_usage_error(cli: SupplyCommands, option: tuple[str, str]) -> None:
    done = cli.run("supply", "product", "register", GTIN, "=".join(option), *MANUFACTURER)
    assert (done.code, option[0] in done.err, "\x1b" in done.err) == (2, True, False)


def test_verify_accepts_the_printed_date_of_an_extended_lot(cli: SupplyCommands) -> None:
    gtin = names.gtin(10_303)
    deliver(cli, gtin, names.pack(gtin, "1"))
    amend = ("supply", "lot", "amend", names.lot(gtin, "N1"), "--reason", "Shortage", "--expiry")

    def verify(code: str) -> tuple[int, str]:
        done = cli.run("supply", "verify", f"(01){gtin}{code}(10)N1", "--as", "hospital-a")
        return done.code, done.out

    refused = cli.fails(*amend, "2032-06-30", "--as", "wholesaler-administrator")
    assert "amendment.not_permitted" in refused["cause"]
    cli.ok(*amend, "2032-06-30", "--as", "regulator-administrator")
    code, text = verify("(21)1(17)310630")
    assert (code, "  extended until 2032-06-30 by regulator: Shortage\n" in text) == (0, True)
    assert verify("(21)1(17)320630")[0] == 0
    assert "expiry_differs" in verify("(21)1(17)330630")[1]
    assert "expiry_differs" not in verify("(17)310630")[1]

    cli.ok(*amend, "2020-06-30", *MANUFACTURER)
    code, text = verify("(21)1(17)310630")
    assert (code, "(expired)" in text, "shortened to 2020-06-30" in text) == (1, True, True)
