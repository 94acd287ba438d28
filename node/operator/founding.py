"""Makes a genesis from members' cards: the only place that decides the content of a new one."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

import msgspec

from chain.card import Card
from chain.errors import InvalidMessage
from chain.genesis import Genesis, Parameters, check_genesis
from node.operator.directory import sentence
from node.operator.errors import InvalidMemberCard

PARAMETERS: Final = Parameters.__struct_fields__
"""What the consortium agrees on, by name."""
NEW_NETWORK: Final = Parameters(
    actions_max=2_048,
    attachments_max=2_048,
    transaction_bytes_max=512 << 10,
    transaction_weight_max=4_096,
    block_weight_max=6_144,
)
"""Room for a FHIR transaction of 1,000 entries. The largest registers 1,000 patients, each with two
actions, two attachments and a weight of 4. A block has room for urgent transactions beside it."""


def make_genesis(
    cards: Sequence[Card],
    chain_id: str,
    first_proposer: str | None,
    parameters: Mapping[str, int],
    time_ms: int,
) -> Genesis:
    """The checked genesis of the members in `cards`; parameters not named are `NEW_NETWORK`'s.

    The first proposer is the first validator unless named. Raises `OperatorError` (E013).
    """
    members = tuple(sorted((card.member for card in cards), key=lambda member: member.id))
    for one, next_one in pairwise(members):
        if one.id == next_one.id:
            fix = "name each member's card once; two members need two ids"
            raise InvalidMemberCard(f"two cards are of {one.id!r}", fix=fix)
    voting = [member.id for member in members if member.node is not None]
    if not voting:
        raise InvalidMemberCard("no card names a node, so there would be no validator")
    try:
        agreed = msgspec.structs.replace(NEW_NETWORK, **parameters)
        made = Genesis(chain_id, time_ms, agreed, members, first_proposer or voting[0])
        # Struct constructors check no types, so everything passes once through the decoder's rules.
        made = msgspec.convert(msgspec.to_builtins(made, builtin_types=(bytes,)), Genesis)
        check_genesis(made)
        _ = made.validators
    except InvalidMessage as refusal:
        raise InvalidMemberCard(sentence(refusal)) from None
    except msgspec.ValidationError as refusal:
        raise InvalidMemberCard(f"genesis is refused: {refusal}") from None
    return made
