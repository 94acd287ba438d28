"""Member cards: an organization's public keys, signed with each of its signing keys.

The signatures prove that the card is unaltered and that its author has the private keys. They do
not identify the author: people must compare the fingerprint out of band. A card is not bound to a
network, because it is created before the genesis file exists.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import astuple

from chain.errors import InvalidMessage
from chain.genesis import MEMBER, Member, check_member
from chain.keys import Domain, SigningKey, check_suite, payload, verify
from chain.text import fingerprint
from chain.transport import transport_key
from chain.types import Signature

CARD_PRINCIPALS_MAX: Final = 8
"""The maximum number of principals on a member card. An administrator enrolls any others later."""
_NO_NETWORK: Final = bytes(32)


class Card(Member, frozen=True):
    """A signed member card. `signatures` are made with the key of each principal on the card, in
    order, and then with the node's consensus key and transport key."""

    signatures: Annotated[tuple[Signature, ...], Meta(max_length=CARD_PRINCIPALS_MAX + 2)] = ()

    @property
    def member(self) -> Member:
        """The member's details and keys, which the card's signatures cover."""
        return Member(*astuple(self)[:-1])


def sign_card(member: Member, keys: Iterable[SigningKey]) -> Card:
    """Returns the signed card of `member`. `keys` must include all of the card's signing keys."""
    by_public, canonical = {key.public: key for key in keys}, MEMBER.encode(member)
    signatures = tuple(
        by_public[public].sign(_NO_NETWORK, Domain.CARD, canonical) for public in _signers(member)
    )
    return Card(*astuple(member), signatures)  # type: ignore[call-arg]


def card_fingerprint(member: Member) -> str:
    """Returns the fingerprint that people compare to confirm a member card or genesis entry."""
    canonical = MEMBER.encode(member.member if isinstance(member, Card) else member)
    return fingerprint(sha256(canonical).digest())


def check_card(card: Card, field: str) -> None:
    """Raises `InvalidMessage` unless a member card is valid and signed by all of its signing keys.
    Field paths in the error start with `field`."""
    check_card_content(card, field)
    check_card_signatures(card, field)


def check_card_content(card: Card, field: str) -> None:
    """Raises `InvalidMessage` unless the card's content is valid. Ignores its signatures."""
    if len(card.principals) > CARD_PRINCIPALS_MAX:
        cause = f"a card can list at most {CARD_PRINCIPALS_MAX} principals"
        raise InvalidMessage("card.too_many_principals", f"{field}.principals", cause)
    for index, principal in enumerate(card.principals):
        if principal.kind in {"patient", "proxy"}:
            pointer = f"{field}.principals[{index}].kind"
            raise InvalidMessage(
                "card.not_staff", pointer, "patients and proxies cannot be on a card"
            )
    check_member(card, field, set())


def check_card_signatures(card: Card, field: str) -> None:
    """Raises `InvalidMessage` unless every signing key on the card has signed it."""
    signers = _signers(card)
    if len(card.signatures) != len(signers):
        raise InvalidMessage(
            "card.not_signed", f"{field}.signatures", "expected one signature per signing key"
        )
    message = payload(_NO_NETWORK, Domain.CARD, MEMBER.encode(card.member))
    for index, (public, signature) in enumerate(zip(signers, card.signatures, strict=True)):
        if not verify(public, signature, message):
            pointer = f"{field}.signatures[{index}]"
            check_suite(signature, pointer)
            raise InvalidMessage(
                "card.altered", pointer, "the card was changed after it was signed"
            )


def _signers(member: Member) -> list[bytes]:
    keys = [principal.signing_key for principal in member.principals]
    if member.node is not None:
        keys += [member.node.consensus_key, transport_key(member.node.transport_certificate)]
    return keys
