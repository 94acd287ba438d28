"""Acts as other members' key custodian: grants a share if the author grants no key (ADR 0067)."""

import asyncio
import logging
from collections.abc import Container, Iterator, Mapping
from typing import Final

from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName
from client.errors import Tampered
from gateway.core.chain import Chain
from gateway.core.errors import Unavailable
from gateway.core.follower import CHECKPOINT_BLOCKS, FollowedBlock
from gateway.keys.key_grants import (
    KeyGranter,
    PendingGrant,
    follow_in_memory,
    logged_accesses,
    may_have_access,
    not_downloaded,
)
from gateway.keys.keyring import Keyring
from gateway.keys.rights import reader_of
from gateway.keys.splitting import POLL_S, KeySplitter, erase_joined_shares
from ledger import queries
from ledger.ids import owner_of
from ledger.records.custodians import granted_shares
from ledger.schema.consent import AccessedContent, AccessEntry
from ledger.schema.custodians import CUSTODIANS, KEY_SPLIT
from ledger.schema.record import KEY_GRANT
from ledger.state import DecodedState, decoded
from node.health.warnings import NodeWarning

_LOG: Final = logging.getLogger("medlock.gateway")
AUTHOR_WAIT_S: Final = 1.5
"""How long a custodian leaves a grant to the author. An access that arrives during another's wait
can take twice as long, which must still be well within the reader's `GRANT_TIMEOUT_S`."""


class ShareGranter(KeyGranter):
    """A block consumer that grants shares for exactly the keys that their author should grant."""

    name = "shares"

    def __init__(self, chain: Chain, keyring: Keyring) -> None:
        super().__init__(chain, keyring)
        self._overdue_height = 0
        """Authors have had their time for all blocks up to this height."""
        self._wrong: dict[str, tuple[CategoryName, bytes]] = {}
        """For each author, the key and attachment of its latest share that turned out wrong."""

    def wants(self, block: FollowedBlock) -> bool:
        return may_have_access(
            self._chain.state, block, lambda entry: bool(self._grantable(entry, ()))
        )

    async def consume(self, block: FollowedBlock) -> None:
        """Grants the shares that the accesses in `block` still need after the author's time."""
        accesses = list(logged_accesses(block))
        if block.height > self._overdue_height:
            if not await self._pending(accesses):
                return
            self._overdue_height = self._chain.tip().height
            await asyncio.sleep(AUTHOR_WAIT_S)
        if await self._chain.in_thread(self._chain.may_send):
            await self._serve(accesses)

    def _grantable(self, entry: AccessEntry, _: Container[bytes], /) -> list[AccessedContent]:
        return [
            content
            for content in entry.contents
            if content.author not in {reader_of(entry), self._chain.owner}
        ]

    def _grants_for(
        self, state: DecodedState, access: bytes, inherited: Mapping[bytes, str], at_ms: int
    ) -> Iterator[PendingGrant]:
        member = self._chain.member
        if not any(split.share_of(member) for _, split in KEY_SPLIT.scan(state, owner_of(access))):
            return
        for due in super()._grants_for(state, access, inherited, at_ms):
            split, reader = KEY_SPLIT.get(state, *due.name.parts), due.reader.id
            if split is not None and member in split.custodians:
                granted = granted_shares(
                    state, KEY_GRANT.key(*due.name.parts, reader), reader, split
                )
                if all(grant.custodian != member for grant in granted):
                    yield due

    async def _key(self, name: CategoryName, _: str | None, /) -> CategoryKey | Unavailable | None:
        return await self._chain.in_thread(lambda: self._share(name))

    def _share(self, name: CategoryName) -> CategoryKey | Unavailable | None:
        state = decoded(self._chain.state)
        split = KEY_SPLIT.get(state, *name.parts)
        if split is None or (share := split.share_of(self._chain.member)) is None:
            return None
        author = queries.organization_of_owner(state, name.author)
        assert author is not None, "only a member's keys can be split"
        try:
            opened = self._keyring.share(name, split.sealed, share.commitment, author)
        except Tampered as error:
            _LOG.error("cannot act as a key custodian: %s", error.cause)
            if self._chain.has_organization_key():  # Otherwise, `status` reports the lost key.
                self._wrong[author] = name, split.sealed
            return None
        return opened or not_downloaded()

    def _add(self, builder: TransactionBuilder, due: PendingGrant, key: CategoryKey) -> None:
        builder.grant_share(due.access, key, due.reader)

    def warnings(self) -> Iterator[NodeWarning]:
        """Yields a warning that names the authors who have not replaced a wrong share yet."""
        state = decoded(self._chain.state)
        if authors := [
            author
            for author, (name, sealed) in self._wrong.copy().items()
            if (split := KEY_SPLIT.get(state, *name.parts)) and split.sealed == sealed
        ]:
            cause = f"this custodian cannot use a key share from {', '.join(authors)}"
            fix = "ask that member to name its custodians in reverse order, which renews all shares"
            yield NodeWarning("gateway.key_shares", cause, fix)


async def run_custody(chain: Chain, granter: ShareGranter, splitter: KeySplitter) -> None:
    """Grants shares and splits keys, from the time that any member names custodians. Neither needs
    the database, so its failure does not keep other hospitals from reading."""
    while decoded(chain.state).is_empty(CUSTODIANS.prefix):  # noqa: ASYNC110 - cheaper than per block
        await asyncio.sleep(POLL_S)
    start = max(0, chain.tip().height - CHECKPOINT_BLOCKS)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(follow_in_memory(chain, [granter, splitter], start))
        tasks.create_task(splitter.run())
        tasks.create_task(erase_joined_shares(chain))
