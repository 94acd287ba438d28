"""What `medlock init` never guesses: the keys' passphrase, and the systems of patient numbers."""

import os
import re
import shlex
import sys
from dataclasses import dataclass, field
from pathlib import Path

import click

from chain.types import Role
from cli.output import print_progress
from client.files import write_atomically
from client.wallets.encrypted_file import MODERATE, KdfLimits
from ledger.authority import TREATING_ROLES
from node.operator import keys
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument


@dataclass(frozen=True, slots=True)
class Passphrase:
    """The passphrase for new keys, the cost of hashing it, and the `settings` with which the node
    finds it. A generated passphrase has yet to be saved in `new_file`."""

    secret: bytes = field(repr=False)
    limits: KdfLimits
    settings: dict[str, object]
    new_file: Path | None = None

    def save(self) -> None:
        if self.new_file is not None:
            write_atomically(self.new_file, self.secret + b"\n")
            print_progress(
                f"The keys' passphrase is in {self.new_file}. The node needs it to start."
            )


@dataclass(frozen=True, slots=True)
class PassphraseOptions:
    """The options that say where the passphrase comes from. At most one is set."""

    file: Path | None
    new_file: Path | None
    command: str | None

    def for_new_keys(self, directory: Directory) -> Passphrase:
        """Reads or generates the passphrase, and asks for its file if no option names a source.
        Writes nothing. Raises `OperatorError` if the passphrase is unavailable or unsafe."""
        if self.new_file is not None:
            return _generate(self.new_file, directory)
        if self.file is None and self.command is None:
            return _ask_for_passphrase().for_new_keys(directory)
        config = self._config(directory)
        secret = directory.passphrase(config)
        keys.check_new_passphrase(secret)
        return Passphrase(secret, MODERATE, _settings(config))

    def for_added_node(self, directory: Directory, config: NodeConfig) -> Passphrase:
        """Returns the passphrase of the wallets in `directory`, which the node's keys share."""
        if self.new_file is not None:
            raise InvalidArgument(
                f"the keys in {directory.path} already have a passphrase",
                fix="omit --new-passphrase-file",
            )
        if self.file is not None or self.command is not None:
            config = self._config(directory)
        secret = directory.passphrase(config)
        return Passphrase(secret, keys.limits_for(directory.keys_path, secret), _settings(config))

    def _config(self, directory: Directory) -> NodeConfig:
        if self.file is not None:
            _check_outside(self.file, directory)
            return NodeConfig(keys_passphrase_file=self.file.absolute())
        try:
            command = shlex.split(self.command or "")
        except ValueError as problem:
            raise InvalidArgument(f"invalid --passphrase-command: {problem}") from None
        if not command:
            raise InvalidArgument("--passphrase-command is empty")
        return NodeConfig(keys_passphrase_command=tuple(command))


def patient_systems(given: tuple[str, ...], role: Role | None) -> tuple[str, ...]:
    """Returns the systems of the patient numbers, and asks for them if they are needed but not
    `given`. `role` is that of the member, or None if the directory will run no gateway."""
    if not given and role in TREATING_ROLES:
        if not sys.stdin.isatty():
            raise InvalidArgument(
                f"a {role} must name the systems of its patient numbers",
                why="without them, every Patient that is posted becomes a new person",
                fix="pass --patient-system URI with the Identifier.system of your record numbers",
            )
        question = "Identifier systems of your patient numbers (URIs, separated by spaces)"
        given = tuple(_ask(question).split())
    for system in given:
        if not re.fullmatch(r"[a-zA-Z][a-zA-Z0-9+.-]*:\S+", system):
            raise InvalidArgument(
                f"the patient number system {system!r} is not a URI",
                fix="pass --patient-system with a URL, or with urn:oid: and an OID",
            )
    return given


def _ask_for_passphrase() -> PassphraseOptions:
    if not sys.stdin.isatty():
        raise InvalidArgument(
            "no passphrase for the keys specified",
            why="a passphrase that is stored with the keys would not protect them",
            fix=(
                "pass --new-passphrase-file FILE to generate one on other storage than --dir, or "
                "supply your own with --passphrase-file FILE or --passphrase-command COMMAND"
            ),
        )
    question = "File for the keys' passphrase, on other storage (generated if it does not exist)"
    path = Path(_ask(question)).expanduser()
    if path.exists():
        return PassphraseOptions(path, None, None)
    return PassphraseOptions(None, path, None)


def _ask(question: str) -> str:
    while True:
        print_progress(f"{question}:")
        line = sys.stdin.readline()
        if not line:
            raise click.Abort
        if answer := line.strip():
            return answer


def _generate(path: Path, directory: Directory) -> Passphrase:
    _check_outside(path, directory)
    if os.path.lexists(path):
        raise InvalidArgument(
            f"{path} already exists",
            why="other keys may need the passphrase in it",
            fix="choose a new file, or use this one with --passphrase-file",
        )
    if not (path.parent.is_dir() and os.access(path.parent, os.W_OK)):
        raise InvalidArgument(
            f"cannot create {path}", fix=f"create {path.parent}, and make it writable for this user"
        )
    settings = _settings(NodeConfig(keys_passphrase_file=path.absolute()))
    return Passphrase(keys.new_passphrase(os.urandom), keys.RANDOM_PASSPHRASE, settings, path)


def _check_outside(path: Path, directory: Directory) -> None:
    if directory.contains(path):
        raise InvalidArgument(
            f"the passphrase file {path} is inside {directory.path}",
            why="anyone with a copy of the directory could decrypt the keys",
            fix="choose a file outside it, on other storage",
        )


def _settings(config: NodeConfig) -> dict[str, object]:
    if config.keys_passphrase_command:
        return {"keys.passphrase_command": config.keys_passphrase_command}
    if config.keys_passphrase_file is not None:
        return {"keys.passphrase_file": str(config.keys_passphrase_file.absolute())}
    return {}
