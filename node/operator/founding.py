"""Builds a new network's genesis from member cards: the files in which the founding members publish
their names, public keys and addresses. No other module decides the content of the genesis."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final

import msgspec

from chain.card import Card
from chain.errors import InvalidMessage
from chain.genesis import Genesis, Parameters, check_genesis
from ledger.versions import RULE_SETS
from node.operator.directory import describe_invalid
from node.operator.errors import InvalidMemberCard
from node.operator.safety import is_local_address

PARAMETERS: Final = Parameters.__struct_fields__
NEW_NETWORK: Final = Parameters(
    actions_max=2_048,
    attachments_max=2_048,
    transaction_bytes_max=512 << 10,
    transaction_weight_max=4_608,
    block_weight_max=6_144,
    transfer_days=14,
)
"""The default parameters of a new network. They fit a FHIR transaction that registers 1,000
patients, and still leave capacity in its block for urgent transactions."""


def make_genesis(
    cards: Sequence[Card],
    chain_id: str,
    first_proposer: str | None,
    parameters: Mapping[str, int],
    time_ms: int,
) -> Genesis:
    """Returns a genesis for the members in `cards`. Raises `InvalidMemberCard` if it is invalid.

    `parameters` overrides the defaults. `first_proposer`, the first primary, defaults to the
    validator with the lowest member ID.
    """
    members = tuple(sorted((card.member for card in cards), key=lambda member: member.id))
    for current, following in pairwise(members):
        if current.id == following.id:
            fix = "pass each member's card once; every member needs its own ID"
            raise InvalidMemberCard(f"two cards belong to {current.id!r}", fix=fix)
    voting = [member.id for member in members if member.node is not None]
    if not voting:
        raise InvalidMemberCard("no card includes a node, so there would be no validator")
    try:
        agreed = msgspec.structs.replace(
            NEW_NETWORK, **{"rules_version": max(RULE_SETS), **parameters}
        )
        made = Genesis(chain_id, time_ms, agreed, members, first_proposer or voting[0])
        # Struct constructors do not check types, so validate by converting back and forth.
        made = msgspec.convert(msgspec.to_builtins(made, builtin_types=(bytes,)), Genesis)
        check_genesis(made)
        _ = made.validators
    except InvalidMessage as error:
        raise InvalidMemberCard(describe_invalid(error), origin=error) from None
    except msgspec.ValidationError as error:
        raise InvalidMemberCard(f"invalid genesis: {error}") from None
    return made


def founding_warnings(genesis: Genesis) -> Iterator[str]:
    """Yields the reasons why a network with this valid genesis may not work in production."""
    nodes = {member.id: member.node.addresses for member in genesis.members if member.node}
    local = [name for name, addresses in nodes.items() if all(map(is_local_address, addresses))]
    fix = "create new cards with medlock init --address HOST:PORT"
    if local and len(nodes) > 1:
        listed = ", ".join(f"{name} at {' or '.join(nodes[name])}" for name in local)
        yield f"peers on other machines cannot reach {listed}. Unless this is a trial, {fix}."
    users = Counter[str]()
    for addresses in nodes.values():
        users.update(set(addresses))
    for address, count in users.items():
        if count > 1:
            yield f"{count} nodes have the same address, {address}. Their members must {fix}."
    if genesis.validators.f == 0:
        yield "fewer than four validators tolerate no failure. Admit more before you go live."
