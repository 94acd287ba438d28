"""Argument types and options that several commands share.

Click validates them while parsing, so usage errors are reported before any passphrase prompt.
"""

import functools
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from chain.errors import InvalidMessage
from chain.history import HistoryProof
from chain.text import fingerprint
from chain.transport import check_address as check_node_address
from cli.output import print_progress
from client.genesis_file import load_history
from client.wire import from_hex
from node.operator.config import split_address
from node.operator.directory import Directory, describe_invalid, read_genesis, read_members
from node.operator.errors import InvalidArgument, VerificationFailed

DURATION_S_MAX: Final = 86_400
FILE: Final = click.Path(path_type=Path, dir_okay=False)
FILE_OR_STDIN: Final = click.Path(path_type=Path, dir_okay=False, allow_dash=True)
EXISTING_FILE: Final = click.Path(path_type=Path, exists=True, dir_okay=False)
passphrase_option = click.option(
    "--passphrase-fd",
    type=int,
    envvar="MEDLOCK_PASSPHRASE_FD",
    help="Read the wallet's passphrase from this file descriptor.",
)


FOR_ANY_USER: Final = frozenset(
    ("status", "peers", "why-stalled", "stop", "node reload", "config show", "config validate")
)
"""The commands that may use another user's node directory, because they write no file."""


def _check_owner(directory: Directory) -> None:
    context = click.get_current_context(silent=True)
    if context is None or context.command_path.partition(" ")[2] not in FOR_ANY_USER:
        directory.check_owner()


def check_file_owner(path: Path) -> None:
    """Raises `FileUnusable` if `path`, which the command may write, is in another user's node
    directory."""
    for directory in map(Directory, Path(os.path.realpath(path)).parents):
        if os.access(directory.config_path, os.F_OK):
            _check_owner(directory)


def _own_directory(_context: click.Context, _option: click.Parameter, path: Path | None) -> object:
    if path is not None:
        _check_owner(Directory(path))
    return path


def own_file(_context: click.Context, _option: click.Parameter, path: Path | None) -> object:
    """The callback of every parameter that names a file to write. See `check_file_owner`."""
    if path is not None:
        check_file_owner(path)
    return path


def path_option[Command: Callable[..., Any]](
    *names: str, **settings: Any
) -> Callable[[Command], Command]:
    """Declares an option for a path. `--dir` rejects another user's directory."""
    if "--dir" in names:
        settings["callback"] = _own_directory
    return click.option(*names, type=click.Path(path_type=Path), **settings)


node_directory = path_option(
    "--dir", "path", envvar="MEDLOCK_DIR", required=True, help="The node's directory."
)
output_option = click.option(
    "-o", "--output", type=FILE, callback=own_file, required=True, help="The file to write."
)


def require[R](
    test: Callable[[dict[str, Any]], object], cause: str, fix: str | None = None
) -> Callable[[Callable[..., R]], Callable[..., R]]:
    """Returns a command decorator that calls `test` with the command's parsed arguments, by name.
    If the result is false, it raises a usage error with `cause` and `fix`."""

    def decorate(command: Callable[..., R]) -> Callable[..., R]:
        @functools.wraps(command)
        def wrapped(**given: Any) -> R:
            if not test(given):
                raise InvalidArgument(cause, fix=fix)
            return command(**given)

        return wrapped

    return decorate


def proof_file[R](command: Callable[..., R]) -> Callable[..., R]:
    """Adds to `command` a FILE argument for a proof, and the options for verifying it offline. The
    command receives the loaded files as `genesis`, `checkpoint` and `history`."""

    @click.argument("file", type=EXISTING_FILE)
    @click.option("--genesis", type=EXISTING_FILE, help="The network's genesis file.")
    @directory_instead("--genesis")
    @click.option("--history", type=EXISTING_FILE, help="A file from `medlock chain history`.")
    @click.option(
        "--checkpoint",
        type=EXISTING_FILE,
        help="A file from `medlock chain checkpoint` (without --genesis, default: from --dir).",
    )
    @functools.wraps(command)
    def wrapped(
        *,
        genesis: Path | None,
        directory: Path | None,
        checkpoint: Path | None,
        history: Path | None,
        **given: Any,
    ) -> R:
        network = read_genesis(genesis_file(genesis, directory, "--genesis FILE"))
        members = None if checkpoint is None else read_members(checkpoint, network)
        if members is None and genesis is None and directory is not None:
            members = Directory(directory).members()
        known = None if members is None else members.checkpoint
        if known is not None:
            for recovery in known.recoveries:
                print_progress(
                    f"The checkpoint relies on the recovery statement {recovery.header.height}:"
                    f"{recovery.header.hash.hex()}, which needs only half of the validators. "
                    "Confirm it with the other members."
                )
        if history is not None and known is None:
            fix = "pass the --checkpoint for which the history proof was made"
            raise InvalidArgument("--history needs a checkpoint", fix=fix)
        proof = None if history is None else _read_history(history)
        return command(genesis=network, checkpoint=known, history=proof, **given)

    return wrapped


def _read_history(path: Path) -> HistoryProof:
    try:
        return load_history(path)
    except InvalidMessage as error:
        cause = f"{path} is not a history proof: {describe_invalid(error)}"
        fix = "get the proof again with medlock chain history"
        raise VerificationFailed(cause, fix=fix, origin=error) from None


def directory_instead[Command: Callable[..., Any]](of: str) -> Callable[[Command], Command]:
    """Declares `--dir`, which lets the user give a node directory instead of a file in it. `of` is
    the name of the file's argument or option, for the help text."""
    text = f"A node's directory, to use instead of {of}."
    return path_option("--dir", "directory", envvar="MEDLOCK_DIR", help=text)


def genesis_file(file: Path | None, directory: Path | None, usage: str) -> Path:
    """Returns `file`, or else the genesis file in `directory`. If both are None, raises an error
    that suggests the command-line syntax `usage`."""
    if file is not None:
        return file
    if directory is None:
        raise InvalidArgument("no genesis file specified", fix=f"pass {usage} or --dir DIR")
    return Directory(directory).genesis_path


class Duration(click.ParamType[float]):
    """A positive number of seconds, up to a day. NaN is rejected."""

    name = "seconds"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        try:
            seconds = float(str(value))
        except ValueError:
            seconds = 0.0
        if not 0 < seconds <= DURATION_S_MAX:
            self.fail(
                f"expected a number of seconds above 0 and at most {DURATION_S_MAX:,}", param, ctx
            )
        return seconds


class Fingerprint(click.ParamType[str]):
    """A click type for a 40-digit hex fingerprint, in any case, with or without separators."""

    name = "fingerprint"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> str:
        digits = re.sub(r"[-\s]", "", str(value).lower())
        if not re.fullmatch("[0-9a-f]{40}", digits):
            self.fail("expected ten groups of four hex digits", param, ctx)
        return fingerprint(bytes.fromhex(digits))


def check_address(option: str, text: str) -> None:
    """Raises `InvalidArgument` unless `text` is HOST:PORT."""
    try:
        split_address(text)
    except ValueError as expected:
        raise InvalidArgument(f"invalid {option} {text}: expected {expected}") from None


def check_peer_address(text: str) -> None:
    """Raises `InvalidArgument` unless the ledger would accept `text` as a peer address."""
    try:
        check_node_address(text, "address")
    except InvalidMessage as error:
        raise InvalidArgument(f"invalid --address {text}: {error.cause}", origin=error) from None
    if split_address(text)[0] in {"0.0.0.0", "::"}:  # noqa: S104 - rejected here
        raise InvalidArgument(
            f"peers cannot connect to the wildcard address {text}", fix="pass --address HOST:PORT"
        )


def hex_id(size: int) -> Callable[[str], bytes]:
    """Returns a click type for an ID of `size` bytes, written in hex."""

    def hex_id(text: str) -> bytes:
        try:
            return from_hex(text, size, "id")
        except InvalidMessage as error:
            raise click.BadParameter(error.cause) from None

    return hex_id


PRINCIPAL_ID: Final = hex_id(16)


def gs1_prefix(text: str) -> str:
    """A click type for a GS1 company prefix."""
    if not re.fullmatch("[0-9]{4,12}", text):
        raise click.BadParameter("expected 4 to 12 digits")
    return text
