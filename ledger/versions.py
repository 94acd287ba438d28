"""The versions of the rules that this release has (docs/adr/0048).

The state names the version for the next block. A version never changes once it is released: nodes
of different releases execute the same blocks by it, and every later release replays them.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from chain.codec import Codec
from chain.errors import InvalidMessage
from ledger.actions import ACTION, Action
from ledger.rules import RULES, Rules
from ledger.wellformed import check_action


class RuleSet(NamedTuple):
    """One version of the rules. `release` is the first release of Medlock that has it.

    `actions` decodes the actions of this version and no others, so that a later release refuses
    what is new with the same code and field as an earlier one. `check` needs no state.
    """

    release: str
    actions: Codec[Action]
    check: Callable[[Action, str], None]
    rules: Rules


RULE_SETS: Final[dict[int, RuleSet]] = {1: RuleSet("0.1.0", ACTION, check_action, RULES)}
"""By version, without gaps. No rule may look at this table: it differs between nodes."""


def rule_set(version: int) -> RuleSet:
    """The rules of `version`; raises `InvalidMessage` if this release does not have them."""
    found = RULE_SETS.get(version)
    if found is None:
        cause = f"this release has the rules up to version {max(RULE_SETS)}, not {version}"
        raise InvalidMessage("rules.unknown_version", "parameters.rules_version", cause)
    return found
