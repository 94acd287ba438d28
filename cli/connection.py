"""Finds a command's node and wallet from its options, a node directory or a test network."""

import asyncio
import functools
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal

import aiohttp
import click

from cli.arguments import Duration, check_file_owner, passphrase_option, path_option
from cli.output import print_progress
from client.api import Client, http_session
from client.errors import WalletError
from client.transport import RetryPolicy, Transport
from client.wallets.passphrase import forbid_core_dumps, read_passphrase
from client.wallets.wallet import Wallet, load_wallet
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, NoTestnet, OperatorError
from node.operator.keys import ADMINISTRATOR_WALLET, SERVICE_WALLET, check_wallet_file
from node.operator.own_certificate import OwnCertificate
from testnet.state import DEFAULT_DIRECTORY, PASSPHRASE, Testnet, is_testnet, load_testnet

TIMEOUT_S_DEFAULT: Final = 30.0
_LOOPBACK_FOR: Final = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104 - not bound here
OwnWallet = Literal["service", "administrator"]
OWN_WALLETS: Final = {"service": SERVICE_WALLET, "administrator": ADMINISTRATOR_WALLET}
"""The wallet files in a node's directory, by the name that `--as` accepts for each."""


@dataclass(frozen=True, slots=True)
class ConnectionOptions:
    """The options that select a command's node and wallet. `default_wallet` is the wallet in the
    node's directory to use if `--as` is omitted, or None if `--as` is required."""

    api: str | None = None
    node: str | None = None
    directory: Path | None = None
    wallet: str | None = None
    passphrase_fd: int | None = None
    timeout_s: float = TIMEOUT_S_DEFAULT
    default_wallet: OwnWallet | None = "service"


@dataclass(frozen=True, slots=True)
class UnlockedWallet:
    """A decrypted wallet, with the `path` and `passphrase` needed to save it again.

    A `demo` wallet belongs to a test network and uses the random passphrase stored next to it.
    """

    wallet: Wallet
    path: Path
    passphrase: bytes = field(repr=False)
    demo: bool = False


@dataclass(frozen=True, slots=True)
class Address:
    """The URL of a node's API, with its TLS settings and timeout."""

    base: str
    tls: aiohttp.Fingerprint | None
    timeout_s: float
    public_url: str | None = None
    """The node's public URL, if not the one used to connect. Sign-in assertions must name it."""

    def elsewhere(self, base: str) -> Address:
        """Returns an `Address` for the API at the URL `base`, with the same timeout. It keeps this
        address's TLS settings only if `base` is this address's URL."""
        return self if base == self.base else Address(base, None, self.timeout_s)

    @asynccontextmanager
    async def connect(
        self, wallet: Wallet | None = None
    ) -> AsyncIterator[tuple[Client, Transport]]:
        """Opens an API client for this node, and yields it with its HTTP transport. Without a
        `wallet` to sign in with, only public endpoints work."""
        identity = None if wallet is None else (wallet.principal, wallet.signing_key)
        retry = RetryPolicy(deadline_s=self.timeout_s)
        async with http_session() as session:
            transport = Transport(
                self.base, session, identity, retry, tls=self.tls, public_url=self.public_url
            )
            yield Client(transport), transport


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A node's address and the wallet to authenticate with, plus its test network, if any."""

    address: Address
    unlocked: UnlockedWallet
    testnet: Testnet | None

    def connect(self) -> AbstractAsyncContextManager[tuple[Client, Transport]]:
        return self.address.connect(self.unlocked.wallet)

    def call[R](self, request: Callable[[Client], Awaitable[R]]) -> R:
        """Connects to the node, calls `request` with the API client, and returns its result."""

        async def connected() -> R:
            async with self.connect() as (api, _):
                return await request(api)

        return asyncio.run(connected())


directory_option = path_option(
    "--dir",
    "directory",
    envvar="MEDLOCK_DIR",
    help=f"The directory of a node or a test network (default {DEFAULT_DIRECTORY}).",
)
_NODE_OPTIONS: Final = (
    click.option("--api", envvar="MEDLOCK_API", help="The node's URL: http(s)://HOST:PORT."),
    click.option("--node", envvar="MEDLOCK_NODE", help="The name of a node in the test network."),
    directory_option,
)
testnet_directory = path_option(
    "--dir",
    "path",
    envvar="MEDLOCK_TESTNET",
    default=DEFAULT_DIRECTORY,
    show_default=True,
    help="The test network's directory.",
)
timeout_option = click.option(
    "--timeout", "timeout_s", type=Duration(), default=TIMEOUT_S_DEFAULT, help="Timeout in seconds."
)


def connection_options[R](
    command: Callable[..., R], default_wallet: OwnWallet | None = "service"
) -> Callable[..., R]:
    """Adds the node and wallet options, which `command` receives together as `options`. Without
    `--as`, the node directory's `default_wallet` is used, or `--as` is required if that is None."""

    @functools.wraps(command)
    def wrapped(**given: Any) -> R:
        names = ("api", "node", "directory", "wallet", "passphrase_fd", "timeout_s")
        values = {name: given.pop(name) for name in names}
        return command(options=ConnectionOptions(**values, default_wallet=default_wallet), **given)

    def check_wallet(_context: click.Context, _option: click.Parameter, name: str | None) -> object:
        # Checked during parsing, so that it fails before a note is prompted for or read.
        if name is None and default_wallet is None:
            raise _no_wallet(None)
        return name

    default = f" (default: the {default_wallet} wallet in --dir)" if default_wallet else ""
    wallet = click.option(
        "--as",
        "wallet",
        envvar="MEDLOCK_AS",
        callback=check_wallet,
        help=f"The wallet to use: a file, or the name of a demo wallet{default}.",
    )
    result: Callable[..., R] = wrapped
    for option in reversed((*_NODE_OPTIONS, wallet, passphrase_option, timeout_option)):
        result = option(result)
    return result


def resolve(options: ConnectionOptions) -> Endpoint:
    """Finds the node and unlocks the wallet that `options` select.

    In a test network, the default node is that of the wallet's organization, or else the first.
    """
    testnet = find_testnet(options)
    directory = _node_directory(options, testnet)
    if directory is None and options.api is None:
        assert testnet is not None, "_node_directory raises otherwise"
        named = None if options.wallet is None else _unlock(options, testnet, None)
        directory = _default_node(testnet, named)
        unlocked = named or _unlock(options, testnet, directory)
    else:
        unlocked = _unlock(options, testnet, directory)
    if directory is None and options.directory is None and not unlocked.demo:
        testnet = None  # The node at --api need not belong to the default test network.
    return Endpoint(_address(options, directory), unlocked, testnet)


def resolve_member(options: ConnectionOptions) -> Endpoint:
    """Finds the node and unlocks the wallet that `options` select. Raises an error if they name no
    wallet or node directory, rather than falling back to a test network's default."""
    if options.wallet is None and _node_directory(options, find_testnet(options)) is None:
        raise _no_wallet(options.default_wallet)
    return resolve(options)


def resolve_optional_wallet(options: ConnectionOptions) -> tuple[Address, Wallet | None]:
    """Returns the node's address and the unlocked wallet that `options` select. The wallet is None
    if `options` name none and there is no default wallet."""
    directory = _node_directory(options, find_testnet(options))
    if directory is None:
        has_default = options.api is None
    else:
        has_default = (directory.keys_path / SERVICE_WALLET).exists()
    if options.wallet is None and not has_default:
        return _address(options, directory), None
    endpoint = resolve(options)
    return endpoint.address, endpoint.unlocked.wallet


def find_testnet(options: ConnectionOptions) -> Testnet | None:
    """Returns the test network in `--dir`, or without that option in the default test network
    directory. Returns None if the directory has no test network."""
    if options.directory is not None:
        return load_testnet(options.directory) if is_testnet(options.directory) else None
    if is_testnet(DEFAULT_DIRECTORY):
        return load_testnet(DEFAULT_DIRECTORY)
    return None


def unlock_wallet(options: ConnectionOptions) -> UnlockedWallet:
    """Unlocks the wallet given by `--as` or `--dir`, for a command that needs no node."""
    testnet = find_testnet(options)
    return _unlock(options, testnet, _named_directory(options, testnet))


def _unlock(
    options: ConnectionOptions, testnet: Testnet | None, directory: Directory | None
) -> UnlockedWallet:
    """Finds and decrypts the wallet that `options` select. First tries the passphrase stored in the
    test network or the node directory, and otherwise asks the user for one."""
    path = _find_wallet(options, testnet, directory)
    check_file_owner(path)
    if options.passphrase_fd is None and testnet is not None and _is_demo(path, testnet):
        passphrase = (path.parent / PASSPHRASE).read_bytes().strip()
        return UnlockedWallet(load_wallet(path, passphrase), path, passphrase, demo=True)
    if (unlocked := _unlock_in_directory(path)) is not None:
        return unlocked
    passphrase = read_passphrase(
        f"Passphrase for {path.name}", os.environ, descriptor=options.passphrase_fd
    )
    return UnlockedWallet(load_wallet(path, passphrase), path, passphrase)


def _unlock_in_directory(path: Path) -> UnlockedWallet | None:
    """Decrypts the wallet at `path`, in a node's keys/ folder, with that node's passphrase.

    Returns None if the wallet is elsewhere or has its own passphrase, as an administrator's may.
    """
    home = Directory(path.absolute().parent.parent)
    if path.absolute().parent != home.keys_path or not home.config_path.is_file():
        return None
    check_wallet_file(path)
    config = _config(home)
    if not home.has_passphrase(config):
        return None
    forbid_core_dumps()
    passphrase = home.passphrase(config)
    try:
        return UnlockedWallet(load_wallet(path, passphrase), path, passphrase)
    except WalletError:
        return None


def _find_wallet(
    options: ConnectionOptions, testnet: Testnet | None, directory: Directory | None
) -> Path:
    """Resolves `--as` to a demo wallet, a wallet in `directory`, or a file, in that order."""
    named = options.wallet
    if named is None:
        if directory is None or options.default_wallet is None:
            raise _no_wallet(options.default_wallet)
        return _own_wallet(directory, options.default_wallet)
    if testnet is not None and (demo := testnet.wallet(named)) is not None:
        return demo
    if directory is not None and named in OWN_WALLETS:
        return _own_wallet(directory, named)
    if Path(named).is_file():
        return Path(named)
    known = ""
    if testnet is not None:
        names = sorted(wallet_file.stem for wallet_file in testnet.wallets.glob("*.wallet"))
        known = f"; the demo wallets are {', '.join(names)}"
    elif directory is not None:
        known = f"; the wallets in {directory.path} are {' and '.join(OWN_WALLETS)}"
    raise InvalidArgument(f"no wallet named {named!r}{known}")


def _own_wallet(directory: Directory, name: str) -> Path:
    _config(directory)  # Gives a better error if this is not a node directory.
    path = directory.keys_path / OWN_WALLETS[name]
    check_wallet_file(path)
    return path


def _no_wallet(default_wallet: OwnWallet | None) -> OperatorError:
    fix = "pass --as with a wallet file or the name of a demo wallet"
    if default_wallet is None:
        why = "this command needs a personal wallet, which is not kept in a node's directory"
        return InvalidArgument("no wallet specified", why=why, fix=fix)
    return InvalidArgument(
        "no wallet specified",
        why="the command needs a wallet to authenticate with",
        fix=f"{fix}; or pass your node's directory with --dir DIR",
    )


def _is_demo(path: Path, testnet: Testnet) -> bool:
    return (
        path.resolve().parent == testnet.wallets.resolve() and (path.parent / PASSPHRASE).exists()
    )


def _named_directory(options: ConnectionOptions, testnet: Testnet | None) -> Directory | None:
    if options.node is not None:
        if testnet is None:
            raise NoTestnet(f"--node {options.node} requires a test network")
        return testnet.directory(options.node)
    if options.directory is not None and testnet is None:
        return Directory(options.directory)
    return None


def _node_directory(options: ConnectionOptions, testnet: Testnet | None) -> Directory | None:
    directory = _named_directory(options, testnet)
    if directory is None and testnet is None and options.api is None:
        raise InvalidArgument("no node specified", fix="pass --api URL, --dir DIR or --node NAME")
    return directory


def _default_node(testnet: Testnet, unlocked: UnlockedWallet | None) -> Directory:
    """Returns the directory of the test network node that belongs to the `unlocked` wallet's
    organization, or else that of the first node."""
    own = unlocked.wallet.organization if unlocked else None
    chosen = next((node for node in testnet.nodes if node.org == own), testnet.nodes[0])
    return testnet.directory(chosen.name)


def _config(directory: Directory) -> NodeConfig:
    return directory.load_config({}, os.environ).config


def _address(options: ConnectionOptions, directory: Directory | None) -> Address:
    config = NodeConfig() if directory is None else _config(directory)
    if options.api is not None:
        if directory is not None and directory.running() is not None:
            own = own_address(directory, config, options.timeout_s)
            if own.base == options.api:
                return own
        return Address(options.api, None, options.timeout_s)
    assert directory is not None, "a node directory is required if no API address is given"
    if not directory.has_node():
        raise InvalidArgument(
            f"{directory.path} has no node",
            why="a member without a node must use another member's node",
            fix="also pass --api with the URL of that node",
        )
    if directory.running() is None:
        print_progress(
            f"No node is running in {directory.path}; waiting up to {options.timeout_s:g} s."
        )
    return own_address(directory, config, options.timeout_s)


def own_address(directory: Directory, config: NodeConfig, timeout_s: float) -> Address:
    """Returns the address of the node in `directory`, which need not be running yet."""
    running = directory.running()
    base = running.api if running and running.api else base_url(config)
    tls = OwnCertificate(directory) if base.startswith("https:") else None
    return Address(base, tls, timeout_s, config.api_public_url)


def base_url(config: NodeConfig) -> str:
    """Returns the URL at which a node's own machine reaches its API."""
    scheme = "https" if config.api_tls_certificate else "http"
    host, _, port = config.api_listen.rpartition(":")
    return f"{scheme}://{_LOOPBACK_FOR.get(host, host)}:{port}"
