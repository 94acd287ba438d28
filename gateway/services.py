"""Builds the gateway's services, each after those that it needs."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Final

from gateway.core.chain import Chain
from gateway.core.changes import Changes
from gateway.core.failures import Failures
from gateway.core.fair_executor import FairExecutor
from gateway.core.fence import Fence
from gateway.core.follower import BlockConsumer, Follower
from gateway.core.followers import Followers
from gateway.core.index_status import EVENTS_FIRST_LIVE, FIRST_LIVE, IndexStatus
from gateway.core.retry_secrets import RetrySecrets
from gateway.core.shared_map import SharedMap
from gateway.core.shared_state import SharedState
from gateway.database.sqlite import DATABASE_FILE
from gateway.epcis.service.supply import Supply
from gateway.hl7v2.history import MessageHistory
from gateway.hl7v2.intake import Intake
from gateway.hl7v2.traffic import Traffic
from gateway.hl7v2.withdrawals import Withdrawals
from gateway.index.inbox import Inbox
from gateway.index.inbox_names import InboxNames
from gateway.index.inbox_overdue import OverdueEntries
from gateway.index.outside_names import OutsideNames
from gateway.index.rebuild import Rebuild
from gateway.index.record_index import RecordIndex
from gateway.index.record_index_follower import LAG_S, RecordIndexUpdater
from gateway.index.used_keys import UsedKeys
from gateway.keys.inheritance import Inheritance
from gateway.keys.key_grants import KeyGranter
from gateway.keys.keyring import Keyring
from gateway.keys.resealing import KeyResealer
from gateway.keys.rotation import KeyRotator
from gateway.keys.service_keys import ServiceKeys, UpdateWallet
from gateway.keys.share_grants import ShareGranter
from gateway.keys.splitting import KeySplitter
from gateway.keys.vault import Vault
from gateway.patients.known_patients import KnownPatients
from gateway.patients.repairs import PatientRepairs
from gateway.patients.webhook import PatientWebhook
from gateway.records.deferred import DeferredAccesses
from gateway.records.erasure import Eraser
from gateway.records.local_log import LocalLog
from gateway.records.named_users import USER_IDS_KEY, NamedUsers
from gateway.records.reading import AuditedReader
from gateway.records.writing import DemoWallets, RecordWriter
from gateway.replicas.service import Replicas
from gateway.repository.app_patient import patient_id
from gateway.repository.discovery.answering import Answerer
from gateway.repository.export.jobs import Exports
from gateway.repository.flagging import InboxFlags
from gateway.repository.recalls.watch import RecallWatch
from gateway.repository.store import ResourceStore
from gateway.repository.subscriptions.service import FhirSubscriptions
from gateway.repository.write_indexer import WriteIndexer
from gateway.settings import GatewaySettings
from gateway.signin.apps.connections import Connections
from gateway.signin.oidc.id_source import IdSource
from gateway.signin.oidc.sessions import StaffSessions
from gateway.signin.oidc.staff import leased_staff
from gateway.signin.staff_names import STAFF_NAMESPACE, ReaderIntroducer, StaffNames
from node.operator.directory import STAFF_FILE, Directory

STAFF_IDS_KEY: Final = b"staff ids"


class Services:
    """The services of the gateway whose files are in `folder`. None of them runs yet."""

    def __init__(
        self,
        chain: Chain,
        vault: Vault,
        local_log: LocalLog,
        wallets: DemoWallets | None,
        folder: Path,
        settings: GatewaySettings,
        *,
        update_service_wallet: UpdateWallet,
    ) -> None:
        self.chain = chain
        self.vault = vault
        self.local_log = local_log
        self.wallets = wallets
        self.folder = folder
        self.settings = settings
        self._build_core()
        self._build_keys(update_service_wallet)
        self._build_record_index()
        self._build_records()
        self._build_inbox()
        self._build_apps()
        self._build_eraser()
        self._build_fhir()
        self._build_hl7v2()
        self._build_staff_sign_in()
        self._build_replicas()
        self._build_supply()
        self._build_rebuild()
        self._build_notifications()
        self._build_consumers()

    def _build_core(self) -> None:
        self.database = self.vault.database
        self.database.follow(self.chain.header, self.chain.tip)
        self.shared = SharedState(self.chain, self.database, self.vault.derive(b"shared state"))
        self.changes = Changes(self.database, self.folder.parent)
        self.failures = Failures(self.database, self.chain)
        self.chain.registry.register(self.failures)
        self.followers = Followers()
        self.search_executor = FairExecutor(self.takes_turns)
        self._indexing_changed = asyncio.Event()  # An index has advanced, or a request needs it to.

    def _build_keys(self, update_service_wallet: UpdateWallet) -> None:
        chain = self.chain
        self.keyring = Keyring(chain, self.vault)
        self.key_rotator = KeyRotator(chain, self.vault, self.keyring)
        self.service_keys = ServiceKeys(chain, update_service_wallet)
        self.inheritance = Inheritance(chain)
        self.granter = KeyGranter(chain, self.keyring)
        self.share_granter = ShareGranter(chain, self.keyring)
        self.splitter = KeySplitter(chain, self.keyring)

    def _build_record_index(self) -> None:
        chain = self.chain
        systems = self.settings.patient_systems
        self.record_index = RecordIndex(chain, self.vault, self.keyring, self.settings.time_zone)
        self.persons = self.record_index.persons
        self.names = OutsideNames(chain, self.vault, self.record_index, systems)
        self.known_patients = KnownPatients(chain, self.persons, systems)
        self.used_keys = UsedKeys(chain, self.vault)
        self.index_status = self._index_status(
            FIRST_LIVE, RecordIndexUpdater.name, MessageHistory.name, OutsideNames.name
        )
        self.record_index.on_own_hidden = self.index_status.note_missed_write
        self.index_updater = RecordIndexUpdater(
            self.record_index,
            chain,
            chain.member,
            self.index_status.awaited_height,
            self._indexing_changed,
        )
        """Adds committed records to the record index, independently of the other consumers."""

    def _build_records(self) -> None:
        chain = self.chain
        self.reader = AuditedReader(chain, self.keyring, self.local_log)
        self.deferred = DeferredAccesses(chain, self.local_log)
        self.fence = Fence(chain, self.index_status)
        self.writer = RecordWriter(
            chain,
            self.vault,
            self.keyring,
            self.key_rotator,
            self.fence,
            self.wallets,
            self.persons.categories,
            self.record_index.type_of,
        )
        self.repairs = PatientRepairs(
            chain, self.vault, self.persons, self.reader, self.writer, self.record_index.type_of
        )
        self.identity_feeds = set(self.settings.identity_feeds)

    def _build_inbox(self) -> None:
        chain = self.chain
        names = InboxNames(chain, self.record_index, self.names, self.settings.patient_systems)
        self.inbox = Inbox(chain, self.vault, names, self.changes, self.shared)
        self.names.on_lost = self.inbox.note_loss
        self.message_history = MessageHistory(
            chain, self.vault, self.inbox, self.used_keys, self.shared
        )

    def _build_apps(self) -> None:
        async def patient_id_of(consent: bytes, *, may_open: bool) -> bytes:
            return await patient_id(self.resources, consent, may_open=may_open)  # Built later.

        self.connections = Connections(
            self.database, self.changes, self.chain, self.folder.parent, patient_id_of, self.shared
        )

    def _build_eraser(self) -> None:
        stores = (
            self.inbox,
            self.record_index,
            self.key_rotator.expiry,
            self.message_history,
            self.connections,
        )
        self.eraser = Eraser(
            self.chain,
            self.database,
            self.names,
            [store.forget for store in stores],
            self.has_former_database,
            self.indexed,
            self.shared,
        )
        self.names.is_remembered_elsewhere = self.eraser.is_done_somewhere

    def _build_fhir(self) -> None:
        chain = self.chain
        self.resources: ResourceStore = ResourceStore(
            retry_secrets=RetrySecrets(chain.random),
            users=NamedUsers(self.database, self.vault.derive_for_ids(USER_IDS_KEY), self.shared),
            chain=chain,
            fence=self.fence,
            vault=self.vault,
            keyring=self.keyring,
            reader=self.reader,
            writer=self.writer,
            persons=self.persons,
            names=self.names,
            known_patients=self.known_patients,
            record_index=self.record_index,
            inbox=self.inbox,
            shared=self.shared,
            used_keys=self.used_keys,
            index_status=self.index_status,
            write_indexer=WriteIndexer(chain, self.record_index, self.used_keys, self.index_status),
            search_executor=self.search_executor,
            time_zone=self.settings.time_zone,
            category_rules=self.settings.category_rules,
        )
        self.eraser.add_forget_hook(lambda *_: self.resources.forget_unfinished_writes())
        self.exports = Exports(chain.clock)
        self.inbox_flags = InboxFlags(self.resources)
        self.overdue_entries = OverdueEntries(self.chain, self.inbox)

    def _build_hl7v2(self) -> None:
        self.intake = Intake(self.resources, self.message_history, self.repairs)
        self.hl7v2_traffic: Traffic | None = None
        """What the HL7 v2 senders have sent, if the node has a port for them."""

    def _build_staff_sign_in(self) -> None:
        self.staff_names = StaffNames(
            self.folder.parent / STAFF_FILE,
            SharedMap(self.database, STAFF_NAMESPACE, self.shared),
            self.connections.apps.current,
            self.resources.users,
        )
        self.staff_sessions: StaffSessions | None = None
        if (oidc := self.settings.oidc) is not None:
            id_key = self.vault.derive_for_ids(STAFF_IDS_KEY)
            id_source = IdSource(self.folder.parent, oidc)
            has_staff = any(leased_staff(self.chain.state, self.chain.member))
            id_source.check(has_staff=has_staff)
            if has_staff:
                id_source.record()
            self.staff_sessions = StaffSessions(
                oidc, self.chain, self.staff_names, id_key, id_source, self.shared
            )

    def _build_replicas(self) -> None:
        self.replicas = Replicas(
            chain=self.chain,
            vault=self.vault,
            shared=self.shared,
            fence=self.fence,
            eraser=self.eraser,
            inbox=self.inbox,
            works=self._works,
            directory=Directory(self.folder.parent),
            settings_hash=self.settings.common_hash,
        )

    def _build_supply(self) -> None:
        self.supply = Supply(
            self.chain,
            self.vault,
            self.keyring,
            self.writer,
            self.search_executor,
            self.settings.epcis,
            inbox=self.inbox,
            shared=self.shared,
        )
        self.event_index_status = self._index_status(EVENTS_FIRST_LIVE, self.supply.indexer.name)
        self.recall_watch = RecallWatch(
            self.resources, self.supply.load, self.supply.products.key, self.settings.recall_check_s
        )

    def _build_rebuild(self) -> None:
        events = self.supply.indexer
        self.rebuild = Rebuild(
            self.chain,
            self.database,
            self.record_index,
            self.index_status,
            events.rebuild,
            lambda: events.progress.indexed,
        )

    def _build_notifications(self) -> None:
        proxy = self.settings.proxy
        hosts = self.settings.subscription_hosts
        self.subscriptions = FhirSubscriptions(self.resources, self.failures, hosts)
        self.eraser.add_forget_hook(self.subscriptions.forget)
        self.subscriptions.webhooks.proxy = proxy
        self.supply.subscriptions.webhooks.proxy = proxy
        url = self.settings.patient_webhook
        self._webhook = None if url is None else PatientWebhook(self.chain, url, proxy)

    def _build_consumers(self) -> None:
        self._consumers: list[BlockConsumer] = [
            self.service_keys,
            self.granter,
            self.key_rotator,
            self.key_rotator.expiry,
            KeyResealer(self.chain, self.keyring, self.key_rotator),
            self.inheritance,
            self.eraser,
            Withdrawals(self.resources),
            self.repairs,
            ReaderIntroducer(self.chain, self.staff_names, self.shared),
            Answerer(self.resources, self.settings.patient_systems),
            self.recall_watch,
        ]

    def build_followers(self) -> list[Follower]:
        """Returns the followers that deliver blocks to the consumers, indexes and webhook."""
        chain, vault, failures = self.chain, self.vault, self.failures
        for_itself = (self.service_keys, self.eraser, self.recall_watch)
        duties = [consumer.name for consumer in self._consumers if consumer not in for_itself]
        indexes: list[BlockConsumer] = [
            self.index_updater,
            self.supply.indexer,
            self.message_history,
            self.names,
        ]
        followers = [
            Follower(chain, vault, self._consumers, failures, duties=duties),
            Follower(chain, vault, indexes, failures, LAG_S, self._indexing_changed),
        ]
        if (webhook := self._webhook) is not None:
            followers.append(Follower(chain, vault, [webhook], failures, duties=[webhook.name]))
        return followers

    def _index_status(self, first_live: str, *consumers: str) -> IndexStatus:
        indexed = partial(self.followers.expedited_height, consumers)
        return IndexStatus(self.chain, self.database, indexed, first_live, self._indexing_changed)

    # What one service asks about several others.

    def _works(self) -> bool:
        """Returns whether this gateway can do its member's duties now."""
        chain = self.chain
        is_up_to_date = chain.can_commit() and not self.index_status.is_behind()
        has_keys = chain.may_send() and chain.has_organization_key()
        return is_up_to_date and has_keys and self.database.problem is None

    def takes_turns(self) -> bool:
        """Returns whether the event loop should wait for short steps. Waits for a database server
        should overlap instead, and a node that lacks blocks needs the loop to catch up."""
        return self.database.engine == "sqlite" and not self.chain.is_behind()

    async def indexed(self) -> None:
        """Waits until the record index reaches the current tip. Raises `Busy` on timeout."""
        await self.index_status.wait_until_current(by_patient=True)

    def has_former_database(self) -> bool:
        return self.database.engine != "sqlite" and any(self.folder.glob(f"{DATABASE_FILE}*"))

    @property
    def webhook_problem(self) -> str | None:
        """Why patients are not notified, if they should be."""
        return None if self._webhook is None else self._webhook.problem
