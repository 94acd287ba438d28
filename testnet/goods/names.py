"""Generates example GS1 identifiers with valid check digits, under GS1's demo prefix 952."""

from typing import Final

from supply.epcis.keys import check_digit

PREFIX: Final = "9521141"
"""The manufacturer's company prefix, which all example products have."""
WEB: Final = "https://id.gs1.org/"
PARTIES: Final = (
    "manufacturer",
    "wholesaler",
    "hospital-a",
    "hospital-b",
    "pharmacy",
    "regulator",
)
"""The members of a test network. A member's position determines its company prefix."""
PREFIXES: Final = {party: (f"952114{number}",) for number, party in enumerate(PARTIES, 1)}
"""The GS1 company prefixes of each member of a test network."""


def gtin(number: int) -> str:
    """Returns the GTIN-14 of product `number`, which must be below 100,000."""
    body = f"0{PREFIX}{number:05}"
    return body + check_digit(body)


def gln(member: str) -> str:
    """Returns the GLN-13 of a test network member."""
    body = f"{PREFIXES[member][0]}00001"
    return body + check_digit(body)


def sscc(number: int, member: str = "manufacturer") -> str:
    """Returns the canonical name (`00/SSCC`) of a pallet or case of `member`. `number` tells that
    member's containers apart, and must be below a billion."""
    body = f"3{PREFIXES[member][0]}{number:09}"
    return f"00/{body}{check_digit(body)}"


def pack(product: str, serial: str) -> str:
    return f"01/{product}/21/{serial}"


def lot(product: str, number: str) -> str:
    return f"01/{product}/10/{number}"


def asset(number: int) -> str:
    return f"8004/{PREFIX}LOGGER{number:03}"


def link(name: str) -> str:
    return WEB + name


def party(member: str) -> str:
    """Returns the GS1 Digital Link URI that identifies a member as an organization, by its GLN."""
    return link(f"417/{gln(member)}")


def location(member: str) -> str:
    """Returns the GS1 Digital Link of a member's location."""
    return link(f"414/{gln(member)}")
