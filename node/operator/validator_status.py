"""Compares a node's keys with its ledger entry to explain why it is not acting as a validator."""

import logging
from collections.abc import Collection
from typing import Final, NamedTuple

from ledger.queries import organization, validators
from ledger.state import StateReader, decoded
from ledger.succession import former_member

ANNOUNCE: Final = "medlock node announce --dir DIR"


class Finding(NamedTuple):
    """A log message about why a node is not acting as a validator, with its `logging` level."""

    level: int
    sentence: str


def check_validator_status(
    state: StateReader, me: str, held: Collection[bytes], certificate_der: bytes
) -> list[Finding]:
    """Returns log messages that explain why the node of member `me` cannot act as a validator,
    given its public consensus keys (`held`) and its transport certificate."""
    entry = organization(state, me)
    if entry is None:
        waiting = (
            f"waiting to be admitted: {me} is not a member at this node's height; send card.json "
            "to a member. The node continues automatically after the vote"
        )
        return [Finding(logging.WARNING, waiting)]
    if former_member(decoded(state), me) is not None:
        return []  # The running node reports this itself, and no key would help.
    known = entry.node
    validator_key = validators(state).key(me)
    if validator_key is not None and validator_key not in held:
        return [
            Finding(
                logging.ERROR,
                (
                    f"observing: this node does not have the consensus key of validator {me}; "
                    "restore keys/node.keys from a backup, or register this node's key: "
                    f"{ANNOUNCE}"
                ),
            )
        ]
    if known is None or (validator_key is None and known.consensus_key not in held):
        return [
            Finding(
                logging.WARNING,
                f"observing: the node of {me} has not been announced with this key; {ANNOUNCE}",
            )
        ]
    findings = []
    if known.transport_certificate != certificate_der:
        findings.append(
            Finding(
                logging.ERROR,
                (
                    f"the ledger lists a different certificate for {me}, so peers reject this "
                    f"node; {ANNOUNCE}"
                ),
            )
        )
    if validator_key is None:
        findings.append(Finding(logging.INFO, f"observing: {me} is not a validator"))
    return findings
