"""Reads passphrases from a file descriptor, a file or a prompt.

A passphrase is never taken from an argument or environment variable, because those are visible to
other processes and end up in shell histories.
"""

import getpass
import os
import resource
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from client.errors import WalletError

FILE_VARIABLE: Final = "MEDLOCK_PASSPHRASE_FILE"
PASSPHRASE_BYTES_MAX: Final = 1_024

_FIX: Final = f"enter it at the prompt, set {FILE_VARIABLE} to a file, or pass a file descriptor"


def read_passphrase(
    prompt: str,
    environment: Mapping[str, str],
    *,
    descriptor: int | None = None,
    confirm: bool = False,
    ask: Callable[[str], str] | None = None,
) -> bytes:
    """Reads a passphrase, strips its trailing newline, and disables core dumps.

    Uses the file `descriptor` if given, or else the file that `MEDLOCK_PASSPHRASE_FILE` names in
    `environment`. Otherwise prompts on the terminal or with the function `ask`, twice if `confirm`
    is true. Raises `WalletError` if no valid passphrase can be read.
    """
    forbid_core_dumps()
    if descriptor is not None:
        return _checked(_from_descriptor(descriptor))
    if path := environment.get(FILE_VARIABLE):
        return _checked(_from_file(Path(path)))
    if ask is None:
        if not sys.stdin.isatty():
            raise WalletError("passphrase.none", "no terminal to ask for the passphrase", _FIX)
        ask = getpass.getpass
    first = _checked(ask(f"{prompt}: ").encode())
    if confirm and _checked(ask(f"{prompt} (again): ").encode()) != first:
        raise WalletError("passphrase.differs", "the passphrases do not match", "try again")
    return first


def forbid_core_dumps() -> None:
    """Disables core dumps for this process, because they would contain secrets."""
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, hard))


def _from_descriptor(descriptor: int) -> bytes:
    try:
        with os.fdopen(descriptor, "rb", closefd=False) as file:
            return file.read(PASSPHRASE_BYTES_MAX + 3)
    except OSError as error:
        raise WalletError(
            "passphrase.unreadable",
            f"cannot read the passphrase file descriptor: {error.strerror}",
            _FIX,
        ) from None


def _from_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(PASSPHRASE_BYTES_MAX + 3)
    except OSError as error:
        raise WalletError(
            "passphrase.unreadable", f"cannot read {FILE_VARIABLE}: {error.strerror}", _FIX
        ) from None


def _checked(raw: bytes) -> bytes:
    passphrase = raw.removesuffix(b"\n").removesuffix(b"\r")
    if not passphrase:
        raise WalletError("passphrase.empty", "the passphrase is empty", _FIX)
    if len(passphrase) > PASSPHRASE_BYTES_MAX:
        raise WalletError(
            "passphrase.too_long",
            f"the passphrase is longer than {PASSPHRASE_BYTES_MAX} bytes",
            "choose a shorter passphrase",
        )
    return passphrase
