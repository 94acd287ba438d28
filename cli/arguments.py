"""Arguments that several commands share. A malformed identifier is a usage error."""

import functools
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from chain.errors import InvalidMessage
from chain.text import fingerprint
from chain.transport import check_address as check_node_address
from client.verifier import parse_trusted
from client.wire import from_hex
from node.operator.config import split_address
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument

Command = TypeVar("Command", bound=Callable[..., Any])
R = TypeVar("R")
DURATION_S_MAX: Final = 86_400
EXISTING_FILE: Final = click.Path(path_type=Path, exists=True, dir_okay=False)
passphrase_option = click.option(
    "--passphrase-fd",
    type=int,
    envvar="MEDLOCK_PASSPHRASE_FD",
    help="Read the passphrase from this file descriptor.",
)


def node_directory(command: Command) -> Command:
    """`--dir` of a command that works in a node's own directory, as `path`."""
    return click.option(
        "--dir",
        "path",
        type=click.Path(path_type=Path),
        envvar="MEDLOCK_DIR",
        required=True,
        help="The node's directory.",
    )(command)


def proof_file(command: Callable[..., R]) -> Callable[..., R]:
    """FILE, `--trusted`, and `--genesis` or `--dir` of a command that verifies without a network.
    It gets the path of the genesis file as `genesis`."""

    @click.argument("file", type=EXISTING_FILE)
    @click.option("--genesis", type=EXISTING_FILE, help="The network's genesis file.")
    @directory_instead("--genesis")
    @click.option("--trusted", help="A block known to be valid, as HEIGHT:HASH.")
    @functools.wraps(command)
    def wrapped(*, genesis: Path | None, directory: Path | None, **given: Any) -> R:
        return command(genesis=genesis_file(genesis, directory, "--genesis FILE"), **given)

    return wrapped


def directory_instead(of: str) -> Callable[[Command], Command]:
    """`--dir` as `directory`, for a command that reads one public file of a node."""
    return click.option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path),
        envvar="MEDLOCK_DIR",
        help=f"A node's directory, instead of {of}.",
    )


def genesis_file(file: Path | None, directory: Path | None, usage: str) -> Path:
    """`file`, else the genesis file in `directory`; `usage` is how the command takes `file`."""
    if file is not None:
        return file
    if directory is None:
        raise InvalidArgument("no genesis file is given", fix=f"give {usage} or --dir DIR")
    return Directory(directory).genesis_path


class Duration(click.ParamType[float]):
    """Seconds: above 0, at most a day; rejects NaN."""

    name = "seconds"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """The number, or a usage error."""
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
    """A fingerprint as somebody wrote it down: in either case, with or without separators."""

    name = "fingerprint"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> str:
        """The fingerprint as Medlock prints it, or a usage error."""
        digits = re.sub(r"[-\s]", "", str(value).lower())
        if not re.fullmatch("[0-9a-f]{40}", digits):
            self.fail("expected ten groups of four hex digits", param, ctx)
        return fingerprint(bytes.fromhex(digits))


def check_address(option: str, text: str) -> None:
    """E070 unless `text` is HOST:PORT."""
    try:
        split_address(text)
    except ValueError as expected:
        raise InvalidArgument(f"{option} {text} is invalid: expected {expected}") from None


def check_peer_address(text: str) -> None:
    """E070 unless `text` is an address of a node as the ledger accepts it."""
    try:
        check_node_address(text, "address")
    except InvalidMessage as refusal:
        raise InvalidArgument(f"--address {text} is refused: {refusal.cause}") from None
    if split_address(text)[0] in {"0.0.0.0", "::"}:  # noqa: S104 - refused here
        raise InvalidArgument("peers cannot reach that", fix="give --address HOST:PORT")


def identifier(text: str, size: int, name: str) -> bytes:
    """The `size` bytes that `text` spells in hex; E070 for anything else."""
    try:
        return from_hex(text, size, name)
    except InvalidMessage as refusal:
        raise InvalidArgument(f"{name} is invalid: {refusal.cause}") from None


def trusted_block(text: str | None) -> tuple[int, bytes] | None:
    """HEIGHT:HASH as `--trusted` takes it; E070 for anything else."""
    try:
        return parse_trusted(text) if text else None
    except InvalidMessage as refusal:
        raise InvalidArgument(f"--trusted is invalid: {refusal.cause}") from None
