"""A member card: the public keys of an organization, signed with each of its signing keys.

The signatures show that nobody changed the card on its way, and that its author has the keys. Only
the fingerprint, compared by another way, shows who the author is. A card belongs to no network: it
is made before there is a genesis.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import astuple

from chain.errors import InvalidMessage
from chain.genesis import MEMBER, Member, check_member
from chain.keys import Domain, SigningKey, payload, verify
from chain.text import fingerprint
from chain.transport import transport_key
from chain.types import Signature

CARD_PRINCIPALS_MAX: Final = 8
"""Enough to begin with; an administrator enrols the others."""
_NO_NETWORK: Final = bytes(32)


class Card(Member, frozen=True):
    """`signatures` are over the encoding of `member`: by the principals in their order, and then
    by the node's consensus key and transport key."""

    signatures: Annotated[tuple[Signature, ...], Meta(max_length=CARD_PRINCIPALS_MAX + 2)]

    @property
    def member(self) -> Member:
        """What is signed."""
        return Member(*astuple(self)[:-1])


def sign_card(member: Member, keys: Iterable[SigningKey]) -> Card:
    """The card of `member`; `keys` include all signing keys that it names."""
    by_public, canonical = {key.public: key for key in keys}, MEMBER.encode(member)
    signatures = tuple(
        by_public[public].sign(_NO_NETWORK, Domain.CARD, canonical) for public in _signers(member)
    )
    return Card(*astuple(member), signatures)  # type: ignore[call-arg]


def card_fingerprint(member: Member) -> str:
    """What two people compare to know that they have the same card, or that genesis has it."""
    canonical = MEMBER.encode(member.member if isinstance(member, Card) else member)
    return fingerprint(sha256(canonical).digest())


def check_card(card: Card, field: str) -> None:
    """Raises `InvalidMessage` with a pointer below `field` unless the card is usable and signed."""
    check_card_content(card, field)
    check_card_signatures(card, field)


def check_card_content(card: Card, field: str) -> None:
    """The part of `check_card` that does not look at its signatures."""
    if len(card.principals) > CARD_PRINCIPALS_MAX:
        cause = f"at most {CARD_PRINCIPALS_MAX}"
        raise InvalidMessage("card.too_many_principals", f"{field}.principals", cause)
    for index, principal in enumerate(card.principals):
        if principal.kind in {"patient", "proxy"}:
            pointer = f"{field}.principals[{index}].kind"
            raise InvalidMessage("card.not_staff", pointer, "staff, devices and services only")
    check_member(card, field, set())


def check_card_signatures(card: Card, field: str) -> None:
    """The rest of `check_card`."""
    signers = _signers(card)
    if len(card.signatures) != len(signers):
        raise InvalidMessage("card.not_signed", f"{field}.signatures", "one for each signing key")
    message = payload(_NO_NETWORK, Domain.CARD, MEMBER.encode(card.member))
    for index, (public, signature) in enumerate(zip(signers, card.signatures, strict=True)):
        if not verify(public, signature, message):
            pointer = f"{field}.signatures[{index}]"
            raise InvalidMessage(
                "card.altered", pointer, "the card was changed after it was signed"
            )


def _signers(member: Member) -> list[bytes]:
    keys = [principal.signing_key for principal in member.principals]
    if member.node is not None:
        keys += [member.node.consensus_key, transport_key(member.node.transport_certificate)]
    return keys
