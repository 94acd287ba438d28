"""An organization's key files, which `medlock init` creates and `medlock run` unlocks.

There are three: `keys/node.keys` with the node's consensus and transport keys, the administrator's
wallet and the gateway's service wallet. One passphrase encrypts them all. A test network stores it
next to the keys, in which case file permissions are the only protection.
"""

import base64
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta, structs
from nacl import pwhash, secret
from nacl.exceptions import CryptoError
from nacl.exceptions import RuntimeError as SodiumRuntimeError

from chain.card import Card, sign_card
from chain.codec import NEWER_FORMAT, Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Member, NodeEntry
from chain.keys import SigningKey
from chain.types import MemberId, Role
from client.crypto.sealing import Random, new_private_key
from client.errors import WalletError
from client.files import read_bounded, write_atomically
from client.redacted import Redacted
from client.wallets.encrypted_file import FILE_BYTES_MAX, MODERATE, KdfLimits, limits_of, relock
from client.wallets.key_replacement import activate_organization_key, with_pending_organization_key
from client.wallets.passphrase import PASSPHRASE_BYTES_MAX
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, save_wallet
from ledger.ids import restored_principal
from node.operator.errors import (
    InsecurePermissions,
    InvalidArgument,
    KeysUnavailable,
    NewerFile,
    NotANodeDirectory,
)
from p2p.tls import Identity

NODE_KEYS: Final = "node.keys"
SERVICE_WALLET: Final = "service.wallet"
ADMINISTRATOR_WALLET: Final = "administrator.wallet"
PASSPHRASE: Final = "passphrase"  # noqa: S105 - a file's name
"""The file in keys/ that has the passphrase, unless node.toml names another source."""
PASSPHRASE_CHARACTERS_MIN: Final = 15
"""The least length of a new passphrase, as NIST SP 800-63B requires for a single factor."""
RANDOM_PASSPHRASE: Final = KdfLimits(operations=1, memory_bytes=8_192)
"""The cost of deriving a key from a randomly generated passphrase. It is minimal, because such a
passphrase cannot be guessed."""
CONSENSUS_KEYS_MAX: Final = 2
"""A node stores at most two consensus keys: the current one and, during a rotation, the next."""
_KEYS_BYTES_MAX: Final = 1 << 16
_KEY_SUFFIXES: Final = (".key", ".keys", ".wallet")
_AEAD_DOMAIN: Final = b"medlock node keys"


class _Secrets(Redacted, frozen=True):
    member: MemberId
    consensus_seeds: Annotated[
        tuple[Annotated[bytes, Meta(min_length=32, max_length=32)], ...],
        Meta(max_length=CONSENSUS_KEYS_MAX),
    ]
    transport_seed: Annotated[bytes, Meta(min_length=32, max_length=32)]


class _File(Record, frozen=True):
    operations: Annotated[int, Meta(ge=1, le=16)]
    memory_bytes: Annotated[int, Meta(ge=8_192, le=1 << 30)]
    salt: Annotated[bytes, Meta(min_length=16, max_length=16)]
    ciphertext: Annotated[bytes, Meta(max_length=_KEYS_BYTES_MAX)]


_SECRETS: Final = Codec[_Secrets](_Secrets, name="node_keys", bytes_max=_KEYS_BYTES_MAX)
_FILE: Final = Codec[_File](_File, name="node_keys_file", bytes_max=2 * _KEYS_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class NodeKeys:
    """A node's consensus keys (newest last), and its TLS key and certificate for peers.
    A replica has no consensus key."""

    member: str
    consensus: tuple[SigningKey, ...]
    transport: Identity


@dataclass(frozen=True, slots=True)
class Organization:
    """A new organization's secrets before they are saved. `node` is None if it runs no node."""

    id: str
    name: str
    role: Role
    service: Wallet
    administrator: Wallet
    node: NodeKeys | None
    gs1_prefixes: tuple[str, ...] = ()

    def card(self, addresses: tuple[str, ...]) -> Card:
        """Returns the signed member card. `addresses` are where peers can reach the node."""
        keys, entry = [self.administrator.signing_key, self.service.signing_key], None
        if self.node is not None:
            keys += [self.node.consensus[-1], self.node.transport.key]
            entry = node_entry(self.node, addresses)
        principals = sorted((card(self.administrator), card(self.service)), key=lambda p: p.id)
        encryption_key = self.service.organization_keys[0].public
        member = Member(
            self.id,
            self.name,
            self.role,
            encryption_key,
            tuple(principals),
            entry,
            self.gs1_prefixes,
        )
        return sign_card(member, keys)


def new_organization(
    member: str, name: str, role: Role, random: Random, *, with_node: bool
) -> Organization:
    """Generates the wallets, and optionally the node keys, of a new organization."""
    gateway = new_private_key(random)
    service = new_wallet("service", member, random, organization_keys=(gateway,))
    administrator = new_wallet("administrator", member, random)
    node = new_node_keys(member, random) if with_node else None
    return Organization(member, name, role, service, administrator, node)


def for_restore(
    organization: Organization, genesis_hash: bytes, previous: Wallet | None, random: Random
) -> Organization:
    """Prepares the newly generated wallets of `organization` for the vote that restores a suspended
    member. Returns a copy in which each wallet's principal ID is derived from its signing key.

    If the member's `previous` service wallet is given, the new one gets its organization keys, to
    decrypt earlier records, plus a new key. Raises `WalletError` if that is too many keys.
    """
    service, administrator = (
        structs.replace(
            wallet, principal=restored_principal(genesis_hash, wallet.signing_key.public)
        )
        for wallet in (organization.service, organization.administrator)
    )
    if previous is not None:
        service = structs.replace(service, organization_keys=previous.organization_keys)
        service = with_pending_organization_key(service, random)
        service = activate_organization_key(service, service.organization_keys[-1].public)
    return replace(organization, service=service, administrator=administrator)


def node_entry(keys: NodeKeys, addresses: tuple[str, ...]) -> NodeEntry:
    """Returns the ledger entry that publishes a node's newest consensus key, transport certificate
    and `addresses`."""
    return NodeEntry(keys.consensus[-1].public, keys.transport.certificate_der, addresses)


def new_node_keys(member: str, random: Random) -> NodeKeys:
    """Generates the consensus key and the transport key for the node of `member`."""
    return NodeKeys(member, (SigningKey(random(32)),), Identity(SigningKey(random(32))))


def save_organization(
    keys_path: Path,
    organization: Organization,
    passphrase: bytes | None,
    random: Random,
    limits: KdfLimits = MODERATE,
) -> None:
    """Saves all keys in `keys_path`. Without a `passphrase`, generates one and saves it there.
    `limits` sets the time and memory cost of hashing a supplied passphrase."""
    if passphrase is None:
        limits = RANDOM_PASSPHRASE
        passphrase = new_passphrase(random)
        write_atomically(keys_path / PASSPHRASE, passphrase + b"\n")
    save_wallet(keys_path / SERVICE_WALLET, organization.service, passphrase, random, limits)
    save_wallet(
        keys_path / ADMINISTRATOR_WALLET, organization.administrator, passphrase, random, limits
    )
    if (node := organization.node) is not None:
        save_node_keys(keys_path, node, passphrase, random, limits)


def save_node_keys(
    keys_path: Path, keys: NodeKeys, passphrase: bytes, random: Random, limits: KdfLimits
) -> None:
    """Encrypts the node's keys and atomically replaces its key file. `limits` sets the time and
    memory cost of hashing the passphrase."""
    write_atomically(keys_path / NODE_KEYS, encrypt_node_keys(keys, passphrase, random, limits))


def encrypt_node_keys(
    keys: NodeKeys, passphrase: bytes, random: Random, limits: KdfLimits
) -> bytes:
    """Returns the content of a key file with `keys`."""
    seeds = tuple(key.seed for key in keys.consensus)
    secrets = _Secrets(keys.member, seeds, keys.transport.key.seed)
    return _encrypt(secrets, passphrase, limits, random)


def limits_for(keys_path: Path, passphrase: bytes) -> KdfLimits:
    """Returns the cost of hashing `passphrase` for one more key file in `keys_path`, which is that
    of the service wallet. Raises `OperatorError` if the passphrase does not open that wallet."""
    wallet = keys_path / SERVICE_WALLET
    if not wallet.exists():
        return MODERATE
    load_service_wallet(keys_path, passphrase)
    return limits_of(read_bounded(wallet, FILE_BYTES_MAX))


def check_new_passphrase(passphrase: bytes) -> None:
    """Raises `InvalidArgument` if `passphrase` is too short for new keys or a new backup."""
    if len(passphrase.decode(errors="replace").strip()) < PASSPHRASE_CHARACTERS_MIN:
        raise InvalidArgument(
            f"the passphrase has fewer than {PASSPHRASE_CHARACTERS_MIN} characters",
            why="anyone with a copy of the encrypted file can try passphrases without a limit",
            fix="use a random one: (umask 077; openssl rand -hex 32 > FILE)",
        )


def new_passphrase(random: Random) -> bytes:
    """Returns 32 random bytes, encoded as text so that a person can copy them."""
    return base64.urlsafe_b64encode(random(32), padded=False)


def find_passphrase(keys_path: Path, configured: Path | None = None) -> bytes:
    """Reads the keys' passphrase from the `configured` file, by default `keys_path`/passphrase."""
    if configured is not None:
        return read_passphrase_file(configured, "keys.passphrase_file")
    path = keys_path / PASSPHRASE
    if not path.exists():
        raise KeysUnavailable(f"the passphrase file for {keys_path} does not exist: {path}")
    return read_passphrase_file(path, "the keys' passphrase")


def read_passphrase_file(path: Path, source: str) -> bytes:
    """Reads a passphrase like `read_secret`, and checks its length."""
    passphrase = read_secret(path, source)
    if not 0 < len(passphrase) <= PASSPHRASE_BYTES_MAX:
        raise KeysUnavailable(
            f"{source}: {path} does not contain a passphrase",
            why=f"a passphrase has 1 to {PASSPHRASE_BYTES_MAX} bytes",
            fix="write the passphrase to that file, as its only line",
        )
    return passphrase


def read_secret(path: Path, source: str) -> bytes:
    """Reads a one-line secret. Raises `OperatorError` if unreadable or open to other users. The
    error names `source`, which is the setting or argument that has the path."""
    return _read_private(path, source).removesuffix(b"\n").removesuffix(b"\r")


def load_node_keys(keys_path: Path, passphrase: bytes) -> NodeKeys:
    """Decrypts the node's keys. Raises `OperatorError` for a bad key file or passphrase."""
    path = keys_path / NODE_KEYS
    if not path.exists():
        raise NotANodeDirectory(
            f"{path} is missing, so this directory cannot run a node",
            why="the organization was created without a node, or this is not a node directory",
        )
    return decrypt_node_keys(path, _read_private(path), passphrase)


def decrypt_node_keys(path: Path, raw: bytes, passphrase: bytes) -> NodeKeys:
    """Returns the keys in `raw`, the content of the key file at `path`. Raises `OperatorError` if
    the content is malformed or the passphrase is wrong."""
    secrets = _decrypt(path, raw, passphrase)
    consensus = tuple(map(SigningKey, secrets.consensus_seeds))
    return NodeKeys(secrets.member, consensus, Identity(SigningKey(secrets.transport_seed)))


def add_consensus_key(
    keys_path: Path, passphrase: bytes, in_use: bytes | None, random: Random
) -> NodeKeys:
    """Generates and saves a consensus key to replace `in_use`, the public key on the chain.

    If a replacement already exists, it is reused, so that an interrupted rotation can be repeated.
    Any key older than `in_use` is deleted.
    """
    keys = load_node_keys(keys_path, passphrase)
    if len(keys.consensus) == CONSENSUS_KEYS_MAX and keys.consensus[-1].public != in_use:
        return keys
    rotated = replace(keys, consensus=(keys.consensus[-1], SigningKey(random(32))))
    update_node_keys(keys_path, rotated, passphrase, random)
    return rotated


def update_node_keys(keys_path: Path, keys: NodeKeys, passphrase: bytes, random: Random) -> None:
    """Atomically replaces the node's key file with `keys`. The passphrase is hashed with the same
    time and memory cost as in the old file."""
    file = _FILE.decode(_read_private(keys_path / NODE_KEYS))
    limits = KdfLimits(file.operations, file.memory_bytes)
    save_node_keys(keys_path, keys, passphrase, random, limits)


def change_passphrase(keys_path: Path, old: bytes, new: bytes, random: Random) -> list[str]:
    """Encrypts all key files in `keys_path` with the passphrase `new`, and returns their names.

    A file that already has the new passphrase is accepted, so an interrupted change can be
    repeated. Raises `OperatorError`, before changing anything, if a file opens with neither.
    """

    def encrypt_again(path: Path, passphrase: bytes) -> bytes:
        if path.name == NODE_KEYS:
            return _encrypt(_decrypt(path, _read_private(path), passphrase), new, MODERATE, random)
        return relock(read_bounded(path, FILE_BYTES_MAX), passphrase, new, MODERATE, random)

    changed = {}
    for path in sorted(path for path in keys_path.iterdir() if path.suffix in _KEY_SUFFIXES):
        for passphrase in (old, new):
            with suppress(KeysUnavailable, WalletError):
                changed[path] = encrypt_again(path, passphrase)
                break
        else:
            raise KeysUnavailable(f"{path} opens with neither the old nor the new passphrase")
    for path, content in changed.items():
        write_atomically(path, content)
    return [path.name for path in changed]


def load_service_wallet(keys_path: Path, passphrase: bytes) -> Wallet:
    """Decrypts the wallet that the organization uses to call its own node's API."""
    path = keys_path / SERVICE_WALLET
    check_wallet_file(path)
    try:
        return load_wallet(path, passphrase)
    except WalletError as error:
        raise KeysUnavailable(f"{path}: {error.cause}") from None


def check_wallet_file(path: Path) -> None:
    """Raises `OperatorError` unless the wallet exists and only its owner can access it."""
    if not path.exists():
        raise KeysUnavailable(
            f"{path} does not exist",
            why="the wallet is kept elsewhere, or the directory was created for a node only",
            fix="pass the wallet with --as FILE",
        )
    _read_private(path)


def _read_private(path: Path, source: str = "a key file") -> bytes:
    try:
        if path.stat().st_mode & 0o077:
            raise InsecurePermissions(
                f"{source}: {path} is accessible to other users", fix=f"chmod 600 {path}"
            )
        return read_bounded(path, 2 * _KEYS_BYTES_MAX)
    except OSError as error:
        raise KeysUnavailable(
            f"{source}: cannot read {path}: {error.strerror}",
            why="this file should hold a secret that is needed",
            fix=f"check the path of {source}, and that this user may read the file",
        ) from None


def _encrypt(secrets: _Secrets, passphrase: bytes, limits: KdfLimits, random: Random) -> bytes:
    salt = random(16)
    box = secret.Aead(_derive(passphrase, salt, limits))
    ciphertext = box.encrypt(_SECRETS.encode(secrets), _AEAD_DOMAIN, random(box.NONCE_SIZE))
    return _FILE.encode(_File(limits.operations, limits.memory_bytes, salt, bytes(ciphertext)))


def _decrypt(path: Path, raw: bytes, passphrase: bytes) -> _Secrets:
    try:
        file = _FILE.decode(raw)
        limits = KdfLimits(file.operations, file.memory_bytes)
        box = secret.Aead(_derive(passphrase, file.salt, limits))
        return _SECRETS.decode(box.decrypt(file.ciphertext, _AEAD_DOMAIN))
    except InvalidMessage as error:
        if error.code == NEWER_FORMAT and not raw.isascii():
            raise NewerFile(f"{path}: {error.cause}", origin=error) from None
        raise KeysUnavailable(
            f"{path} is not a node key file: {error.code}", origin=error
        ) from None
    except CryptoError, ValueError:
        raise KeysUnavailable(
            f"cannot decrypt {path}",
            why="the passphrase is wrong, or the file was modified",
            fix="check keys.passphrase_file or keys.passphrase_command, or restore a backup",
        ) from None


def _derive(passphrase: bytes, salt: bytes, limits: KdfLimits) -> bytes:
    try:
        return pwhash.argon2id.kdf(
            secret.Aead.KEY_SIZE, passphrase, salt, limits.operations, limits.memory_bytes
        )
    except SodiumRuntimeError, MemoryError:
        raise KeysUnavailable(
            f"unlocking the keys requires {limits.memory_bytes >> 20} MiB of memory",
            fix="free some memory",
        ) from None
