"""An operator's override that lets a node vote despite a lost vote record.

A node without its vote record abstains. If too few other validators are voting for the abstention
to end, an operator can accept the risk. Who did so, when, why and at which height is stored next to
the new vote record.

The override is a command that applies to one loss. A flag or a setting could be left in place, and
then excuse a later loss that no one has examined. The node itself has no override logic: it finds
an intact, empty vote record. If it then contradicts an earlier vote, it counts as one of the f
faulty validators, and more than f overrides at one height can fork the chain.
"""

import json
from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from chain.types import Height
from storage.votes import VoteStore

NOTE_CHARACTERS_MAX: Final = 200
"""The maximum length of the name and the reason that an operator gives when letting a node vote
despite a lost vote record. Each must fit in a log line."""

NoteText = Annotated[str, Meta(min_length=1, max_length=NOTE_CHARACTERS_MAX)]


class VoteOverride(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An operator's decision to let a node vote despite a lost vote record. `condition` is what was
    wrong with that record, `tip_height` is the store's height (None without a store), and `time_ms`
    is in UTC milliseconds."""

    time_ms: int
    operator: NoteText
    reason: NoteText
    condition: str
    tip_height: Height | None

    @property
    def risky_to(self) -> int | None:
        """The highest height at which the node may have voted before it lost its vote record: one
        above its tip at the time. None if its blocks were lost too."""
        return None if self.tip_height is None else self.tip_height + 1

    def document(self) -> dict[str, Any]:
        return {**msgspec.to_builtins(self), "risky_to": self.risky_to}

    def sentence(self) -> str:
        """Returns a warning that an operator let this node vote despite a lost vote record."""
        return f"{self.operator} {self.act()}"

    def act(self) -> str:
        """Returns the part of `sentence` that follows the operator's name."""
        upto = "any height" if self.risky_to is None else f"heights up to {self.risky_to}"
        return (
            f"allowed this node to vote although its vote record was {self.condition}; "
            f"it may already have voted at {upto}."
        )


def accept_loss(votes: VoteStore, override: VoteOverride) -> None:
    """Records `override`, an operator's decision to vote despite a lost vote record, and starts an
    empty record. Call it only after loading `votes` has shown that the record is lost."""
    votes.accept_loss(json.dumps(msgspec.to_builtins(override), ensure_ascii=False).encode())


def latest(notes: Sequence[bytes]) -> VoteOverride | None:
    """Decodes the last of `notes`, each an operator's decision to vote despite a lost vote record.
    Returns None if there are none, or a placeholder decision if the last one is damaged."""
    if not notes:
        return None
    try:
        return msgspec.json.decode(notes[-1], type=VoteOverride)
    except msgspec.MsgspecError:
        return VoteOverride(0, "unknown", "the override file is damaged", "lost", None)
