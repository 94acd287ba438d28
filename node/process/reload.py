"""Reloads a running node's logging, API certificate, client keys and peer addresses.

Everything is read and validated first, so an invalid configuration changes nothing. The outcome is
logged and written to `log/reload.json` in the node's directory, where `medlock node reload` reads
it.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from client.files import write_atomically
from node.api.auth.registered_keys import RegisteredKeys
from node.api.server.listener import Certificate, Runner, TlsFiles, load_certificate
from node.operator import logs
from node.operator.config import SETTINGS, NodeConfig
from node.operator.directory import Directory, file_error
from node.operator.errors import InternalError, OperatorError

_LOG: Final = logging.getLogger("medlock.reload")
_TLS: Final = frozenset(("api_tls_certificate", "api_tls_key"))


class Outcome(msgspec.Struct, frozen=True):
    """The outcome of reloading a node's configuration. `changed` lists the settings that were
    applied, and `restart` those that need a restart. `error` describes the failure, if any."""

    pid: int
    number: int
    changed: tuple[str, ...] = ()
    restart: tuple[str, ...] = ()
    error: dict[str, str] | None = None


def read_outcome(directory: Directory) -> Outcome | None:
    """Returns the outcome of the node's last configuration reload, or None if there was none."""
    try:
        return msgspec.json.decode(directory.reload_path.read_bytes(), type=Outcome)
    except FileNotFoundError, msgspec.DecodeError:
        return None


@dataclass(frozen=True, slots=True)
class _Prepared:
    """The configuration and files that a reload has read and validated, but not yet applied."""

    config: NodeConfig
    certificate: Certificate | None
    sink: logging.Handler


class Reloader:
    """Reloads the configuration on request. A failed reload never stops the node."""

    def __init__(
        self,
        directory: Directory,
        config: NodeConfig,
        reread: Callable[[], NodeConfig],
        registered: RegisteredKeys,
        runner: Runner,
        readdress: Callable[[Mapping[str, str]], None],
    ) -> None:
        """`config` is the configuration in use, and `reread` loads it again from disk. A reload
        also validates the `registered` sign-in keys and gives the HTTP server `runner` its current
        TLS certificate. It passes the configured peer addresses, by member ID, to `readdress`.
        The certificate in use is recorded in `directory`, now and at each reload."""
        self._directory = directory
        self._config = config
        self._reread = reread
        self._registered = registered
        self._runner = runner
        self._readdress = readdress
        self._count = 0
        if runner.certificate is not None:
            directory.record_certificate(runner.certificate.fingerprint)

    async def run(self, wanted: asyncio.Event) -> None:
        """Reloads each time that `wanted` is set, until canceled."""
        while True:
            await wanted.wait()
            wanted.clear()
            self._count += 1
            outcome = await self._reload()
            encoded = msgspec.json.encode(outcome)
            try:
                await asyncio.to_thread(write_atomically, self._directory.reload_path, encoded)
            except OSError as error:
                _LOG.warning("cannot write %s: %s", self._directory.reload_path, error.strerror)

    async def _reload(self) -> Outcome:
        try:
            prepared = await asyncio.to_thread(self._prepare)
            changed, restart = self._apply(prepared)
        except Exception as error:  # noqa: BLE001 - a bad file must not stop the node
            explained = _as_operator_error(error)
            _LOG.error(
                "reload failed, and nothing was changed: %s",
                explained.cause,
                extra={"code": explained.code, "number": explained.number},
            )
            shown = {name: getattr(explained, name) for name in ("number", "cause", "why", "fix")}
            return Outcome(os.getpid(), self._count, error=shown)
        _LOG.info("configuration reloaded", extra={"changed": ", ".join(changed)})
        if restart:
            _LOG.warning("these settings need a restart: %s", ", ".join(restart))
        return Outcome(os.getpid(), self._count, changed, restart)

    def _prepare(self) -> _Prepared:
        """Loads and validates the configuration and the files that it names. Blocking."""
        config = self._reread()
        self._registered.check()
        files = tls_files(config)
        certificate = None if files is None else load_certificate(files)
        try:
            sink = logs.open_sink(config, self._directory.log_path)
        except OSError as error:
            raise file_error(self._directory.log_path, error) from None
        return _Prepared(config, certificate, sink)

    def _apply(self, prepared: _Prepared) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Applies `prepared`, a reloaded and validated configuration. Returns the names of the
        changed settings that took effect, and of those that need a restart."""
        old, new = self._config, prepared.config
        differing = {name for name in SETTINGS if getattr(old, name) != getattr(new, name)}
        changed = {name for name in differing if SETTINGS[name].reloads}
        if (tls_files(old) is None) != (prepared.certificate is None):
            changed -= _TLS  # TLS cannot be switched on or off for an open port
        elif prepared.certificate is not None:
            self._directory.record_certificate(prepared.certificate.fingerprint)
            self._runner.renew(prepared.certificate)
        self._readdress(new.peers)
        logs.install(prepared.sink, new.log_level)
        self._config = replace(old, **{name: getattr(new, name) for name in changed})
        return _toml_names(changed), _toml_names(differing - changed)


def _toml_names(names: Set[str]) -> tuple[str, ...]:
    return tuple(setting.toml for name, setting in SETTINGS.items() if name in names)


def tls_files(config: NodeConfig) -> TlsFiles | None:
    """Returns the API's certificate and key files, or None if TLS is disabled."""
    if config.api_tls_certificate is None or config.api_tls_key is None:
        return None
    return TlsFiles(config.api_tls_certificate, config.api_tls_key)


def _as_operator_error(error: Exception) -> OperatorError:
    if isinstance(error, OperatorError):
        return error
    return InternalError(f"unexpected {type(error).__name__}")
