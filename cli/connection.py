"""Resolves the node and the wallet of a command, from options, a directory or a test network."""

import functools
import os
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, TypeVar

import aiohttp
import click

from cli.arguments import Duration
from cli.output import print_progress
from client.api import Client
from client.errors import WalletError
from client.transport import RetryPolicy, Transport
from client.wallets.passphrase import forbid_core_dumps, read_passphrase
from client.wallets.wallet import Wallet, load_wallet
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, NoTestnet, OperatorError
from node.operator.keys import ADMINISTRATOR_WALLET, SERVICE_WALLET, check_wallet_file
from testnet.state import (
    DEFAULT_DIRECTORY,
    PASSPHRASE,
    Testnet,
    is_testnet,
    load_testnet,
)

TIMEOUT_S_DEFAULT: Final = 30.0
R = TypeVar("R")
OwnWallet = Literal["service", "administrator"]
OWN_WALLETS: Final = {"service": SERVICE_WALLET, "administrator": ADMINISTRATOR_WALLET}
"""The wallets in a node's directory, by the names that `--as` takes for them."""


@dataclass(frozen=True, slots=True)
class ConnectionOptions:
    """The options as given. `default_wallet` is the directory's wallet that stands in for a missing
    `--as`; None where the command is a person's own."""

    api: str | None
    node: str | None
    directory: Path | None
    wallet: str | None
    passphrase_fd: int | None
    timeout_s: float
    default_wallet: OwnWallet | None = "service"


@dataclass(frozen=True, slots=True)
class UnlockedWallet:
    """An opened wallet, with `path` and `passphrase` to write it again.

    A `demo` wallet is one of a test network's, under the random passphrase beside it.
    """

    wallet: Wallet
    path: Path
    passphrase: bytes = field(repr=False)
    demo: bool = False


@dataclass(frozen=True, slots=True)
class Address:
    """Where a node's API answers, and how long to wait for it."""

    base: str
    tls: ssl.SSLContext | None
    timeout_s: float
    public_url: str | None = None
    """The address under which the node signs callers in, where it has one beside `base`."""

    def elsewhere(self, base: str) -> "Address":
        """The address `base`, which may be that of another member's node."""
        return self if base == self.base else Address(base, None, self.timeout_s)

    @asynccontextmanager
    async def connect(
        self, wallet: Wallet | None = None
    ) -> AsyncIterator[tuple[Client, Transport]]:
        """The node's calls, and the transport below them; without `wallet`, the public ones."""
        identity = None if wallet is None else (wallet.principal, wallet.signing_key)
        patience = RetryPolicy(deadline_s=self.timeout_s)
        async with aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(total=None), cookie_jar=aiohttp.DummyCookieJar()
        ) as session:
            transport = Transport(
                self.base, session, identity, patience, tls=self.tls, public_url=self.public_url
            )
            yield Client(transport), transport


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A node's API with the wallet to authenticate as; `testnet` if the node belongs to one."""

    address: Address
    unlocked: UnlockedWallet
    testnet: Testnet | None

    def connect(self) -> AbstractAsyncContextManager[tuple[Client, Transport]]:
        """The node's calls, and the transport below them."""
        return self.address.connect(self.unlocked.wallet)


_NODE_OPTIONS: Final = (
    click.option("--api", envvar="MEDLOCK_API", help="The node's address: http(s)://HOST:PORT."),
    click.option("--node", envvar="MEDLOCK_NODE", help="A node of the test network, by name."),
    click.option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path),
        envvar="MEDLOCK_DIR",
        help="The directory of a node or a test network (default .medlock/testnet).",
    ),
)
_LAST_OPTIONS: Final = (
    click.option(
        "--passphrase-fd",
        type=int,
        envvar="MEDLOCK_PASSPHRASE_FD",
        help="Read the wallet's passphrase from this file descriptor.",
    ),
    click.option(
        "--timeout",
        "timeout_s",
        type=Duration(),
        default=TIMEOUT_S_DEFAULT,
        help="Time limit in seconds.",
    ),
)


def connection_options(
    command: Callable[..., R], default_wallet: OwnWallet | None = "service"
) -> Callable[..., R]:
    """`--api`, `--node`, `--dir`, `--as`, …; passed to the command as one `options`."""

    @functools.wraps(command)
    def wrapped(**given: Any) -> R:
        options = ConnectionOptions(
            given.pop("api"),
            given.pop("node"),
            given.pop("directory"),
            given.pop("wallet"),
            given.pop("passphrase_fd"),
            given.pop("timeout_s"),
            default_wallet,
        )
        if options.wallet is None and default_wallet is None:
            raise _no_wallet(options)  # before the command asks for a note or reads a file
        return command(options=options, **given)

    default = f" (default: the {default_wallet}'s in --dir)" if default_wallet else ""
    wallet = click.option(
        "--as",
        "wallet",
        envvar="MEDLOCK_AS",
        help=f"The wallet to use: a file, or the name of a demo wallet{default}.",
    )
    result: Callable[..., R] = wrapped
    for option in reversed((*_NODE_OPTIONS, wallet, *_LAST_OPTIONS)):
        result = option(result)
    return result


def resolve(options: ConnectionOptions) -> Endpoint:
    """The node and the wallet. Of a test network, the first node and its service are the last
    resort."""
    testnet = find_testnet(options)
    directory = _node_directory(options, testnet)
    if directory is None and options.api is None:
        assert testnet is not None, "else a directory was found or an error raised"
        named = None if options.wallet is None else _unlock(options, testnet, None)
        directory = _default_node(testnet, named)
        unlocked = named or _unlock(options, testnet, directory)
    else:
        unlocked = _unlock(options, testnet, directory)
    return Endpoint(_address(options, directory), unlocked, testnet)


def resolve_member(options: ConnectionOptions) -> Endpoint:
    """Like `resolve`, but it never guesses which member of a test network acts."""
    if options.wallet is None and _node_directory(options, find_testnet(options)) is None:
        raise _no_wallet(options)
    return resolve(options)


def resolve_visitor(options: ConnectionOptions) -> tuple[Address, Wallet | None]:
    """Like `resolve`, for a command that can do without a wallet where the options lead to none."""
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
    """The test network in `--dir`, or in the default directory."""
    if options.directory is not None:
        return load_testnet(options.directory) if is_testnet(options.directory) else None
    if is_testnet(DEFAULT_DIRECTORY):
        return load_testnet(DEFAULT_DIRECTORY)
    return None


def unlock_wallet(options: ConnectionOptions) -> UnlockedWallet:
    """Opens the wallet of `--as`, or of `--dir`, for a command that needs no node."""
    testnet = find_testnet(options)
    return _unlock(options, testnet, _named_directory(options, testnet))


def _unlock(
    options: ConnectionOptions, testnet: Testnet | None, directory: Directory | None
) -> UnlockedWallet:
    """Asks for a passphrase only where none that is stored opens the wallet."""
    path = _find_wallet(options, testnet, directory)
    if options.passphrase_fd is None and testnet is not None and _is_demo(path, testnet):
        passphrase = (path.parent / PASSPHRASE).read_bytes().strip()
        return UnlockedWallet(load_wallet(path, passphrase), path, passphrase, demo=True)
    if (unlocked := _unlock_in_directory(path)) is not None:
        return unlocked
    passphrase = read_passphrase(
        f"Passphrase of {path.name}", os.environ, descriptor=options.passphrase_fd
    )
    return UnlockedWallet(load_wallet(path, passphrase), path, passphrase)


def _unlock_in_directory(path: Path) -> UnlockedWallet | None:
    """None unless `path` lies among the keys of a node's directory, and their passphrase opens it:
    an administrator may have given theirs another one."""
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
    """A file; by its name, a demo wallet or one of `directory`."""
    named = options.wallet
    if named is None:
        if directory is None or options.default_wallet is None:
            raise _no_wallet(options)
        return _own_wallet(directory, options.default_wallet)
    if testnet is not None and (demo := testnet.wallet(named)) is not None:
        return demo
    if directory is not None and named in OWN_WALLETS:
        return _own_wallet(directory, named)
    if Path(named).is_file():
        return Path(named)
    known = ""
    if testnet is not None:
        names = sorted(each.stem for each in testnet.wallets.glob("*.wallet"))
        known = f"; demo wallets are {', '.join(names)}"
    elif directory is not None:
        known = f"; those of {directory.path} are {' and '.join(OWN_WALLETS)}"
    raise InvalidArgument(f"there is no wallet {named!r}{known}")


def _own_wallet(directory: Directory, name: str) -> Path:
    _config(directory)  # If this is no node's directory, that is the better message.
    path = directory.keys_path / OWN_WALLETS[name]
    check_wallet_file(path)
    return path


def _no_wallet(options: ConnectionOptions) -> OperatorError:
    if options.default_wallet is None:
        return InvalidArgument(
            "no wallet is given",
            why="a person does this with their own wallet, which is not in a node's directory",
            fix="give --as WALLET, a file or a demo wallet",
        )
    return InvalidArgument(
        "no wallet is given",
        why="the command acts as somebody, and cannot tell as whom",
        fix="give --as WALLET, a file or a demo wallet; or --dir DIR, your node's directory",
    )


def _is_demo(path: Path, testnet: Testnet) -> bool:
    return (
        path.resolve().parent == testnet.wallets.resolve() and (path.parent / PASSPHRASE).exists()
    )


def _named_directory(options: ConnectionOptions, testnet: Testnet | None) -> Directory | None:
    """The node's directory that `--node` or `--dir` names, if one does."""
    if options.node is not None:
        if testnet is None:
            raise NoTestnet(f"--node {options.node} names a node of a test network")
        return testnet.directory(options.node)
    if options.directory is not None and testnet is None:
        return Directory(options.directory)
    return None


def _node_directory(options: ConnectionOptions, testnet: Testnet | None) -> Directory | None:
    """The directory of the node; None if only `--api`, or a test network, identifies it."""
    directory = _named_directory(options, testnet)
    if directory is None and testnet is None and options.api is None:
        raise InvalidArgument("no node is given", fix="give --api URL, --dir DIR or --node NAME")
    return directory


def _default_node(testnet: Testnet, unlocked: UnlockedWallet | None) -> Directory:
    """The node of the wallet's organization, else the network's first node."""
    own = unlocked.wallet.organization if unlocked else None
    chosen = next((node for node in testnet.nodes if node.org == own), testnet.nodes[0])
    return testnet.directory(chosen.name)


def _config(directory: Directory) -> NodeConfig:
    return directory.load_config({}, os.environ).config


def _address(options: ConnectionOptions, directory: Directory | None) -> Address:
    config = NodeConfig() if directory is None else _config(directory)
    if options.api is not None:
        return Address(options.api, _trust(config, also_others=True), options.timeout_s)
    assert directory is not None, "the caller has found one"
    if not directory.has_node():
        raise InvalidArgument(
            f"{directory.path} has no node",
            why="a member without a node uses that of another member",
            fix="give --api URL too, the API of that node",
        )
    if directory.running() is None:
        print_progress(
            f"No node runs in {directory.path}; waiting up to {options.timeout_s:g} s for it."
        )
    return own_address(directory, config, options.timeout_s)


def own_address(directory: Directory, config: NodeConfig, timeout_s: float) -> Address:
    """The API of the node of `directory`."""
    running = directory.running()
    base = running.api if running else base_url(config)
    return Address(base, _trust(config, also_others=False), timeout_s, config.api_public_url)


def base_url(config: NodeConfig) -> str:
    """Where the node's API answers."""
    scheme = "https" if config.api_tls_certificate else "http"
    return f"{scheme}://{config.api_listen}"


def _trust(config: NodeConfig, *, also_others: bool) -> ssl.SSLContext | None:
    """The node's own certificate, and the system's trust store if `also_others`; None stands for
    that store alone."""
    if config.api_tls_certificate is None:
        return None
    context = ssl.create_default_context(cafile=str(config.api_tls_certificate))
    if also_others:
        context.load_default_certs()
    return context
