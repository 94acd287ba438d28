"""The members of a simulated consortium: their names, keys, genesis and signed transactions."""

from collections.abc import Callable
from functools import lru_cache
from hashlib import sha256
from typing import Final

from chain.genesis import Genesis, GenesisPrincipal, Member, NodeEntry, Parameters
from chain.keys import ENCRYPTION_KEY_BYTES, ENCRYPTION_SUITE, EncryptionKey, SigningKey
from chain.ownership import attachment_hash, owned
from chain.readiness import SignedReadiness
from chain.transaction import SIGNED, AttachmentRef, Transaction, sign_transaction
from chain.transport import sign_transport_owner, transport_certificate
from ledger.actions import ACTION, Action
from ledger.ids import member_owned, organization_owner
from ledger.schema.consortium import NodeAnnounce
from ledger.schema.goods import EventContent
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.record import CategoryOpen
from simulator.runtime.clocks import EPOCH_MS
from simulator.runtime.machine import Keyring

NAMES: Final = (*"abcdefghijklm", *(f"o{letter}" for letter in "abcdefghijklmnopqrstu"))
MEMBERS_MAX: Final = len(NAMES)
PARAMETERS: Final = Parameters(
    rules_version=3, timeout_base_ms=1_000, timeout_ms_max=8_000, idle_timeout_ms=5_000
)
_ENCRYPTION: Final = EncryptionKey(ENCRYPTION_SUITE, b"e" * ENCRYPTION_KEY_BYTES)
ADDRESSES: Final = ("127.0.0.1:1",)
"""A placeholder address for every node; the simulated network ignores it."""
VALID_MS: Final = 1_800_000
"""The default validity period of a simulated transaction."""


def member_names(n: int, standbys: int = 0) -> tuple[str, ...]:
    """Returns the names of `n` validators, then of `standbys` members that may join them later."""
    assert 1 <= n <= n + standbys <= MEMBERS_MAX, f"a simulation needs 1 to {MEMBERS_MAX} members"
    return NAMES[: n + standbys]


class Consortium:
    """The members `a`, `b`, … with their keys and genesis."""

    def __init__(
        self, n: int, parameters: Parameters = PARAMETERS, first: str = "a", *, standbys: int = 0
    ) -> None:
        """Creates `n` validators, with `first` as the first primary, and `standbys` members that
        have no node on the ledger yet."""
        self.names = member_names(n, standbys)
        self.standbys = self.names[n:]
        self.keys = {name: Keyring(name) for name in self.names}
        self._administrators = {
            name: SigningKey(name.encode().ljust(32, b"a")) for name in self.names
        }
        publics = tuple(
            (
                name,
                None if name in self.standbys else self.keys[name].newest.public,
                self._administrators[name].public,
            )
            for name in self.names
        )
        self.genesis = _genesis(publics, parameters, first)
        self.signed: set[bytes] = set()
        """The transactions that clients really signed, so that forged ones can be detected."""
        self.copies: set[bytes] = set()
        """The transactions that use an ID or an attachment of another sender."""
        self._nonce = 0

    def administrator(self, member: str) -> tuple[bytes, SigningKey]:
        """Returns the principal ID and the signing key of the administrator of `member`."""
        return administrator_id(member), self._administrators[member]

    def transaction(
        self, sender: str, now_ms: int, *actions: Action, valid_ms: int = VALID_MS
    ) -> bytes:
        """Returns a signed transaction with the actions passed as further arguments. By default, it
        has one action, which registers a new principal."""
        nonce = self._next_nonce()
        return self._signed(
            sender, nonce, now_ms, actions or (enroll_action(nonce, sender),), (), valid_ms
        )

    def bundle(
        self,
        sender: str,
        now_ms: int,
        count: int,
        make: Callable[[bytes], Action] | None = None,
    ) -> bytes:
        """Returns a signed transaction with `count` actions. `make` builds each action from a new
        ID of the sender. By default, each registers a new principal."""
        ids = [owned(self._next_nonce(), administrator_id(sender)) for _ in range(count)]
        actions = [
            make(principal) if make else enroll_action(principal, sender) for principal in ids
        ]
        return self.transaction(sender, now_ms, *actions)

    def with_attachment(self, sender: str, now_ms: int, size: int) -> tuple[bytes, bytes]:
        """Returns a signed transaction and the attachment of `size` bytes that it references."""
        nonce = self._next_nonce()
        content = (sha256(nonce).digest() * (size // 32 + 1))[:size]
        digest = attachment_hash(content, administrator_id(sender))
        opening = CategoryOpen(organization_owner(sender), nonce, digest)
        refs = (AttachmentRef(digest, size),)
        return self._signed(sender, nonce, now_ms, (opening,), refs), content

    def with_event(
        self, sender: str, now_ms: int, capture: Callable[[EventContent], Action]
    ) -> tuple[bytes, tuple[bytes, ...]]:
        """Returns a signed transaction with the supply event that `capture` builds, and its
        attachments. It opens a category of its own, and so depends on no other transaction."""
        nonce = self._next_nonce()
        attachments = (b"seals " + nonce, b"document " + nonce)
        refs = tuple(
            AttachmentRef(attachment_hash(content, administrator_id(sender)), len(content))
            for content in attachments
        )
        seals, document = refs
        opening = CategoryOpen(organization_owner(sender), nonce, seals.hash)
        event = capture(EventContent(nonce, 0, document.hash, sha256(nonce).digest()))
        return self._signed(sender, nonce, now_ms, (opening, event), refs), attachments

    def copy(self, sender: str, original: Transaction, action: Action) -> tuple[bytes, bytes]:
        """Returns a transaction with `action` and the attachments of another member's `original`,
        and the public key with which `sender` signed it."""
        until_ms, refs = original.valid_until_ms, original.attachments
        raw = self._signed(sender, original.nonce, until_ms, (action,), refs, valid_ms=0)
        self.copies.add(raw)
        return raw, self._administrators[sender].public

    def _next_nonce(self) -> bytes:
        self._nonce += 1
        return self._nonce.to_bytes(16, "big")

    def _signed(
        self,
        sender: str,
        nonce: bytes,
        now_ms: int,
        actions: tuple[Action, ...],
        attachments: tuple[AttachmentRef, ...],
        valid_ms: int = VALID_MS,
    ) -> bytes:
        transaction = Transaction(
            administrator_id(sender),
            nonce,
            now_ms + valid_ms,
            tuple(ACTION.encode(action) for action in actions),
            attachments,
        )
        key = self._administrators[sender]
        raw = SIGNED.encode(sign_transaction(transaction, key, self.genesis.hash))
        self.signed.add(raw)
        return raw


def node_entry(member: str, consensus_key: bytes) -> NodeEntry:
    """Returns the ledger entry for a node of `member` that votes with `consensus_key`."""
    return NodeEntry(consensus_key, transport_certificate(_transport_key(member)), ADDRESSES)


def announce_action(ready: SignedReadiness, genesis_hash: bytes) -> NodeAnnounce:
    """Returns the ledger action that announces a node's consensus key, given the node's readiness
    statement `ready`."""
    member = ready.readiness.member
    signature = sign_transport_owner(_transport_key(member), genesis_hash, member)
    return NodeAnnounce(node_entry(member, ready.readiness.consensus_key), ready, signature)


def _transport_key(member: str) -> SigningKey:
    return SigningKey(member.encode().ljust(32, b"t"))


def administrator_id(name: str) -> bytes:
    return name.encode().ljust(16, b".")


def enroll_action(seed: bytes, member: str = "a") -> PrincipalEnroll:
    public = SigningKey(seed.ljust(32, b"p")).public
    return PrincipalEnroll(member_owned(seed, member), "clinician", public, _ENCRYPTION)


@lru_cache(maxsize=64)
def _genesis(
    publics: tuple[tuple[str, bytes | None, bytes], ...], parameters: Parameters, first: str
) -> Genesis:
    members = tuple(
        Member(
            name,
            name,
            "hospital",
            _ENCRYPTION,
            (
                GenesisPrincipal(
                    administrator_id(name), "administrator", administrator, _ENCRYPTION
                ),
            ),
            node_entry(name, consensus) if consensus is not None else None,
            (f"952{index:04}",),
        )
        for index, (name, consensus, administrator) in enumerate(publics)
    )
    return Genesis("simulated", EPOCH_MS - 1_000, parameters, members, first)
