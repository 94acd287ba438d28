"""The gateway: software of the member that runs in its node and uses the organization's keys.

Creates the components and runs their background tasks. Must not know HTTP.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, tzinfo
from functools import partial
from pathlib import Path
from typing import Any, Final

from chain.document import to_document
from client.crypto.sealing import Random
from client.wallets.wallet import Wallet, update_wallet
from gateway.database.cursors import Cursors
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.engines import open_database
from gateway.database.retry import run_with_retries, watch
from gateway.epcis.service.supply import DEFAULTS, EpcisSettings, Supply
from gateway.failures import Failures
from gateway.fair_executor import FairExecutor
from gateway.follower import BlockConsumer, Follower
from gateway.keys.inheritance import Inheritance
from gateway.keys.key_grants import KeyGranter
from gateway.keys.keyring import Keyring
from gateway.keys.recoveries import complete_recoveries
from gateway.keys.resealing import KeyResealer
from gateway.keys.rotation import KeyRotator
from gateway.keys.service_keys import ServiceKeys, UpdateWallet
from gateway.keys.standby import run_standby
from gateway.keys.vault import GATEWAY_FOLDER, Vault, open_vault
from gateway.oidc.provider import OidcSettings
from gateway.oidc.sessions import StaffSessions
from gateway.records.deferred import DeferredAccesses
from gateway.records.demo_wallets import DemoWallets
from gateway.records.erasure import Eraser
from gateway.records.index_status import EVENTS_FIRST_LIVE, FIRST_LIVE, IndexStatus
from gateway.records.known_patients import KnownPatients
from gateway.records.local_log import LocalLog, LocalLogBroken
from gateway.records.patient_repairs import PatientRepairs
from gateway.records.patient_webhook import PatientWebhook
from gateway.records.reading import AuditedReader
from gateway.records.record_index import RecordIndex
from gateway.records.record_index_follower import LAG_S, RecordIndexUpdater
from gateway.records.staff_names import STAFF_FILE, STAFF_NAMESPACE, ReaderIntroducer, StaffNames
from gateway.records.writing import RecordWriter
from gateway.submitter import Submitter
from limits.usage import Usage
from node.backend import Backend, Busy
from node.clock import Clock
from node.operator.database_url import DatabaseUrl
from node.operator.keys import SERVICE_WALLET, load_service_wallet

_LOG: Final = logging.getLogger("medlock.gateway")
ERASING_FOLDER: Final = "erasing"
LOCAL_LOG_KEY: Final = b"local log"
STAFF_IDS_KEY: Final = b"staff ids"


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """What an operator decides. `patient_wallets` is where a test network leaves demo wallets of
    new patients; `patient_systems` issue the numbers that identify patients;
    `patient_webhook` is told that something concerns a patient."""

    patient_wallets: Path | None = None
    patient_systems: tuple[str, ...] = ()
    epcis: EpcisSettings = DEFAULTS
    patient_webhook: str | None = None
    oidc: OidcSettings | None = None
    database: DatabaseUrl | None = None
    time_zone: tzinfo = UTC
    """Applies to FHIR dates that name no zone."""


DEFAULT_SETTINGS: Final = GatewaySettings()


class Gateway:
    """Lives in the event loop of the node. Use `open`."""

    def __init__(
        self,
        submitter: Submitter,
        vault: Vault,
        local_log: LocalLog,
        wallets: DemoWallets | None,
        folder: Path,
        settings: GatewaySettings = DEFAULT_SETTINGS,
        *,
        update_service_wallet: UpdateWallet,
    ) -> None:
        """`folder` is DIR/gateway."""
        self.submitter = submitter
        self.vault = vault
        self.database = vault.database
        self.local_log = local_log
        self.wallets = wallets
        self.keyring = Keyring(submitter, vault)
        self.reader = AuditedReader(submitter, self.keyring, local_log)
        self.key_rotator = KeyRotator(submitter, vault, self.keyring)
        self.writer = RecordWriter(submitter, vault, self.keyring, self.key_rotator, wallets)
        self.deferred = DeferredAccesses(submitter, local_log, LocalLogBroken)
        self.time_zone = settings.time_zone
        self.record_index = RecordIndex(submitter, vault, self.keyring, self.time_zone)
        self.search_executor = FairExecutor()
        self.known_patients = KnownPatients(submitter.backend, vault, settings.patient_systems)
        self.repairs = PatientRepairs(
            submitter, vault, self.keyring, self.writer, self.record_index
        )
        self.eraser = Eraser(
            submitter.backend, submitter, [self.record_index.forget], self.database
        )
        self.eraser.add_forget_hook(self.key_rotator.expiry.forget)
        signed_in = EncryptedMap(self.database, STAFF_NAMESPACE)
        self.staff_names = StaffNames(folder.parent / STAFF_FILE, signed_in)
        self.staff_sessions: StaffSessions | None = None
        if settings.oidc is not None:
            id_key = vault.derive(STAFF_IDS_KEY)
            self.staff_sessions = StaffSessions(settings.oidc, submitter, self.staff_names, id_key)
        self.service_keys = ServiceKeys(submitter, update_service_wallet)
        self.inheritance = Inheritance(submitter)
        self._granter = KeyGranter(submitter, self.keyring)
        self.consumers: list[BlockConsumer] = [
            self.service_keys,
            self._granter,
            self.key_rotator,
            self.key_rotator.expiry,
            KeyResealer(submitter, self.keyring, self.key_rotator),
            self.inheritance,
            self.eraser,
            ReaderIntroducer(submitter, self.staff_names),
        ]
        """What follows the chain; more may be added before `run`."""
        self.index_status = self._index_status(RecordIndexUpdater.name, FIRST_LIVE)
        self.index_updater = RecordIndexUpdater(
            self.record_index, submitter.backend, submitter.member, self.index_status.awaited_height
        )
        """Has a follower of its own, so that the other consumers do not wait for the index."""
        self.supply = Supply(
            submitter, vault, self.keyring, self.writer, self.search_executor, settings.epcis
        )
        self.failures = Failures(self.database, submitter.backend)
        submitter.backend.registry.register(self.failures)
        url = settings.patient_webhook
        self._webhook = None if url is None else PatientWebhook(submitter, url)
        self._followers: list[Follower] = []
        self.event_index_status = self._index_status(self.supply.indexer.name, EVENTS_FIRST_LIVE)
        submitter.backend.tables.add(self.usage)

    @staticmethod
    def open(
        directory: Path,
        passphrase: bytes,
        backend: Backend,
        clock: Clock,
        random: Random,
        settings: GatewaySettings = DEFAULT_SETTINGS,
    ) -> "Gateway | None":
        """The gateway of the node in `directory`; None where it holds no service wallet.

        `passphrase` opens DIR/keys. Blocks. Raises `OperatorError` and `StoreProblem`.
        """
        wallet = service_wallet(directory, passphrase)
        if wallet is None:
            return None
        submitter = Submitter(backend, wallet, random, clock)
        with contextlib.ExitStack() as opened:
            url = None if settings.database is None else settings.database.whole
            vault = open_vault(directory, passphrase, submitter.owner, random, url)
            opened.callback(vault.close)
            local_log = LocalLog(directory / GATEWAY_FOLDER, vault.derive(LOCAL_LOG_KEY))
            opened.callback(local_log.close)
            wallets = settings.patient_wallets
            gateway = Gateway(
                submitter,
                vault,
                local_log,
                None if wallets is None else DemoWallets(wallets, passphrase, random),
                directory / GATEWAY_FOLDER,
                settings,
                update_service_wallet=partial(
                    update_wallet, directory / "keys" / SERVICE_WALLET, passphrase, random
                ),
            )
            gateway.eraser.add_forget_hook(
                partial(_forget_in_wallet, directory / "keys", passphrase)
            )
            opened.pop_all()
        return gateway

    async def run(self) -> None:
        """Runs the background tasks until cancelled; if one fails, all end."""
        backend = self.submitter.backend
        if not self.known_patients.identifies_patients:
            _LOG.warning(
                "gateway.patient_systems is empty: each Patient that is created is a new person"
            )
        self._followers = [
            Follower(backend, self.vault, self.consumers, self.failures),
            Follower(
                backend,
                self.record_index,
                [self.index_updater, self.supply.indexer],
                self.failures,
                LAG_S,
            ),
        ]
        if self._webhook is not None:
            self._followers.append(Follower(backend, self.vault, [self._webhook], self.failures))
        async with asyncio.TaskGroup() as tasks:
            released = partial(self._height, KeyGranter.name)
            tasks.create_task(run_standby(backend, self.database, self._granter, released))
            tasks.create_task(watch(backend, self.database))
            tasks.create_task(self.deferred.run())
            tasks.create_task(complete_recoveries(self.submitter))
            await run_with_retries(backend, self._prepare)
            tasks.create_task(self.index_status.start())
            tasks.create_task(self.event_index_status.start())
            for follower in self._followers:
                tasks.create_task(follower.run())
            tasks.create_task(self.record_index.visibility.run())
            tasks.create_task(self.supply.run())

    def _prepare(self) -> None:
        """The first use of the database. The node runs already, and does not depend on it."""
        self.vault.store_write_keys(*self.submitter.wallet.category_keys)
        self.record_index.cursor(RecordIndexUpdater.name)  # Empties an index of another edition.

    async def indexed(self) -> None:
        """Waits until the records in all blocks up to the present tip can be found. Raises `Busy`
        if that takes long."""
        await self.index_status.wait_until_current()

    def _index_status(self, consumer: str, first_live: str) -> IndexStatus:
        indexed = partial(self._height, consumer)
        return IndexStatus(self.submitter.backend, self.database, indexed, first_live)

    def _height(self, name: str) -> int:
        return max((each.heights().get(name, 0) for each in self._followers), default=0)

    def usage(self) -> Iterator[Usage]:
        """How full everything here is that others can fill."""
        yield self.reader.access_logger.usage()
        yield self.local_log.usage()
        yield self.failures.usage()
        if self.staff_sessions is not None:
            yield self.staff_sessions.usage()
        yield from self.supply.usage()

    def document(self) -> dict[str, Any]:
        """For `status`: the progress of the consumers, and problems."""
        problem, visibility = self.local_log.problem, self.record_index.visibility
        return {
            # Clients of the API know this field by its name.
            "consumers": {
                name: height
                for follower in self._followers
                for name, height in follower.heights().items()
            }
            | ({visibility.name: visibility.height} if self._followers else {}),
            "database": self.database.status(),
            "deferred": self.deferred.document(),
            "epcis": self.supply.document(),
            "failures": self.failures.document(),
            "keys": to_document(self.service_keys.document()),
            "local_log": None if problem is None else str(problem),
            "patient_webhook": None if self._webhook is None else self._webhook.problem,
        }

    def close(self) -> None:
        """Closes the files; call it after `run` has ended."""
        self.search_executor.close()
        self.local_log.close()
        self.vault.close()


def service_wallet(directory: Path, passphrase: bytes) -> Wallet | None:
    """The wallet of the organization's service; None if the node's keys include none."""
    keys_path = directory / "keys"
    if not (keys_path / SERVICE_WALLET).exists():
        return None
    return load_service_wallet(keys_path, passphrase)


def _forget_in_wallet(
    keys_path: Path, passphrase: bytes, owner: bytes, category: bytes | None, record: bytes | None
) -> None:
    """Deletes the keys of an erased patient or category from the service wallet; the vault would
    import them again at the next start. One record has no keys of its own there. Raises `Busy` if
    the wallet cannot be written."""
    if record is not None:
        return
    wallet = load_service_wallet(keys_path, passphrase)
    # DIR/keys may be read-only where there is nothing to delete.
    if wallet.without_patient(owner, category) == wallet:
        return
    try:
        update_wallet(
            keys_path / SERVICE_WALLET,
            passphrase,
            os.urandom,
            lambda kept: kept.without_patient(owner, category),
        )
    except OSError:
        # An `OSError` would end the node, again after each start. The erasure is retried instead.
        cause = "the service wallet in DIR/keys cannot be written"
        raise Busy("wallet.not_writable", cause) from None


class ErasureService:
    """Stands in for the gateway on a node without one: deletes what the chain has erased, and
    cannot attest it."""

    def __init__(self, directory: Path, backend: Backend) -> None:
        """Keeps its cursor in DIR/erasing."""
        # Without a wallet there is no secret; heights and names of errors need none.
        self._database = open_database(directory / ERASING_FOLDER, bytes(32))
        self._failures = Failures(self._database, backend)
        backend.registry.register(self._failures)
        self._follower = Follower(
            backend, Cursors(self._database), [Eraser(backend)], self._failures
        )

    async def run(self) -> None:
        """Runs until cancelled."""
        await self._follower.run()

    def document(self) -> dict[str, Any]:
        """For `status`."""
        return {
            "consumers": self._follower.heights(),
            "database": self._database.status(),
            "failures": self._failures.document(),
        }

    def close(self) -> None:
        """Closes the files; call it after `run` has ended."""
        self._database.close()
