"""Parsing and formatting shared by the supply commands: identifiers, amounts and notes."""

import datetime as dt
import json
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from chain.errors import InvalidMessage
from cli.output import one_line, print_document
from cli.session import Session
from client import endpoints
from client.builder import TransactionBuilder
from client.errors import ApiError
from client.supply.scanned import Scanned, scan
from client.wallets.wallet import recipient
from client.writing import organization_recipient
from ledger.schema.goods import ProductEntry
from ledger.schema.supply_fields import Totals
from ledger.supply.amounts import millionths, rounded, totals_of
from node.operator.errors import InvalidArgument
from supply.epcis.facts import day_after_ms

_AMOUNT: Final = re.compile(
    r"(?P<whole>[0-9]{1,12})(\.(?P<part>[0-9]{1,6}))?( (?P<unit>[A-Z0-9]{1,3}))?"
)
_GTIN: Final = re.compile(r"(?<![0-9A-Za-z])[0-9]{14}(?![0-9A-Za-z])")
NOT_CURRENT: Final = "this node is disconnected or catching up, so it may miss a recent recall"
_CONCERNED: Final = ("regulator", "manufacturer", "wholesaler")


def scanned(text: str, name: str) -> Scanned:
    """Parses a barcode or identifier. `name` is the argument's name in error messages."""
    try:
        return scan(text, dt.datetime.now(dt.UTC).year, "")
    except InvalidMessage as error:
        field = f" {error.field}" if error.field else ""
        raise InvalidArgument(
            f"invalid {name}{field}: {error.code}: {error.cause}",
            why="the identifier is mistyped, or of a kind that the ledger does not use",
            fix=(
                "pass the scanned barcode in quotes, '(01)…(21)…', an EPC URN, a GS1 Digital "
                "Link, or its path: 01/GTIN/21/SERIAL, 01/GTIN/10/LOT, 00/SSCC; a lot with a "
                "space or # needs the path"
            ),
            origin=error,
        ) from None


def scanned_product(text: str, name: str) -> Scanned:
    """Parses a barcode or the identifier of a product or lot. Up to 14 bare digits are read as a
    GTIN, since no full barcode is that short. `name` is the argument's name in error messages."""
    bare = text.isascii() and text.isdigit() and len(text) <= 14
    return scanned(f"01/{text}" if bare else text, name)


def as_subject(text: str) -> Scanned:
    """Parses the identifier of an item, a lot or a product."""
    return scanned(text, "identifier")


def as_item(text: str) -> Scanned:
    """Parses the identifier of a single item."""
    found = scanned(text, "ITEM")
    if found.identifier.is_class:
        raise InvalidArgument(
            "invalid ITEM: it identifies a lot or a product",
            why="this command takes a single item",
            fix="add the serial number: scan the full barcode, or pass 01/GTIN/21/SERIAL",
        )
    return found


async def ledger_name(session: Session, item: Scanned) -> str:
    """Returns the item's identifier on the ledger, which has a keyed hash in place of the serial
    number if the manufacturer hides it. Raises `NotARecipient` if the wallet lacks the product's
    key for that hash."""
    return await session.products().ledger_name(item)


async def registered(session: Session, gtin: str) -> ProductEntry | None:
    """Returns a product's registration, or None if it has none."""
    found = await session.api.find(endpoints.PRODUCT, gtin)
    return None if found is None else found.product


async def print_goods(session: Session, document: dict[str, Any], text: str) -> None:
    """Prints `text` (or `document`, if `--json` was given), plus the product name of each GTIN.

    Manufacturers choose the names, so each gets its own line and cannot mimic other output.
    """
    names = dict(document.get("product_names", {}))
    # A transaction may already be committed, so a failed lookup must not fail the command.
    with suppress(ApiError):
        for gtin in sorted(set(_GTIN.findall(json.dumps(document))) - names.keys()):
            if (product := await registered(session, gtin)) and product.name:
                names[gtin] = product.name
    print_named(document, text, names)


def print_named(document: dict[str, Any], text: str, names: dict[str, str]) -> None:
    """Prints a command's result as `text`, or as the JSON `document` if `--json` was given. Adds
    the names of the products in the result from `names`, which maps GTINs to names."""
    shown = [gtin for gtin in dict.fromkeys(_GTIN.findall(text)) if gtin in names]
    lines = [text, *(f"product {gtin}: {one_line(names[gtin])}" for gtin in shown)]
    if not document.get("current", True):
        lines.insert(1, NOT_CURRENT)
    print_document(document | {"product_names": names}, "\n".join(lines))


def revealed(response: dict[str, Any], hidden: str, shown: str) -> dict[str, Any]:
    """Returns a copy of an API `response` in which an item's hashed identifier (`hidden`) is
    replaced by the identifier on its label (`shown`)."""
    return {name: _revealed(field, hidden, shown) for name, field in response.items()}


def _revealed(response: Any, hidden: str, shown: str) -> Any:
    match response:
        case dict():
            return revealed(response, hidden, shown)
        case list():
            return [_revealed(element, hidden, shown) for element in response]
        case _:
            return shown if response == hidden else response


def as_class(text: str) -> str:
    """Parses the identifier of a lot or a product, and returns its canonical name."""
    found = scanned_product(text, "LOT_OR_PRODUCT")
    if not found.identifier.is_class:
        raise InvalidArgument(
            "invalid LOT_OR_PRODUCT: it identifies a single item", fix="omit the serial number"
        )
    return found.name


def format_amount(amount: dict[str, Any] | None) -> str:
    if amount is None:
        return "-"
    digits = str(amount["mantissa"])
    places = -int(amount["exponent"])
    if places > 0:
        digits = digits.rjust(places + 1, "0")
        digits = f"{digits[:-places]}.{digits[-places:]}"
    return f"{digits} {amount['unit']}".strip()


def format_totals(totals: Sequence[dict[str, Any]]) -> str:
    """Formats one total per unit of measure, such as "98, 12.5 KGM" for 98 items and 12.5 kg."""
    return ", ".join(format_amount(total) for total in totals) or "0"


def as_totals(text: str, name: str) -> Totals:
    """Parses one total per unit of measure, such as "98, 12.5 KGM" for 98 items and 12.5 kg. `name`
    is the option's name in error messages."""
    counts: dict[str, int] = {}
    for part in text.split(","):
        found = _AMOUNT.fullmatch(part.strip())
        if found is None or (found["unit"] or "") in counts:
            raise InvalidArgument(
                f"invalid {name}: {part.strip()!r}",
                why="expected a number of items, or one total per unit",
                fix=f"pass an amount, such as {name} 98, or {name} '98, 12.5 KGM'",
            )
        digits = found["whole"] + (found["part"] or "")
        amount = rounded(int(digits), -len(found["part"] or ""), "")
        counts[found["unit"] or ""] = 0 if amount is None else millionths(amount)
    return totals_of(counts)


def expiry_ms(text: str) -> int:
    """Converts an ISO expiry date to the end of that day, in UTC milliseconds."""
    try:
        return day_after_ms(dt.date.fromisoformat(text))
    except ValueError, OverflowError:
        raise InvalidArgument("an expiry date must have the form 2027-06-30") from None


async def seal_note(
    session: Session, builder: TransactionBuilder, text: str | None, *, everybody: bool = False
) -> bytes | None:
    """Encrypts `text`, attaches it to the transaction in `builder`, and returns the attachment's
    hash, or None if `text` is None. The author, regulators, manufacturers and wholesalers can
    decrypt it, or all members if `everybody` is true."""
    if text is None:
        return None
    wallet = session.wallet
    members = [
        member
        for member in await session.api.members()
        if everybody or member.role in _CONCERNED or member.id == wallet.organization
    ]
    readers = [recipient(wallet), *map(organization_recipient, members)]
    return builder.note(
        text, wallet.author, tuple({reader.id: reader for reader in readers}.values())
    )
