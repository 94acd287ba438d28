"""`medlock node`: announces a node, finds its peers, and replaces its keys."""

import asyncio
import contextlib
import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from chain.genesis import NodeEntry
from chain.keys import SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transport import sign_transport_owner
from cli.arguments import EXISTING_FILE, check_peer_address, node_directory, passphrase_option
from cli.connection import (
    ConnectionOptions,
    Endpoint,
    base_url,
    connection_options,
    own_address,
    resolve,
    timeout_option,
    unlock_wallet,
)
from cli.node.process import reload
from cli.node.status import evidence
from cli.output import json_option, print_document
from cli.records.bundle_submission import ledger_ms
from cli.session import Session, administrator_command
from client import endpoints
from client.api import Client
from client.builder import Network
from client.errors import ApiError
from client.files import write_atomically
from client.genesis_file import MemberList
from client.wire import BEHIND
from ledger.queries import organization, validators
from ledger.schema.consortium import NodeAnnounce, StorageDeclare
from ledger.schema.identity import OrganizationEntry
from ledger.versions import RULE_SETS
from node.blocks.objects import LOCAL, fingerprint
from node.maintenance.versions import open_chain
from node.operator.config import NodeConfig, bucket_url, check_is_no_replica
from node.operator.directory import Directory
from node.operator.errors import (
    ConsensusKeyNotLoaded,
    InvalidArgument,
    InvalidGenesis,
    OperatorError,
)
from node.operator.keys import (
    PASSPHRASE,
    NodeKeys,
    add_consensus_key,
    change_passphrase,
    check_new_passphrase,
    node_entry,
    read_passphrase_file,
    update_node_keys,
)
from node.validators.sets import check_store
from p2p.tls import Identity

node = click.Group("node", [reload, evidence])


def _location(_context: click.Context, _argument: click.Parameter, value: str) -> bytes | None:
    try:
        return None if value == LOCAL else fingerprint(bucket_url(value))
    except ValueError as expected:
        raise click.BadParameter(f"expected {LOCAL} or {expected}") from None


@node.command("declare-storage")
@click.argument("location", callback=_location)
@administrator_command
async def declare_storage(session: Session, location: bytes | None) -> None:
    """Declare that no object store other than LOCATION has this node's attachments.

    LOCATION is the value of storage.objects, or "local" if it is not set. First delete the node's
    objects from every other store, because the node relies on this declaration to attest to
    erasures.
    """
    made = await session.submit(StorageDeclare(location))
    print_document(made, f"declared at height {made['height']}")


@node.command("find-peers")
@connection_options
@json_option
def find_peers(options: ConnectionOptions) -> None:
    """Give the stopped node in --dir the member list and a checkpoint from the node at --api.

    A node that is new or far behind knows only the peers and validators in its genesis file or last
    block. After this command, it connects to the listed members until it reaches the checkpoint,
    and rejects blocks that contradict the checkpoint. Use a node that you trust, or compare the
    checkpoint's block hash with other members.
    """
    if options.directory is None or options.api is None:
        fix = "pass --dir DIR, and --api with the URL of another member's node"
        raise InvalidArgument("both --dir and --api are required", fix=fix)
    directory, endpoint = Directory(options.directory), resolve(options)
    genesis, saved = directory.genesis(), directory.members()

    async def fetch(api: Client) -> MemberList:
        status = await api.get(endpoints.STATUS)
        if status["genesis_hash"] != genesis.hash.hex():
            raise InvalidGenesis(f"the node at {options.api} has a different genesis file")
        return await api.member_list(genesis, None if saved is None else saved.checkpoint)

    found = endpoint.call(fetch)
    with directory.lock(base_url(directory.load_config({}, os.environ).config)):
        if directory.data_path.exists():
            with contextlib.closing(open_chain(directory)) as store:
                check_store(store, found.checkpoint)
        directory.save_members(found)
    height, block_hash = found.checkpoint.header.height, found.checkpoint.header.hash.hex()
    nodes = [member.id for member in found.members if member.node is not None]
    print_document(
        {"height": height, "block_hash": block_hash, "nodes": nodes},
        f"saved the checkpoint {height}:{block_hash}\n"
        f"start the node; it will connect to {', '.join(nodes)} until it has that block",
    )


@node.command("rotate-key")
@node_directory
@json_option
def rotate_key(path: Path) -> None:
    """Generate a new consensus key for a stopped node.

    Then start the node and run `medlock node announce`, after which the node signs with the new
    key. The old key stays on disk until the next rotation.
    """
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    check_is_no_replica(config, "replace keys")
    with directory.lock(base_url(config)):
        keys = directory.load_keys(config)
        passphrase = directory.passphrase(config)
        in_use = _key_on_chain(directory, keys.member)
        rotated = add_consensus_key(directory.keys_path, passphrase, in_use, os.urandom)
    made = rotated.consensus[-1].public != keys.consensus[-1].public
    key = rotated.consensus[-1].public.hex()
    what = (
        f"created the key {key}"
        if made
        else f"the key {key} already exists but has not been announced"
    )
    print_document(
        {"org": keys.member, "consensus_key": key, "made": made},
        f"{what}\nnext: medlock run --dir {path}, then medlock node announce --dir {path}",
    )


@node.command("rotate-certificate")
@node_directory
@json_option
def rotate_certificate(path: Path) -> None:
    """Generate a new transport key and certificate for a node.

    Run `medlock node announce` while the node is still running, then restart it. Peers reject the
    new certificate until it is on the chain, and accept the old one for up to ten more minutes.
    """
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    check_is_no_replica(config, "replace keys")
    keys = replace(directory.load_keys(config), transport=Identity(SigningKey(os.urandom(32))))
    update_node_keys(directory.keys_path, keys, directory.passphrase(config), os.urandom)
    print_document(
        {"org": keys.member, "transport_key": keys.transport.key.public.hex()},
        f"created a new certificate\nnext: medlock node announce --dir {path}, then restart "
        "this node within ten minutes",
    )


@node.command("change-passphrase")
@click.argument("file", type=EXISTING_FILE)
@node_directory
@json_option
def change_passphrase_command(file: Path, path: Path) -> None:
    """Encrypt the keys of a stopped node with the passphrase in FILE.

    The old passphrase still decrypts any copies of the key files. If the command is interrupted,
    run it again.
    """
    directory = Directory(path)
    config, keys_path = directory.load_config({}, os.environ).config, directory.keys_path
    new, advice = read_passphrase_file(file, "FILE"), ""
    check_new_passphrase(new)
    with directory.lock(""):
        changed = change_passphrase(keys_path, directory.passphrase(config), new, os.urandom)
        if config.keys_passphrase_command:
            advice = "\nnext: make keys.passphrase_command print the new passphrase"
        elif config.keys_passphrase_file is not None:
            advice = f"\nnext: put the new passphrase in {config.keys_passphrase_file}"
        else:
            write_atomically(keys_path / PASSPHRASE, new + b"\n")
    print_document({"files": changed}, f"changed the passphrase of {', '.join(changed)}{advice}")


def _key_on_chain(directory: Directory, member: str) -> bytes | None:
    """Returns the consensus key that the chain in `directory` lists for `member`: the one in the
    validator set, or else the one that the member announced, or else None."""
    if not directory.data_path.exists():
        return None
    with contextlib.closing(open_chain(directory)) as store:
        entry = organization(store.state, member)
        named = entry.node.consensus_key if entry is not None and entry.node is not None else None
        return validators(store.state).key(member) or named


@node.command()
@node_directory
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST:PORT",
    help=(
        "Where peers can reach the node. Repeatable (default: the last announced addresses, "
        "or the one given to init)."
    ),
)
@click.option(
    "--api",
    envvar="MEDLOCK_API",
    help=(
        "The API to submit the announcement to. A new node is not connected yet, so use "
        "another member's."
    ),
)
@click.option(
    "--as",
    "wallet",
    type=EXISTING_FILE,
    envvar="MEDLOCK_AS",
    help="An administrator's wallet (default: the one in --dir).",
)
@passphrase_option
@timeout_option
@json_option
def announce(
    *,
    path: Path,
    addresses: tuple[str, ...],
    api: str | None,
    wallet: Path | None,
    passphrase_fd: int | None,
    timeout_s: float,
) -> None:
    """Publish the node's newest consensus key, TLS certificate and addresses on the chain.

    A validator signs with that key from the next block, so its node must already be running with
    it. A node that is not a validator joins the network as an observer.
    """
    for address in addresses:
        check_peer_address(address)
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    named = None if wallet is None else str(wallet)
    options = ConnectionOptions(api, None, path, named, passphrase_fd, timeout_s, "administrator")
    own = Endpoint(own_address(directory, config, timeout_s), unlock_wallet(options), None)
    announcer = _Announcer(directory, config, own, addresses)
    via = own if api is None else replace(own, address=own.address.elsewhere(api))
    made = asyncio.run(announcer.announce(via))
    print_document(made, _describe(made))


@dataclass(frozen=True, slots=True)
class _Announcer:
    """Publishes a node's keys and addresses on the chain. `own` connects to that node's API."""

    directory: Directory
    config: NodeConfig
    own: Endpoint
    addresses: tuple[str, ...]

    async def announce(self, via: Endpoint) -> dict[str, Any]:
        """Publishes this node's keys and addresses in a transaction that is sent through `via`,
        which may be another node. Returns the JSON output of `medlock node announce`."""
        check_is_no_replica(self.config, "be announced")
        genesis, keys = self.directory.genesis(), self.directory.load_keys(self.config)
        network = Network(genesis.chain_id, genesis.hash)
        async with via.connect() as (api, transport):
            session = Session.open(via, transport, network)
            try:
                consortium = await api.get(endpoints.MEMBERS)
            except ApiError as error:
                # A node that has not synced yet knows only the founders' wallets.
                if error.code in {"auth.not_verified", BEHIND} and via == self.own:
                    raise _not_connected() from None
                raise
            members = {member.id: member for member in consortium.members}
            if keys.member not in members:
                await session.api.organization_id(keys.member)  # Its error says why.
            member = members[keys.member]
            if member.node is None and via == self.own:
                raise _not_connected()
            entry = self._entry(keys, member)
            made: dict[str, Any] = {
                "org": keys.member,
                "consensus_key": entry.consensus_key.hex(),
                "addresses": list(entry.addresses),
                "validator": keys.member in consortium.validators,
            }
            if member.node == entry:
                return {**made, "announced": False}
            same_key = member.node is not None and member.node.consensus_key == entry.consensus_key
            rotates = made["validator"] and not same_key
            readiness = await self._readiness(session, keys, rotates=rotates)
            signature = sign_transport_owner(keys.transport.key, genesis.hash, keys.member)
            action = NodeAnnounce(entry, readiness, signature)
            return await session.submit(action, **made, announced=True)

    def _entry(self, keys: NodeKeys, member: OrganizationEntry) -> NodeEntry:
        known, given = member.node, self.directory.address()
        is_this_node = known and (
            known.transport_certificate == keys.transport.certificate_der
            or known.consensus_key == keys.consensus[-1].public
        )
        if self.addresses:
            addresses = self.addresses
        elif given is not None and not is_this_node:
            addresses = (given,)
        else:
            addresses = known.addresses if known is not None else ()
        if not addresses:
            raise InvalidArgument(
                "the node's peer address is not known", fix="pass --address HOST:PORT"
            )
        return node_entry(keys, addresses)

    async def _readiness(
        self, session: Session, keys: NodeKeys, *, rotates: bool
    ) -> SignedReadiness:
        """Returns the readiness statement for the newest consensus key in the node's `keys`.

        `rotates` is true if a validator is replacing its key. The statement is then fetched from
        the running node, to prove that the node has loaded the key and caught up. Otherwise the
        node may not be connected yet, so this method signs the statement itself.
        """
        key = keys.consensus[-1]
        if not rotates:
            at_ms = await ledger_ms(session.api)
            statement = Readiness(
                keys.member, key.public, 0, at_ms, max(RULE_SETS), has_all_content=False
            )
            return sign_readiness(statement, key, session.network.genesis_hash)
        async with self.own.connect() as (api, _):
            shown = (await api.get(endpoints.READINESS)).readiness
        for signed_statement in shown:
            if signed_statement.readiness.consensus_key == key.public:
                return signed_statement
        raise ConsensusKeyNotLoaded(f"the running node has not loaded the key {key.public.hex()}")


def _not_connected() -> OperatorError:
    return InvalidArgument(
        "this node is not connected to the network yet, so it cannot submit the announcement",
        fix="pass --api with the URL of another member's node",
    )


def _describe(made: dict[str, Any]) -> str:
    if not made["announced"]:
        return "the node is already announced with these details; nothing was submitted"
    then = (
        "the node signs with this key from the next block"
        if made["validator"]
        else "the node follows the chain as an observer"
    )
    return f"node announced at height {made['height']}; {then}"
