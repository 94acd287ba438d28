"""The rules versions that this software includes (docs/adr/0048).

The state specifies the version for the next block. A published version must never change: nodes
running different software execute the same blocks with it. A release includes its own version and
the previous one, except that none includes version 1 (see `ledger.switch`).
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from chain.codec import Codec
from chain.errors import InvalidMessage
from ledger.actions import ACTION, Action
from ledger.additions import in_version
from ledger.rules import RULES, Rules
from ledger.wellformed import check_action


class RuleSet(NamedTuple):
    """One version of the rules. `release` is the first Medlock version that includes it.

    `actions` decodes only this version's actions, so that newer software rejects newer actions with
    the same error as older software. `check` runs the stateless checks.
    """

    release: str
    actions: Codec[Action]
    check: Callable[[Action, str], None]
    rules: Rules


RULE_SETS: Final[dict[int, RuleSet]] = {
    2: RuleSet("0.1.0rc2", in_version(ACTION, 2), check_action, RULES),
    3: RuleSet("0.1.0", in_version(ACTION, 3), check_action, RULES),
}
"""Maps each rules version that this software supports to its rules. No ledger rule may read this
mapping, because it differs between nodes that run different software."""


def rule_set(version: int) -> RuleSet:
    """Returns the rules for `version`, or raises `InvalidMessage` if this software lacks them."""
    found = RULE_SETS.get(version)
    if found is None:
        cause = f"this software supports rules {min(RULE_SETS)} to {max(RULE_SETS)}, not {version}"
        raise InvalidMessage("rules.unknown_version", "parameters.rules_version", cause)
    return found
