"""The checks of a node's directory, for `medlock doctor` and `medlock config validate`.

A check raises `OperatorError` for what the node could not start with or use, and returns warnings
about the rest. It calls the functions that the node calls, and changes none of the node's data. If
it cannot, it adds to `Examination.skipped`: a node that passes all checks must start.
"""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cli.node.examination import Examination
from cli.node.storage_checks import check_gateway_database, check_stores
from client.files import read_bounded
from client.proxy import DIRECT
from gateway.backup import configured_files
from gateway.core.operator_file import BYTES_MAX
from gateway.hl7v2.credentials import Credentials
from gateway.keys.vault import GATEWAY_FOLDER, VAULT_KEY, is_unused, open_vault_key
from gateway.plugin import category_rules_of, check_needs_no_gateway, oidc_settings_of, time_zone_of
from gateway.signin.apps.registry import read_apps
from gateway.signin.oidc.id_source import IdSource
from gateway.signin.staff_names import read_names
from node.api.auth.registered_keys import RegisteredKeys
from node.api.server.listener import load_certificate, open_port
from node.blocks.objects import connect, fix_for
from node.health.warnings import NodeWarning
from node.operator.config import NodeConfig, split_address
from node.operator.directory import Directory, file_error
from node.operator.errors import (
    OBJECT_ERRORS,
    ObjectsLeftBehind,
    OperatorError,
    UnreadableConfig,
    store_error,
)
from node.operator.keys import load_service_wallet
from node.operator.last_backup import backup_warnings
from node.operator.proxy import outgoing_proxy
from node.operator.safety import Installation, safety_warnings
from node.process.disk_space import WARN_PERCENT, DiskSpace, disk_capacity
from node.process.monitoring import metrics_authorizer
from node.process.reload import tls_files
from storage.errors import ObjectStoreProblem, StoreProblem

_PRIVILEGED_PORTS: Final = range(1, 1_024)


def examine(directory: Directory, config: NodeConfig) -> Examination:
    """Runs all checks, even if some fail."""
    found = Examination(directory, config, is_running=directory.running() is not None)
    for check in _CHECKS:
        try:
            found.warnings += check(found) or ()
        except OperatorError as error:
            _add_error(found, error)
        except StoreProblem as problem:
            _add_error(found, store_error(problem, directory.path))
        except OSError as error:
            _add_error(found, file_error(Path(error.filename or directory.path), error))
    return found


def _add_error(found: Examination, error: OperatorError) -> None:
    """Adds `error`, unless an earlier check has raised the same one, such as for a shared file."""
    if all(known.document() != error.document() for known in found.errors):
        found.errors.append(error)


def _client_keys(found: Examination) -> None:
    RegisteredKeys(found.directory.clients_path).check()


def _apps(found: Examination) -> None:
    _parse_file(found.directory.apps_path, read_apps)


def _staff(found: Examination) -> None:
    _parse_file(found.directory.staff_path, read_names)


def _parse_file(path: Path, parse: Callable[[bytes], object]) -> None:
    if not path.exists():
        return
    try:
        parse(read_bounded(path, BYTES_MAX))
    except ValueError as problem:
        raise UnreadableConfig(
            f"{path}: {problem}",
            why="the gateway ignores the whole file while any part of it is invalid",
            fix="correct the file; the gateway reloads it without a restart",
        ) from None


def _genesis(found: Examination) -> None:
    if found.directory.has_node():
        found.directory.genesis()
        found.directory.members()


def _keys(found: Examination) -> None:
    directory = found.directory
    passphrase = directory.passphrase(found.config)
    if directory.has_node():
        found.me = directory.load_keys(found.config).member
    if found.has_gateway or not directory.has_node():
        load_service_wallet(directory.keys_path, passphrase)
    if not found.has_gateway:
        return
    if not is_unused(directory.path / GATEWAY_FOLDER) or (directory.keys_path / VAULT_KEY).exists():
        open_vault_key(directory.keys_path, passphrase, os.urandom, create=False)


def _certificate(found: Examination) -> None:
    if files := tls_files(found.config):
        found.certificate_expires_s = load_certificate(files).expires_s


def _metrics(found: Examination) -> None:
    if found.config.metrics_listen is not None:
        metrics_authorizer(found.config.metrics_token_file)


def _proxy(found: Examination) -> None:
    outgoing_proxy(found.config)


def _object_store(found: Examination) -> Iterator[NodeWarning]:
    objects = connect(found.directory, found.config, found.me)
    if objects is None or not found.me:
        return
    found.skipped.append("the object store's conditional uploads, which only a write can show")
    try:
        with closing(objects):
            objects.check()
    except ObjectStoreProblem as problem:
        cause, error = f"{objects.url}: {problem.cause}", OBJECT_ERRORS.get(problem.code)
        if error is None:
            yield NodeWarning("objects.failing", cause, fix_for(problem))
        # A node claims its prefix at its first start.
        elif error is not ObjectsLeftBehind or found.directory.objects_path.exists():
            raise error(cause) from None


def _gateway_settings(found: Examination) -> None:
    config = found.config
    if not found.has_gateway:
        check_needs_no_gateway(config)
    if config.gateway_enabled:
        time_zone_of(config)
        category_rules_of(config)


def _identity_provider(found: Examination) -> None:
    if not found.config.gateway_enabled:
        return
    settings = oidc_settings_of(found.config, DIRECT)
    if settings is not None and found.has_gateway:
        found.skipped.append("the identity provider, which only a sign-in contacts")
        IdSource(found.directory.path, settings).check(has_staff=found.has_provided_staff)


def _hl7v2_senders(found: Examination) -> None:
    if found.has_gateway and found.config.hl7v2_listen is not None:
        senders = found.config.hl7v2_senders.values()
        uses_tls = any(sender.certificate for sender in senders)
        Credentials(senders, found.directory.path, tls_files(found.config) if uses_tls else None)


def _other_files(found: Examination) -> None:
    """Opens every file that the settings name, since the node reads some only on first use."""
    if found.errors:
        return  # An earlier check may have reported the same file in other words.
    for path in configured_files(found.directory, found.config):
        path.open("rb").close()


def _ports(found: Examination) -> None:
    config = found.config
    if not found.directory.has_node():
        return
    if found.is_running:
        found.skipped.append("the ports, which the node has open")
        return
    addresses = [config.api_listen, config.p2p_listen, config.metrics_listen]
    if found.has_gateway:
        addresses.append(config.hl7v2_listen)
    with ExitStack() as opened:  # They stay open, to find two settings with the same port.
        for host, port in map(split_address, filter(None, addresses)):
            # A service manager may give the node a privilege that this command lacks.
            if port not in _PRIVILEGED_PORTS or os.geteuid() == 0:
                opened.enter_context(open_port(host, port))
            else:
                found.skipped.append(f"port {port}, which needs a privilege")


def _disk(found: Examination) -> Iterator[NodeWarning]:
    total, free = disk_capacity(found.directory.path, found.config.storage_quota_bytes)
    # With this much room, there is nothing to report, and `check` would create the reserve file.
    if 100 * (free - found.config.storage_reserve_bytes) <= WARN_PERCENT * total:
        space = DiskSpace(found.directory, found.config, time.monotonic)
        space.check()
        yield from space.warnings()


def _open_files(found: Examination) -> None:
    if found.directory.has_node():
        found.skipped.append("the limit on open files, which the service manager sets")


def _safety(found: Examination) -> Iterator[NodeWarning]:
    directory, me, known = found.directory, found.me, found.members
    if found.config.development:
        return
    if directory.card_path.exists():
        own = directory.card().member
        me = own.id
        if all(member.id != me for member in known):
            # The card has the member's role, but its address may have been replaced since.
            known = (*known, replace(own, node=None))
    expires_s, tls_key = found.certificate_expires_s, found.config.api_tls_key
    if directory.has_node():
        yield from safety_warnings(
            Installation(directory, found.config, me, known, expires_s, tls_key, time.time())
        )


def _backup(found: Examination) -> Iterator[NodeWarning]:
    if not (found.config.development or found.config.replica_number):
        yield from backup_warnings(found.directory)


_CHECKS: Final[tuple[Callable[[Examination], Iterable[NodeWarning] | None], ...]] = (
    _client_keys,
    _apps,
    _staff,
    _genesis,
    _keys,
    _certificate,
    _metrics,
    _proxy,
    _object_store,
    _gateway_settings,
    _hl7v2_senders,
    _ports,
    _open_files,
    _disk,
    check_stores,
    _identity_provider,
    _other_files,
    check_gateway_database,
    _safety,
    _backup,
)
