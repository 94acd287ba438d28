"""Arguments that the supply commands share: items, lots and products, as barcodes or identifiers,
and notes, which are sealed to organizations."""

import datetime as dt
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from chain.errors import InvalidMessage
from cli.session import Session
from client.builder import TransactionBuilder
from client.crypto.note import open_note
from client.epcis.facts import day_after_ms
from client.errors import ApiError, NotARecipient, Tampered
from client.scanned import Scanned, scan
from client.submission import organization_recipient
from client.wallets.wallet import recipient
from ledger.ids import organization_owner
from ledger.schema.supply_fields import Totals
from ledger.supply.amounts import millionths, rounded, totals_of
from node.operator.errors import InvalidArgument

_AMOUNT: Final = re.compile(
    r"(?P<whole>[0-9]{1,12})(\.(?P<part>[0-9]{1,6}))?( (?P<unit>[A-Z0-9]{1,3}))?"
)
_CONCERNED: Final = ("regulator", "manufacturer", "wholesaler")


@dataclass(frozen=True, slots=True)
class Pack:
    """A pack with the lot and expiry date on its label."""

    scanned: Scanned

    @property
    def item(self) -> str:
        """The expiry date as on the label."""
        return self.scanned.name

    @property
    def lot(self) -> str | None:
        """None if the label does not contain it."""
        return self.scanned.lot

    @property
    def expires_ms(self) -> int | None:
        """The time from which the pack is expired; None if the label does not contain it."""
        return self.scanned.expires_ms


def scanned(text: str, name: str) -> Scanned:
    """Parses the argument `name`; E070 explains what is wrong with it."""
    try:
        return scan(text, dt.datetime.now(dt.UTC).year, "")
    except InvalidMessage as refusal:
        field = f" {refusal.field}" if refusal.field else ""
        raise InvalidArgument(
            f"{name} is invalid{field}: {refusal.code}: {refusal.cause}",
            why="it is not an identifier that the ledger uses",
            fix="give the scanned barcode in quotes, '(01)…(21)…', an EPC URN, a GS1 Digital "
            "Link, or the path of one: 01/GTIN/21/SERIAL, 01/GTIN/10/LOT, 00/SSCC",
        ) from None


def as_subject(text: str) -> Scanned:
    """An item, a lot or a product."""
    return scanned(text, "the name")


def as_item(text: str) -> Scanned:
    """A single item."""
    found = scanned(text, "ITEM")
    if found.identifier.is_class:
        raise InvalidArgument(
            "ITEM is invalid: it identifies a lot or a product",
            why="this command takes a single item",
            fix="add the serial number: scan the full barcode, or give 01/GTIN/21/SERIAL",
        )
    return found


async def ledger_name(session: Session, thing: Scanned) -> str:
    """The identifier on the ledger: a tag, if the product's serial numbers are hidden. Raises
    `NotARecipient` if the wallet cannot compute the tag."""
    return await session.products().ledger_name(thing)


def revealed(answer: dict[str, Any], hidden: str, shown: str) -> dict[str, Any]:
    """A node's response with the identifier `shown` in place of the tag `hidden`."""
    return {name: _revealed(each, hidden, shown) for name, each in answer.items()}


def _revealed(answer: Any, hidden: str, shown: str) -> Any:
    match answer:
        case dict():
            return revealed(answer, hidden, shown)
        case list():
            return [_revealed(each, hidden, shown) for each in answer]
        case _:
            return shown if answer == hidden else answer


def as_class(text: str) -> str:
    """A lot or a product."""
    found = scanned(text, "LOT_OR_PRODUCT")
    if not found.identifier.is_class:
        raise InvalidArgument(
            "LOT_OR_PRODUCT is invalid: it identifies a single item",
            fix="leave out the serial number",
        )
    return found.name


def as_pack(text: str) -> Pack:
    """An item, or the lot of one without a serial number, with the data of its label."""
    return Pack(as_subject(text))


def amount_words(amount: dict[str, Any] | None) -> str:
    """An amount with its unit, exactly."""
    if amount is None:
        return "-"
    digits = str(amount["mantissa"])
    places = -int(amount["exponent"])
    if places > 0:
        digits = digits.rjust(places + 1, "0")
        digits = f"{digits[:-places]}.{digits[-places:]}"
    return f"{digits} {amount['unit']}".strip()


def totals_words(totals: Sequence[dict[str, Any]]) -> str:
    """Sums by unit, as `as_totals` reads them; the first counts pieces."""
    return ", ".join(amount_words(each) for each in totals) or "0"


def as_totals(text: str, name: str) -> Totals:
    """The sums that option `name` states: "98", or "98, 12.5 KGM"."""
    counts: dict[str, int] = {}
    for each in text.split(","):
        found = _AMOUNT.fullmatch(each.strip())
        if found is None or (found["unit"] or "") in counts:
            raise InvalidArgument(
                f"{name} is invalid: {each.strip()!r}",
                why="it is a number of pieces, or a sum for each unit",
                fix=f"give {name} 98, or {name} '98, 12.5 KGM'",
            )
        digits = found["whole"] + (found["part"] or "")
        amount = rounded(int(digits), -len(found["part"] or ""), "")
        counts[found["unit"] or ""] = 0 if amount is None else millionths(amount)
    return totals_of(counts)


def expiry_ms(text: str) -> int:
    """When a product with the expiry date `text` is expired: at the end of that day."""
    try:
        return day_after_ms(dt.date.fromisoformat(text))
    except (ValueError, OverflowError):
        raise InvalidArgument("an expiry date must have the form 2027-06-30") from None


async def sealed_words(
    session: Session, builder: TransactionBuilder, words: str | None, *, everybody: bool = False
) -> bytes | None:
    """Seals `words` to their author and to the regulators, manufacturers and distributors, or to
    every member; None without words."""
    if words is None:
        return None
    wallet = session.wallet
    members = [
        each
        for each in await session.api.members()
        if everybody or each.role in _CONCERNED or each.id == wallet.organization
    ]
    readers = [recipient(wallet), *map(organization_recipient, members)]
    return builder.note(words, wallet.author, tuple({each.id: each for each in readers}.values()))


async def opened_words(session: Session, entry: dict[str, Any]) -> str | None:
    """The text of an entry's note (`organization`, `note`); None if this wallet cannot open it."""
    if entry["note"] is None:
        return None
    owner = organization_owner(entry["organization"])
    try:
        raw = await session.api.attachment(bytes.fromhex(entry["note"]))
        return open_note(raw, session.network.chain_id, owner, session.wallet.keyring())
    except (NotARecipient, Tampered):
        return None
    except ApiError as error:
        if error.status in {404, 410}:
            return None
        raise
