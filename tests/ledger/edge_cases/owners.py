"""Gives the ids in scenarios the owner tags that nodes require. The ledger's rules ignore tags, so
scenarios derive their ids from names alone."""

from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from chain.ownership import owned
from ledger.actions import Action
from ledger.ids import derived_categories, new_record_id
from ledger.ownership import NEW_IDS
from ledger.schema.consent import AccessLog, ProxyAppoint
from ledger.schema.identity import KeyLease, PatientRegister, PrincipalEnroll
from ledger.schema.record import RecordPut
from tests.ledger.edge_cases.harness import Step
from tests.ledger.harness import key, person

ID_LENGTHS = (16, 32, 40, 48)
GATEWAY_IDS = (AccessLog, KeyLease, PatientRegister, RecordPut)
"""The actions whose ids a gateway does not tie to its wallet."""


class Owners:
    """Tags each id when an action introduces it, and replaces it wherever it appears later."""

    def __init__(self, signers: dict[str, Any]) -> None:
        """`signers` is `EdgeCaseHarness.gateways`, which gains the senders whose id is replaced."""
        self._signers = signers
        self.attachments: dict[bytes, bytes] = {}
        self._tails: dict[tuple[bytes, bytes], bytes] = {}

    def learn(self, name: bytes, tagged: bytes) -> None:
        self._tails[name[:16], name[-16:]] = tagged[-16:]
        if len(name) == 16:
            old, new = derived_categories(name), derived_categories(tagged)
            self._tails |= {(old[each], old[each]): new[each] for each in old}

    def sender(self, name: str) -> bytes:
        """Returns the id under which the principal `name` signs."""
        return self._signers[name][0] if name in self._signers else self.replaced(person(name))

    def replaced(self, value: Any) -> Any:
        match value:
            case bytes() if value in self.attachments:
                return self.attachments[value]
            case bytes() if len(value) in ID_LENGTHS:
                tail = self._tails.get((value[:16], value[-16:]), value[-16:])
                rest = value[:-16]
                return self.replaced(rest[:16]) + self.replaced(rest[16:]) + tail
            case tuple():
                items = tuple(map(self.replaced, value))
                is_set = all(isinstance(it, bytes) for it in value) and [*value] == sorted(value)
                return tuple(sorted(items)) if is_set else items
            case Struct():
                return replace(value, **{at: self.replaced(it) for at, it in asdict(value).items()})
            case _:
                return value

    def tagged(self, step: Step, author: bytes, gateway: bytes | None = None) -> Step:
        """Returns `step` with the tags that real clients use. `author` is the id under which its
        sender writes, and `gateway` is the `gateway_owner` of a sender that is a gateway."""
        sender = self.sender(step.sender)
        self._signers.setdefault(step.sender, (sender, key(step.sender)))
        return step._replace(
            actions=tuple(self._tag(it, sender, author, gateway) for it in step.actions)
        )

    def _tag(
        self, action: Action, sender: bytes, author: bytes, gateway: bytes | None = None
    ) -> Action:
        result, field = self.replaced(action), NEW_IDS.get(type(action))
        if field is None or (isinstance(action, ProxyAppoint) and action.keys is None):
            return result
        name = getattr(result, field)
        if len(name) not in ID_LENGTHS:
            return result
        if isinstance(action, RecordPut) and len(name) == 32:
            tagged = new_record_id(name[:16], name[16:], author, None if gateway else sender)
        elif isinstance(action, PrincipalEnroll):
            tagged = owned(name, author)
        else:
            is_stable = isinstance(action, GATEWAY_IDS)
            tagged = owned(name, gateway if gateway and is_stable else sender)
        if _is_random(name):
            self.learn(getattr(action, field), tagged)
        return replace(result, **{field: tagged})


def _is_random(name: bytes) -> bool:
    """Returns False for edge values such as zeros, which unrelated fields have too."""
    return len(set(name[-16:])) > 2
