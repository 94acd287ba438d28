"""Keeps the shares of this organization's category keys in line with its custodians (ADR 0067).

A new key commits with its shares. This module splits the others: those that predate the current
custodians or their keys, those that another client created, and those of predecessors.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from struct import Struct
from typing import Any, Final, NamedTuple

from chain.errors import InvalidMessage, MedlockError
from chain.keys import EncryptionKey
from client.builder import CATEGORY_BYTES
from client.crypto.category import CategoryKey, CategoryName
from client.crypto.sealing import seal
from client.crypto.shares import Custodians
from client.errors import Tampered
from gateway.core.chain import Chain
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.keys.inheritance import Inheritance
from gateway.keys.keyring import Keyring
from gateway.keys.rights import PAGE
from ledger import queries
from ledger.actions import Action
from ledger.authority import is_organization_suspended, organization_of, treats_patients
from ledger.ids import OWNER_BYTES
from ledger.records.custodians import delaying_pairs, have_one_holder
from ledger.records.scopes import is_key_erased
from ledger.schema.custodians import CUSTODIANS, KEY_SPLIT, KeySplit
from ledger.schema.identity import PatientRegister
from ledger.schema.record import CATEGORY, SHARES, CategoryOpen, CategoryRotate
from ledger.state import DecodedState, decoded
from ledger.succession import former_member
from node.backend import Busy
from node.health.warnings import NodeWarning

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_SPLITS_MAX: Final = 64
POLL_S: Final = 1.0
_SPLIT_KEY: Final = Struct(f">{OWNER_BYTES}s{CATEGORY_BYTES}s{OWNER_BYTES}sI")
_NAME_FIX: Final = "name two other members with medlock consortium organization custodians ORG ORG"


def usable_custodians(chain: Chain) -> Custodians | None:
    """Returns the custodians who get shares of new keys, or None unless both are usable."""
    state = decoded(chain.state)
    named = _named(state, chain.member)
    return None if named is None or _problem(state, named) else named


def _named(state: DecodedState, member: str) -> Custodians | None:
    entry = CUSTODIANS.get(state, member)
    if entry is None:
        return None
    return Custodians(
        tuple(organization_of(state, custodian) for custodian in entry.members), entry.coverage
    )


def _problem(state: DecodedState, named: Custodians | None) -> str | None:
    if named is None or not named.members:
        return "no key custodians are named"
    for custodian in named.members:
        if former_member(state, custodian.id) is not None:
            return f"the key custodian {custodian.id} has left"
        if is_organization_suspended(state, custodian.id):
            return f"the key custodian {custodian.id} is suspended"
        if not _is_usable(custodian.encryption_key):
            return f"the key custodian {custodian.id} has an unusable encryption key"
    members = [custodian.id for custodian in named.members]
    if have_one_holder(state, members):
        return f"an approved handover joins the key custodians {' and '.join(members)}"
    return None


@lru_cache(maxsize=16)
def _is_usable(key: EncryptionKey) -> bool:
    try:
        seal(b"", key, b"")
    except InvalidMessage:
        return False
    return True


async def erase_joined_shares(chain: Chain) -> None:
    """Erases any author's shares that delay a handover from or to this member, until canceled."""
    after = b""
    while True:
        if not (pairs := delaying_pairs(decoded(chain.state), chain.member)):
            await asyncio.sleep(POLL_S)
            continue
        await chain.siblings.until_first()
        page = await chain.in_thread(
            partial(KEY_SPLIT.page, chain.state, b"", TRANSACTION_SPLITS_MAX, after)
        )
        joined = [key for key, split in page if tuple(sorted(split.custodians)) in pairs]
        try:
            if joined:
                await chain.commit_actions(*map(_erasing, joined))
        except MedlockError as error:
            _LOG.info("cannot erase the shares that delay a handover yet: %s", error.code)
            await asyncio.sleep(POLL_S)
        else:
            after = page[-1][0] if page else b""


def _erasing(key: bytes) -> KeySplit:
    patient, category, author, epoch = _SPLIT_KEY.unpack(key)
    return KeySplit(patient, category, author, epoch, None)


class _Goal(NamedTuple):
    """Everything that decides which shares a key should have. A change starts a new scan."""

    custodians: Custodians
    is_usable: bool
    inherited: dict[bytes, str]


class KeySplitter(BlockConsumer):
    """Scans all keys in `run`, and checks each new one as a block consumer."""

    name = "splits"
    kinds: frozenset[type[Action]] = frozenset({PatientRegister, CategoryOpen, CategoryRotate})

    def __init__(self, chain: Chain, keyring: Keyring) -> None:
        self._chain = chain
        self._keyring = keyring
        self._inheritance = Inheritance(chain)
        self._scanning: _Goal | None = None
        self._after: bytes | None = None
        """The scan's position in the table of categories, or None once it has finished."""
        self._checked = self._split = self._lost = 0

    async def run(self) -> None:
        """Scans the keys at startup and after every change of the goal, until canceled."""
        while True:
            if (goal := self._goal()) != self._scanning:
                self._scanning, self._after = goal, b""
                self._checked = self._split = self._lost = 0
            if goal is None or self._after is None:
                await asyncio.sleep(POLL_S)
                continue
            await self._chain.siblings.until_first()
            names, after = await self._chain.in_thread(partial(self._page, goal, self._after))
            if await self._repair(goal, names):
                self._after = after
                self._checked += len(names)
            else:
                await asyncio.sleep(POLL_S)

    async def consume(self, block: FollowedBlock) -> None:
        """Splits the keys that `block` creates without the right shares."""
        if (goal := self._goal()) is None:
            return
        names = await self._chain.in_thread(lambda: list(self._created(block)))
        if not await self._repair(goal, names) or goal != self._scanning:
            self._scanning = None  # Another scan finds what was missed.

    def _goal(self) -> _Goal | None:
        state = decoded(self._chain.state)
        if (named := _named(state, self._chain.member)) is None:
            return None
        return _Goal(named, _problem(state, named) is None, self._inheritance.authors(state))

    def _created(self, block: FollowedBlock) -> Iterator[CategoryName]:
        state, author = decoded(self._chain.state), self._chain.owner
        for action in (followed.action for followed in block.actions):
            assert isinstance(action, PatientRegister | CategoryOpen | CategoryRotate)
            owner = action.patient if isinstance(action, PatientRegister) else action.owner
            epoch = action.epoch if isinstance(action, CategoryRotate) else 0
            current = CATEGORY.get(state, owner, action.category, author)
            if current is not None and epoch <= current.epoch:
                yield CategoryName(owner, action.category, author, epoch)

    def _page(self, goal: _Goal, after: bytes) -> tuple[list[CategoryName], bytes | None]:
        """Returns this gateway's keys in the next page of categories, and the next position."""
        page, names = CATEGORY.page(self._chain.state, b"", PAGE, after), []
        for key, entry in page:
            owner, category, author = (
                key[:OWNER_BYTES],
                key[OWNER_BYTES:-OWNER_BYTES],
                key[-OWNER_BYTES:],
            )
            if author == self._chain.owner or author in goal.inherited:
                names += [
                    CategoryName(owner, category, author, epoch) for epoch in range(entry.epoch + 1)
                ]
        return names, page[-1][0] if page else None

    async def _repair(self, goal: _Goal, names: Sequence[CategoryName]) -> bool:
        """Gives the keys `names` the shares that they should have. Returns False on failure."""
        try:
            for start in range(0, len(names), TRANSACTION_SPLITS_MAX):
                await self._repair_batch(goal, names[start : start + TRANSACTION_SPLITS_MAX])
        except MedlockError as error:
            _LOG.info("cannot split keys between the custodians yet: %s", error.code)
            return False
        return True

    async def _repair_batch(self, goal: _Goal, names: Sequence[CategoryName]) -> None:
        chain, builder = self._chain, self._chain.builder()
        outdated, unwanted = await chain.in_thread(partial(self._inspect, goal, names))
        keys = [key for name in outdated if (key := await self._find(goal, name))]
        for key in keys:
            await chain.in_thread(partial(builder.split_key, key, goal.custodians))
        for name in unwanted:
            builder.add(KeySplit(*name.parts, None))
        if builder.size:
            await chain.commit(builder)
        self._split += len(keys)
        self._lost += len(outdated) - len(keys)

    def _inspect(
        self, goal: _Goal, names: Sequence[CategoryName]
    ) -> tuple[list[CategoryName], list[CategoryName]]:
        """Returns the keys that need a new split, and those whose shares must only be erased."""
        state, outdated, unwanted = decoded(self._chain.state), [], []
        wanted = [
            (custodian.id, custodian.encryption_key.hash) for custodian in goal.custodians.members
        ]
        for name in names:
            split = KEY_SPLIT.get(state, *name.parts)
            held = (
                []
                if split is None
                else [(share.custodian, share.sealed_to) for share in split.shares]
            )
            is_covered = bool(wanted) and goal.custodians.covers(name)
            if is_covered and held == wanted:
                continue
            if not is_covered or is_key_erased(state, *name.parts):
                if held:
                    unwanted.append(name)
            elif goal.is_usable:
                outdated.append(name)
        return outdated, unwanted

    async def _find(self, goal: _Goal, name: CategoryName) -> CategoryKey | None:
        if not await self._chain.in_thread(partial(self._keyring.is_fetched, name)):
            raise Busy("attachment.missing", "this node has not downloaded a sealed key yet")
        try:
            if name.author in goal.inherited:
                return await self._inheritance.find(name, goal.inherited[name.author])
            return await self._keyring.find(name)
        except Tampered:
            return None

    def document(self) -> dict[str, Any] | None:
        """Returns the custodians and the scan's progress, or None if none were ever named."""
        if (goal := self._goal()) is None:
            return None
        return {
            "members": [custodian.id for custodian in goal.custodians.members],
            "coverage": goal.custodians.coverage,
            "splitting": goal != self._scanning or self._after is not None,
            "checked": self._checked,
            "split": self._split,
        }

    def warnings(self, *, in_production: bool) -> Iterator[NodeWarning]:
        """Yields a warning if some covered records cannot be opened while this node is down.
        Outside production, a hospital that has never named custodians gets none."""
        state, member = decoded(self._chain.state), self._chain.member
        if queries.organization(state, member) is None:
            return  # A new member's node has not reached its admission yet.
        named = _named(state, member)
        is_due = treats_patients(state, member) and (in_production or named is not None)
        if (is_due or (named and named.members)) and (problem := _problem(state, named)):
            is_small = sum(member.node is not None for member in queries.members(state)) <= SHARES
            cause = f"{problem}, so others cannot open this member's records while its node is down"
            fix = "admit more members: custodians need three nodes" if is_small else _NAME_FIX
            yield NodeWarning("gateway.custodians", cause, fix)
        elif self._lost:
            cause = f"the gateway cannot decrypt {self._lost} of its keys to split them"
            fix = "restore the service wallet with all organization keys, and restart the node"
            yield NodeWarning("gateway.custodians", cause, fix)
