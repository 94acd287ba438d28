"""`medlock supply product|party`: registers products (GTINs) and locations (GLNs)."""

from typing import Final

import click

from chain.document import to_document
from chain.errors import InvalidMessage
from cli.output import print_document
from cli.session import Session, administrator_command, member_command
from cli.supply.formatting import scanned
from client import endpoints
from client.crypto.category import Recipient
from client.scanned import scan
from client.wallets.wallet import recipient
from client.writing import organization_recipient
from ledger.schema.goods import PartyRegister, ProductRegister
from node.operator.errors import InvalidArgument

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS
MILLI: Final = 1_000
GLN_DIGITS: Final = 13


def _gtin(text: str) -> str:
    """Normalizes a GTIN of 8 to 14 digits, or a scanned barcode, to 14 digits."""
    bare = text.isascii() and text.isdigit() and len(text) <= 14
    found = scanned(f"01/{text}" if bare else text, "GTIN").identifier.gtin
    if not found:
        raise InvalidArgument("invalid GTIN: it does not identify a product")
    return found


def _gln(text: str) -> str:
    """Returns the 13 digits of a GLN that is given as digits or as a scanned barcode."""
    bare = text.isascii() and text.isdigit() and len(text) == GLN_DIGITS
    try:
        found = scan(f"417/{text}" if bare else text, 2000).identifier.gln
    except InvalidMessage as error:
        raise InvalidArgument(f"invalid GLN: {error.code}: {error.cause}") from None
    if not found:
        raise InvalidArgument("invalid GLN: it does not identify a party or a location")
    return found


def _range(
    _context: click.Context, _option: click.Parameter, celsius: tuple[float, float] | None
) -> tuple[int, int] | None:
    if celsius is None:
        return None
    low, high = (round(each * MILLI) for each in celsius)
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
    "--temperature",
    nargs=2,
    callback=_range,
    type=float,
    metavar="MIN MAX",
    help="The permitted temperature range in degrees Celsius.",
)
@click.option(
    "--excursion-hours",
    type=click.FloatRange(0, 8_760),
    default=0.0,
    show_default=True,
    help="Total hours that an item may spend outside the range.",
)
@click.option(
    "--gap-hours", type=click.FloatRange(0, 8_760), help="Maximum hours between two measurements."
)
@click.option(
    "--shelf-life-days",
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
@member_command
async def register(  # noqa: PLR0913 - one parameter per option
    session: Session,
    *,
    gtin: str,
    temperature: tuple[int, int] | None,
    excursion_hours: float,
    gap_hours: float | None,
    shelf_life_days: int | None,
    no_expiry: bool,
    hidden: bool,
) -> None:
    """Register a GTIN as your product, as a manufacturer.

    The registration cannot be changed later.
    """
    action = ProductRegister(
        gtin,
        temperature,
        round(excursion_hours * HOUR_MS),
        None if gap_hours is None else round(gap_hours * HOUR_MS),
        not no_expiry,
        None if shelf_life_days is None else shelf_life_days * DAY_MS,
        None,
    )
    builder, member = session.builder(), session.wallet.organization
    if hidden:
        builder.register_product(action, await _own_readers(session))
    else:
        builder.add(action)
    made = await session.submit(builder, product=gtin, manufacturer=member, hidden=hidden)
    print_document(made, f"registered {gtin} for {member} at height {made['height']}")


async def _own_readers(session: Session) -> tuple[Recipient, ...]:
    """Returns who may decrypt a new key for hidden serial numbers: the organization and, if one is
    in use, a personal wallet."""
    members = await session.api.members()
    found = [
        organization_recipient(each) for each in members if each.id == session.wallet.organization
    ]
    return (*found, *(() if session.wallet.organization_keys else (recipient(session.wallet),)))


@product.command()
@click.argument("gtin", type=_gtin)
@click.argument("member")
@member_command
async def share(session: Session, gtin: str, member: str) -> None:
    """Share the key to a product's hidden serial numbers with MEMBER.

    Only the manufacturer can do this, and it cannot be revoked. With the key, the member can
    identify every current and future pack that it sees.
    """
    await session.organization(member)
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
    (reader,) = (each for each in await session.api.members() if each.id == member)
    builder = session.builder()
    builder.share_product(gtin, secret, member, organization_recipient(reader))
    made = await session.submit(builder, product=gtin, shared_with=member)
    print_document(made, f"shared the key of {gtin} with {member} at height {made['height']}")


@product.command("show")
@click.argument("gtin", type=_gtin)
@member_command
async def show_product(session: Session, gtin: str) -> None:
    """Show a product's manufacturer, limits, recalls and serial number key holders."""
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


@party.command("show")
@click.argument("gln", type=_gln)
@member_command
async def show_party(session: Session, gln: str) -> None:
    """Show the organization that owns a Global Location Number."""
    owner = await session.api.get(endpoints.PARTY, gln)
    print_document({"party": gln, "organization": owner.organization})
