"""Runs `keys.passphrase_command`, with which a secret manager supplies the keys' passphrase.

Nothing that the command prints reaches a log or an error, because any of it may be the secret.
"""

import os
import select
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from client.wallets.passphrase import PASSPHRASE_BYTES_MAX
from node.operator.errors import KeysUnavailable

TIMEOUT_S: Final = 10.0
_OUTPUT_BYTES_MAX: Final = PASSPHRASE_BYTES_MAX + len("\r\n")


def run_passphrase_command(command: Sequence[str]) -> bytes:
    """Returns the one line that `command` prints. Raises `KeysUnavailable` if it fails."""
    try:
        process = subprocess.Popen(  # noqa: S603 - the operator's own setting
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd="/",  # The result must not depend on where the node or a command was started.
            start_new_session=True,  # It cannot prompt, and its children can be stopped with it.
        )
    except OSError as error:
        raise _failure(command, f"cannot be started: {error.strerror}") from None
    with process:
        try:
            return _passphrase_of(process, command)
        except subprocess.TimeoutExpired:
            raise _failure(command, f"did not finish within {TIMEOUT_S:g} s") from None
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


def _passphrase_of(process: subprocess.Popen[bytes], command: Sequence[str]) -> bytes:
    deadline_s = time.monotonic() + TIMEOUT_S
    output = _read_output(process, deadline_s)
    passphrase = output.removesuffix(b"\n").removesuffix(b"\r")
    if len(passphrase) > PASSPHRASE_BYTES_MAX:
        raise _failure(command, f"printed more than {PASSPHRASE_BYTES_MAX} bytes")
    status = process.wait(deadline_s - time.monotonic())
    if status < 0:
        raise _failure(command, f"was ended by signal {-status}")
    if status > 0:
        raise _failure(command, f"exited with status {status}")
    if not passphrase:
        raise _failure(command, "printed nothing")
    if b"\n" in passphrase:
        raise _failure(command, "printed more than one line")
    return passphrase


def _read_output(process: subprocess.Popen[bytes], deadline_s: float) -> bytes:
    """Reads until the output ends or is too long. `communicate` would read without a limit."""
    assert process.stdout is not None, "the output must be a pipe"
    waiting = select.poll()
    waiting.register(process.stdout, select.POLLIN)
    output = b""
    while len(output) <= _OUTPUT_BYTES_MAX:
        if not waiting.poll(1_000 * max(0.0, deadline_s - time.monotonic())):
            raise subprocess.TimeoutExpired(process.args, TIMEOUT_S)
        chunk = os.read(process.stdout.fileno(), _OUTPUT_BYTES_MAX)
        if not chunk:
            break
        output += chunk
    return output


def _failure(command: Sequence[str], what: str) -> KeysUnavailable:
    # The arguments are left out, because they may include a token.
    return KeysUnavailable(
        f"the passphrase command {command[0]} {what}",
        why="keys.passphrase_command must print only the passphrase, and must not ask for input",
        fix="run it yourself as the node's user to see its messages, and use absolute paths in it",
    )
