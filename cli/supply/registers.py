"""`medlock supply product|party|lot`: registers and corrects products, locations and lots."""

from collections.abc import Callable
from typing import Any, Final
from unicodedata import normalize

import click
import msgspec
from msgspec.structs import asdict, replace

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.text import check_text
from chain.types import DAY_MS, HOUR_MS
from cli.output import print_document
from cli.session import Session, administrator_command, member_command
from cli.supply.formatting import as_class, expiry_ms, print_goods, registered, scanned_product
from client import endpoints
from client.crypto.category import Recipient
from client.supply.phrases import format_expiry
from client.supply.scanned import scan
from client.wallets.wallet import recipient
from client.writing import organization_recipient
from ledger.schema.goods import LotAmend, PartyRegister, ProductRegister, RegisterAssign
from ledger.schema.supply_fields import AmendmentReason, ProductCode, ProductName
from node.operator.errors import InvalidArgument

MILLI: Final = 1_000
GLN_DIGITS: Final = 13
_UNITS_MS: Final = {"excursion_ms_max": HOUR_MS, "gap_ms_max": HOUR_MS, "shelf_life_ms": DAY_MS}
"""Factors that convert the duration options of `product register`, in hours or days, to ms."""
_CORRECTABLE: Final = frozenset(ProductRegister.__struct_fields__) - {"seals"}


def _text(shape: Any, expected: str) -> Callable[[str], str]:
    """Returns a click type that validates text against the msgspec type `shape`. `expected`
    describes valid input, for the error message."""

    def text(given: str) -> str:
        try:
            check_text(composed := normalize("NFC", given).strip(), "")
            return str(msgspec.convert(composed, shape))
        except InvalidMessage, msgspec.ValidationError, UnicodeEncodeError:
            raise click.BadParameter(f"expected {expected}") from None

    return text


_CODE: Final = _text(ProductCode, "up to 32 letters, digits and characters from .:_-")


def _gtin(text: str) -> str:
    """Normalizes a GTIN of 8 to 14 digits, or a scanned barcode, to 14 digits."""
    found = scanned_product(text, "GTIN").identifier.gtin
    if not found:
        raise InvalidArgument("invalid GTIN: it does not identify a product")
    return found


def _gln(text: str) -> str:
    """Returns the 13 digits of a GLN that is given as digits or as a scanned barcode."""
    bare = text.isascii() and text.isdigit() and len(text) == GLN_DIGITS
    try:
        found = scan(f"417/{text}" if bare else text, 2000).identifier.gln
    except InvalidMessage as error:
        raise InvalidArgument(f"invalid GLN: {error.code}: {error.cause}", origin=error) from None
    if not found:
        raise InvalidArgument("invalid GLN: it does not identify a party or a location")
    return found


def _range(
    _context: click.Context, _option: click.Parameter, celsius: tuple[float, float] | None
) -> tuple[int, int] | None:
    if celsius is None:
        return None
    low, high = (round(degrees * MILLI) for degrees in celsius)
    if not -273_150 <= low < high <= 1_000_000:
        raise click.BadParameter(
            "expected two temperatures in degrees Celsius, the lower one first"
        )
    return low, high


@click.group()
def product() -> None:
    """Register and show products."""


@product.command()
@click.argument("gtin", type=_gtin)
@click.option(
    "--name",
    type=_text(ProductName, "up to 120 visible characters"),
    help="The product's name, with its strength and form.",
)
@click.option("--code", type=_CODE, help="The national code, such as an NDC or PZN.")
@click.option(
    "--group",
    type=_CODE,
    help="A code that interchangeable products share, such as an RxNorm clinical drug.",
)
@click.option(
    "--units", type=click.IntRange(1, 1_000_000), help="The number of doses in a pack (default: 1)."
)
@click.option(
    "--temperature",
    "range_mc",
    nargs=2,
    callback=_range,
    type=float,
    metavar="MIN MAX",
    help="The permitted temperature range in degrees Celsius.",
)
@click.option(
    "--excursion-hours",
    "excursion_ms_max",
    type=click.FloatRange(0, 8_760),
    help="Total hours that an item may spend outside the range (default: 0).",
)
@click.option(
    "--gap-hours",
    "gap_ms_max",
    type=click.FloatRange(0, 8_760),
    help="Maximum hours between two measurements.",
)
@click.option(
    "--shelf-life-days",
    "shelf_life_ms",
    type=click.IntRange(1, 36_500),
    help="Maximum days until a lot's expiry date.",
)
@click.option(
    "--no-expiry",
    is_flag=True,
    help=(
        "Allow serialized packs without a lot and an expiry date, as for some medical "
        "devices. Medicines need both."
    ),
)
@click.option(
    "--hidden",
    is_flag=True,
    help=(
        "Keep serial numbers off the chain, so that only members with the product's key can "
        "track a pack."
    ),
)
@click.option(
    "--allow-intake",
    "intake",
    is_flag=True,
    help="Let members take in packs that you did not commission from suppliers outside.",
)
@click.option("--reset", is_flag=True, help="Reset all omitted options to their defaults.")
@member_command
async def register(session: Session, *, gtin: str, hidden: bool, reset: bool, **given: Any) -> None:
    """Register a GTIN as your product, or correct its registration, as a manufacturer.

    If the GTIN is already registered, omitted options keep their values. New temperature and time
    limits apply only to events that are captured afterward.
    """
    action = ProductRegister(gtin, None, 0, None, True, None, None)
    if not reset and (known := await registered(session, gtin)) is not None:
        kept = {name: current for name, current in asdict(known).items() if name in _CORRECTABLE}
        if known.manufacturer is None:
            del kept["packs_expire"]  # Only intakes were exempt from stating an expiry date.
        action = replace(action, **kept)
    action = replace(action, **_changes(**given))
    builder, member = session.api.builder(), session.wallet.organization
    if hidden:
        builder.register_product(action, await _own_readers(session))
    else:
        builder.add(action)
    made = await session.submit(builder, product=gtin, manufacturer=member, hidden=hidden)
    await print_goods(session, made, f"registered {gtin} for {member} at height {made['height']}")


def _changes(*, no_expiry: bool, intake: bool, **given: Any) -> dict[str, Any]:
    """Converts the options of `supply product register` to fields of the ledger action that
    registers the product, omitting options not given. `no_expiry` allows packs without an expiry
    date, and `intake` lets members bring in packs from suppliers outside the consortium."""
    given["packs_expire"] = False if no_expiry else None
    given["intake"] = intake or None
    return {
        name: round(value * _UNITS_MS[name]) if name in _UNITS_MS else value
        for name, value in given.items()
        if value is not None
    }


async def _own_readers(session: Session) -> tuple[Recipient, ...]:
    """Returns the recipients for whom a new product's serial-hashing key is encrypted: the
    session's organization, and also the session's wallet if it lacks the organization's key."""
    members = await session.api.members()
    found = [
        organization_recipient(member)
        for member in members
        if member.id == session.wallet.organization
    ]
    return (*found, *(() if session.wallet.organization_keys else (recipient(session.wallet),)))


@product.command()
@click.argument("gtin", type=_gtin)
@click.argument("member")
@member_command
async def share(session: Session, gtin: str, member: str) -> None:
    """Give MEMBER the key with which a product's serial numbers are hashed on the chain.

    Only the manufacturer can do this, and it cannot be revoked. With the key, the member can
    identify every current and future pack that it sees.
    """
    await session.api.organization_id(member)
    manufacturer = (await session.api.get(endpoints.PRODUCT, gtin)).product.manufacturer
    if manufacturer != session.wallet.organization:
        raise InvalidArgument(
            f"{gtin} is a product of {manufacturer}; only its manufacturer can share its key"
        )
    secret = await session.products().key(gtin)
    if secret is None:
        raise InvalidArgument(
            f"the serial numbers of {gtin} are not hidden, so there is no key to share",
            fix="to hide serial numbers, register another GTIN with --hidden",
        )
    (reader,) = (
        organization for organization in await session.api.members() if organization.id == member
    )
    builder = session.api.builder()
    builder.share_product(gtin, secret, member, organization_recipient(reader))
    made = await session.submit(builder, product=gtin, shared_with=member)
    await print_goods(
        session, made, f"shared the key of {gtin} with {member} at height {made['height']}"
    )


@product.command("assign")
@click.argument("gtin", type=_gtin)
@click.argument("member")
@administrator_command
async def assign_product(session: Session, gtin: str, member: str) -> None:
    """Offer a product to another manufacturer, as its manufacturer or a regulator.

    MEMBER accepts by registering the GTIN. To withdraw the offer, name the current manufacturer.
    """
    await _assign(session, gtin, member)


async def _assign(session: Session, key: str, member: str) -> None:
    await session.api.organization_id(member)
    made = await session.submit(RegisterAssign(key, member), key=key, offered_to=member)
    await print_goods(session, made, f"offered {key} to {member} at height {made['height']}")


@product.command("show")
@click.argument("gtin", type=_gtin)
@member_command
async def show_product(session: Session, gtin: str) -> None:
    """Show a product's name, manufacturer, storage conditions and recalls.

    If its serial numbers are hashed on the chain, also shows which members were given the key.
    """
    print_document(to_document(await session.api.get(endpoints.PRODUCT, gtin)))


@click.group()
def party() -> None:
    """Register Global Location Numbers and look up their owners."""


@party.command("register")
@click.argument("gln", type=_gln)
@administrator_command
async def register_party(session: Session, gln: str) -> None:
    """Register a Global Location Number for your organization. Requires an administrator."""
    member = session.wallet.organization
    made = await session.submit(PartyRegister(gln), party=gln, organization=member)
    print_document(made, f"registered {gln} for {member} at height {made['height']}")


@party.command("assign")
@click.argument("gln", type=_gln)
@click.argument("member")
@administrator_command
async def assign_party(session: Session, gln: str, member: str) -> None:
    """Offer a Global Location Number to another member, as its owner or a regulator.

    MEMBER accepts by registering the number. To withdraw the offer, name the current owner.
    """
    await _assign(session, gln, member)


@party.command("show")
@click.argument("gln", type=_gln)
@member_command
async def show_party(session: Session, gln: str) -> None:
    """Show the organization that owns a Global Location Number."""
    owner = await session.api.get(endpoints.PARTY, gln)
    print_document({"party": gln, "organization": owner.organization})


@click.group()
def lot() -> None:
    """Correct a lot's expiry date."""


@lot.command()
@click.argument("item_class", metavar="LOT", type=as_class)
@click.option(
    "--expiry", type=expiry_ms, metavar="DATE", required=True, help="The new expiry date."
)
@click.option(
    "--reason",
    type=_text(AmendmentReason, "1 to 200 visible characters"),
    required=True,
    help="Why the date changes. All members can read it.",
)
@administrator_command
async def amend(session: Session, item_class: str, expiry: int, reason: str) -> None:
    """Extend or correct a lot's expiry date, as its manufacturer or a regulator.

    Labels with the previous date are still accepted as genuine.
    """
    action = LotAmend(item_class, expiry, reason)
    made = await session.submit(action, lot=item_class, expires_ms=expiry, reason=reason)
    text = f"amended {item_class} at height {made['height']}: {format_expiry(expiry)}"
    await print_goods(session, made, text)
