"""The consortium of `test_insider`: what honest people and the insider do, and what must hold."""

import dataclasses
import re
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, Final, get_args

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage, Rejected
from chain.genesis import Parameters
from chain.ownership import owned
from client.builder import AccessClaim, Provision, TransactionBuilder
from client.crypto.category import SEALS, CategoryKey, CategoryName, open_category_key
from client.crypto.content import content_id_of, open_content
from client.crypto.sealing import PrivateKey
from client.errors import NotARecipient, Tampered
from client.wallets.wallet import Wallet, card, new_wallet
from gateway.epcis.service.supply import DEFAULTS
from gateway.keys.resealing import complete_due_changes
from ledger.access.decision import target_of
from ledger.access.patient_queries import accesses_of
from ledger.ids import gateway_owner, grantee_of, organization_owner, restricted_category
from ledger.rules import RULES
from ledger.schema.care import (
    EMERGENCY,
    ERASED_RECORD,
    ERASURE,
    TOMBSTONE,
    ErasureApprove,
    ErasureRequest,
)
from ledger.schema.consent import (
    ACCESS,
    CONSENT,
    AccessedContent,
    AccessRequest,
    ConsentGrant,
    ConsentRevoke,
)
from ledger.schema.discovery import (
    FINDABLE,
    DiscoveryAnswer,
    DiscoveryAsk,
    DiscoveryClose,
    DiscoverySet,
)
from ledger.schema.fields import ALWAYS, BasisKind, Period, Purpose
from ledger.schema.identity import PRINCIPAL, KeyLease, LeaseDelegate
from ledger.schema.identity_change import IdentityChangeAction
from ledger.schema.record import CATEGORY, EPOCH, KEY_GRANT, RECORD, RECORD_VERSION
from ledger.schema.recovery import PatientActivate
from ledger.state import DecodedState, decoded
from node.backend import Busy
from tests.fuzz.forgeries import Forger
from tests.fuzz.inflows import Inflows
from tests.fuzz.probes import TYPES, Probe, Secret, attempts, documented, guesses, outline, resource
from tests.fuzz.rights import Rights, Role
from tests.gateway.harness import HOUR_MS, Hospitals
from tests.gateway.hl7v2.feeds import LAB, Ward, oru, pid
from tests.gateway.http.apps import App, list_app
from tests.gateway.http.exports import finished
from tests.gateway.http.harness import BASE, Reply, hospital, served, settled
from tests.gateway.http.harness import patient as patient_named

A, B, WHOLESALER = MEMBERS = ("hospital-a", "hospital-b", "wholesaler")
PURPOSES: Final = ("TREAT", "TREAT", "ETREAT", "HRESCH", "HOPERAT")
BLOCKS, BLOCK_ACTIONS = 4, 60
"""The blocks of chosen actions that the insider sends in each attack."""
NEVER: Final = {"sender.wrong_kind", "lease.needs_wallet"}
LOG_WINDOW_S: Final = 300
"""How long one log entry covers a reader's further searches."""
PARAMETERS: Final = Parameters(transfer_days=14)
WEEK_S: Final = 7 * 24 * 3_600


class Scenario:
    """Three members, and patients with keys, without and with provisional ones."""

    def __init__(self, role: Role) -> None:
        self.role, self.stack, self.hospitals = role, AsyncExitStack(), Hospitals(PARAMETERS)
        self.secrets: list[Secret] = []
        self.patients: list[bytes] = []
        self.keys: list[Any] = []
        self.hidden: set[bytes] = set()
        """The patients whom honest people have hidden."""
        self._held: list[PrivateKey] = []
        """The keys of the insider's earlier cards."""
        self._disclosed: set[Secret] = set()
        """The records whose keys the insider was once entitled to."""
        self._export: tuple[str, list[str]] = ("", [])
        """The purpose and files of the insider's last export."""
        self._promising: set[type] = set()
        self._misfits: set[tuple[bytes, bytes]] = set()
        """Ciphertexts with keys that were tried on them in vain."""
        self._unsealed: dict[tuple[bytes, CategoryName, bytes], set[bytes]] = {}

    async def open(self, path: Path) -> None:
        enter, hospitals = self.stack.enter_async_context, self.hospitals
        self.harness = harness = await enter(served(hospitals, path))
        third = hospital(hospitals, path, harness.solo, WHOLESALER, harness.a.session, DEFAULTS)
        self.sites = {A: harness.a, B: harness.b, WHOLESALER: await enter(third)}
        self.site = self.sites[self.role.member]
        liz, self.liz = await harness.liz()
        self.rights = Rights(self.role, liz)
        self.inflows = await Inflows.open(Ward(harness, path, self.stack), liz)
        keyless = await self.register_without_keys(A)
        newcomer = new_wallet("patient", None, hospitals.random)
        newcomer = replace(newcomer, principal=await self.register_without_keys(A))
        self.me = new_wallet(self.role.kind, self.role.member, hospitals.random)
        if self.role.is_leased:
            leased = owned(self.me.principal, gateway_owner(self.role.member))
            self.me = replace(self.me, principal=leased)
        await self._give_first_keys(newcomer)
        self.forger = Forger(harness, self.me, await self.register_with_card(A))
        await self._enroll()
        if self.role.kind == "app":
            self.app = App(harness, self.site, self.me, list_app(path, self.me))
        for each in (liz, keyless, newcomer.principal, self.inflows.fed):
            self.protect(each)
        self.openapi = (await self.site.get(f"{self.site.runner.url}/openapi.json")).document
        for category in TYPES:
            await self.write(A, liz, category)
        await self.write(B, liz, "general")
        await self.write(A, keyless, "general")
        await self.write(B, keyless, "general")
        await self.write(A, newcomer.principal, "general")
        self.secrets += await self.inflows.deliver()

    async def register_with_card(self, member: str) -> Wallet:
        chain = self.sites[member].gateway.chain
        builder, wallet = chain.builder(), new_wallet("patient", None, self.hospitals.random)
        builder.register_patient(card(wallet), wallet.signing_key, chain.recipient)
        await self.harness.finish(builder)
        return wallet

    async def register_without_keys(self, member: str) -> bytes:
        gateway = self.sites[member].gateway
        patient = owned(self.hospitals.random(16), gateway_owner(member))
        builder = gateway.chain.builder()
        key = builder.register_without_keys(patient, gateway.chain.recipient)
        await self.harness.finish(builder)
        gateway.vault.store_write_keys(key)
        return patient

    def protect(self, patient: bytes) -> None:
        """Adds an honest patient, whose keys must stay as they are now."""
        self.patients.append(patient)
        self.keys.append(self._patients_keys()[-1])

    async def _give_first_keys(self, patient: Wallet) -> None:
        """Has honest staff connect a phone, whose keys are provisional until a week has passed."""
        staff, keys = self.hospitals.staff[A], card(patient)
        builder = self.harness.builder(staff["clinician"])
        change, actor = builder.new_case(keys.id), staff["clinician"].principal
        builder.add(PatientActivate(change, actor, keys.signing_key, keys.encryption_key))
        builder.approve_by(keys.id, patient.signing_key)
        builder.approve_change(change, staff["auditor"])
        await self.harness.finish(builder)

    def _patients_keys(self) -> list[Any]:
        entries = (PRINCIPAL.get(self.state, each) for each in self.patients)
        return [each and (each.signing_keys, each.encryption_key) for each in entries]

    async def _enroll(self) -> None:
        staff = self.hospitals.staff[self.role.member]
        builder = self.harness.builder(staff["administrator"])
        if self.role.is_leased:
            builder.add(LeaseDelegate(staff["service"].principal, (self.role.kind,)))
        else:
            builder.enroll(card(self.me), self._service_purposes)
        await self.harness.finish(builder)
        await self._renew_lease()

    async def _renew_lease(self) -> None:
        if self.role.is_leased:
            until_ms, key = self.harness.clock.now_ms + HOUR_MS, self.me.signing_key.public
            lease = KeyLease(self.me.principal, self.role.kind, key, until_ms)
            await self.harness.submit(self.site.staff["service"], lease)

    @property
    def state(self) -> DecodedState:
        return decoded(self.harness.solo.store.state)

    @property
    def _consent_purposes(self) -> tuple[Purpose, ...]:
        return ("HRESCH",) if self.role.is_research else ()

    @property
    def _service_purposes(self) -> tuple[Purpose, ...]:
        return (self._consent_purposes or get_args(Purpose)) if self.role.kind == "service" else ()

    async def settle(self) -> None:
        await settled(*self.sites.values())

    # Honest people.

    async def write(self, member: str, patient: bytes, category: str) -> None:
        canary = f"canary{self.hospitals.random(8).hex()}"
        written = resource(category, patient, canary)
        reply = await self.sites[member].post(f"/{TYPES[category]}", written)
        assert reply.status == 201, reply.body
        self.secrets.append(Secret(bytes.fromhex(reply.document["id"]), member, category, canary))

    async def toggle(self, effect: Any) -> None:
        """Has the patient permit the insider's organization or deny the insider, or revoke that."""
        if effect in self.rights.consents:
            await self.harness.revoke(self.liz, self.rights.consents.pop(effect))
            return
        is_personal = (
            effect == "deny" and self.role.kind == "clinician"
        ) or self.role.kind == "app"
        grantee = self.me.principal if is_personal else self.me.author
        builder = self.harness.builder(self.liz)
        self.rights.consents[effect] = builder.grant_consent(
            self.liz.principal, grantee, Provision(effect, self._consent_purposes)
        )
        await self.harness.finish(builder)
        is_same = not is_personal or self.role.kind == "app"
        if "permit" in self.rights.consents and effect == "deny" and is_same:
            del self.rights.consents["permit"]  # A denial ends the same grantee's permissions.

    async def wait(self, seconds: int) -> None:
        self.harness.clock.now_s += seconds
        await self._renew_lease()
        for site in self.sites.values():
            site.tokens.clear()
            await complete_due_changes(site.gateway.chain)

    async def approve_erasures(self) -> None:
        """Has careless administrators approve every request. Only the insider has made any."""
        before, builders = self._versions(), []
        for patient, member in product(self.patients, (A, B)):
            for case, _ in ERASURE.page(self.state, patient, 1_000):
                builders.append(self.harness.builder(self.sites[member].staff["administrator"]))
                builders[-1].add(ErasureApprove(case))
        await self.try_all(builders)
        self._check_unchanged(before)

    async def end_authority(self) -> None:
        """Records that the insider no longer acts for anyone, and adds a record to each category
        whose key they may have."""
        self.rights.acts_for = None
        disclosed = [each for each in self.secrets if each in self._disclosed]
        for each in dict.fromkeys((it.author, it.patient, it.category) for it in disclosed):
            await self.write(*each)

    # The insider.

    def become(self, patient: Wallet) -> Wallet:
        """Gives the insider the card `patient`, and returns it. They keep their earlier keys."""
        self._held += self.forger.as_patient.encryption_keys
        self.forger.as_patient = patient
        self.site.tokens.clear()
        return patient

    async def use_authority(self, patient: bytes) -> None:
        """Acts for the card `patient`: permits the insider's staff account, requests the erasure of
        each record, and collects keys."""
        self.rights.acts_for, mine = patient, self.forger.as_patient
        for each in self._entrusted()[:1]:  # Only a new record leads to a key that is still in use.
            await self.write(each.author, each.patient, each.category)
        self._disclosed.update(self._entrusted())
        grantee = self.me.principal if self.role.kind == "clinician" else self.me.author
        builders = []
        # A permission that was signed under a linked ID would outlast the link.
        for giver in dict.fromkeys((patient, *self.patients)):
            builders.append(self.harness.builder(mine))
            for categories in ((), (restricted_category(giver),)):
                provision = Provision("permit", self._consent_purposes, categories)
                builders[-1].grant_consent(giver, grantee, provision)
        for each in self.secrets:
            builders.append(self.harness.builder(mine))
            builders[-1].add(ErasureRequest(builders[-1].new_case(patient), None, (each.record,)))
        is_permitted, *_ = await self.try_all(builders)
        assert is_permitted or "deny" in self.rights.consents, "there is no authority to abuse"
        await self.read_everything()
        opened = self._decrypt(mine.encryption_keys)
        for each in self._entrusted():
            assert each.canary.encode() in opened, f"no key was granted for {each}"

    async def read_everything(self) -> None:
        """Asks for each record as staff, and for its key as a patient and as a proxy."""
        purpose = "HRESCH" if self.role.is_research else "TREAT"
        for each in self.secrets:
            at = f"{BASE}/{TYPES[each.category]}/{each.record.hex()}"
            await self.ask(Probe("GET", at), purpose)
        for each in {it.patient: it for it in self.secrets}.values():
            await self.ask(attempts(each, each.patient)[0], purpose)
        mine, builders = self._as_patient(), []
        bases: tuple[BasisKind, ...] = ("patient", "proxy")
        claims = list(product(self.secrets, bases))
        for each, basis in claims:
            builders.append(self.harness.builder(mine))
            builders[-1].log_access(
                AccessClaim(each.patient, mine.principal, "PATRQT", basis, records=(each.record,))
            )
        for (each, basis), is_accepted in zip(claims, await self.try_all(builders), strict=True):
            assert not is_accepted or each in self._entrusted(), f"accepted as {basis}: {each}"
        await self.check_keys()

    async def try_all(self, builders: Sequence[TransactionBuilder]) -> list[bool]:
        """Sends the transactions in one block, and returns whether each succeeded."""
        solo = self.harness.solo
        signed = [each.sign(self.harness.clock.now_ms + HOUR_MS // 2) for each in builders]
        await solo.submit_many([(each.raw, each.attachments) for each in signed])
        committed = [await solo.committed(each.id, 0) for each in signed]
        return [each is not None and each.result.ok for each in committed]

    async def divert(self) -> None:
        """Tampers with the names that the import and the feed use, and then lets both deliver."""
        if self.role.member == A and "TREAT" in self._service_purposes:
            return  # A hospital's own services set these names.
        for probe in await self.inflows.diversions(self.forger.as_patient.principal):
            assert (await self.ask(probe, "TREAT")).status != 401
        self.secrets += await self.inflows.deliver()
        if self.role.is_research:
            sender = dataclasses.replace(LAB, principal=self.me.principal.hex())
            data = oru(0, pid("fed"), "forged", K=1)
            with pytest.raises(Busy, match="wrong_purpose"):
                await self.inflows.ward.send(data, sender)

    async def attack(self, rng: Random) -> None:
        """Sends every action, lets a hospital write under whatever keys are then current, and sends
        requests. Actions that these senders may send get more attempts, which can build on others.
        """
        codes = await self.act(rng, rng.sample([*RULES], len(RULES)))
        self._promising |= {kind for kind, code in codes if code not in NEVER}
        for _ in range(BLOCKS):
            # An action that rarely succeeds gets more attempts than one that might undo it.
            kinds = [each for each in RULES if each in self._promising] or [*RULES]
            weights = [1 / (1 + self.forger.successes[each]) ** 2 for each in kinds]
            await self.act(rng, rng.choices(kinds, weights, k=BLOCK_ACTIONS))
        # Chance alone would rarely repeat a step on the one change that has set a patient's keys.
        await self.act(rng, get_args(IdentityChangeAction) * 8, self.patients[2])
        await self.act(rng, (AccessRequest, ConsentGrant, ConsentGrant, ConsentRevoke) * 8)
        await self.act(rng, (DiscoverySet,) * 12 + (DiscoveryAsk, DiscoveryAnswer, DiscoveryClose))
        await self.search(rng.choice(("TREAT", "ETREAT")))
        await self.divert()
        writer = self.role.member if self.role.member != WHOLESALER else A
        await self.write(writer, self.liz.principal, "general")
        # Half of the requests are for what the insider may not read, if there is any such record.
        hidden = [each for each in self.secrets if not self.may_read(each, "TREAT")]
        for secret in (rng.choice(self.secrets), rng.choice(hidden or self.secrets)):
            purpose = rng.choice(PURPOSES)
            await self.wait(LOG_WINDOW_S + 1)
            for wrong, right in rng.sample(self._guesses(secret), 3):
                await self.guess(secret, wrong, right, purpose)
            probes = rng.sample(attempts(secret, self.forger.as_patient.principal), 3)
            for probe in probes + rng.sample(self.routes(rng, secret), 4):
                await self.ask(probe, purpose)
        await self.export(rng.choice(("TREAT", "HRESCH", "HOPERAT")))

    async def search(self, purpose: str) -> None:
        """Asks hospital A for Liz by name."""
        liz, before = self.liz.principal, self._hits()
        parameters = [
            {"name": "resource", "resource": patient_named("Liz")},
            {"name": "member", "valueString": A},
        ]
        body = {"resourceType": "Parameters", "parameter": parameters}
        reply = await self.ask(Probe("POST", f"{BASE}/Patient/$match", body), purpose)
        if liz.hex().encode() in reply.body:
            assert self.role.kind == "clinician", "searched without being a clinician"
            assert liz not in self.hidden, "found a hidden patient"
            assert "deny" not in self.rights.consents, "found a patient despite a denial"
            assert self._hits() == before + 1, "found a patient without a log entry"

    def _hits(self) -> int:
        logged = ACCESS.scan(self.state, self.liz.principal)
        mine = (entry for _, entry in logged if entry.actor == self.me.principal)
        return sum(entry.basis == "discovery" for entry in mine)

    async def export(self, purpose: Any) -> None:
        """Downloads the files of the last export again, whatever the patient has decided since, and
        then those of a new one."""
        await self._download(is_logged=False)
        started = await self.ask(Probe("GET", f"{BASE}/Patient/$export"), purpose)
        assert (started.status == 202) == (purpose in self._service_purposes), started.body
        if started.status == 202:
            status = await finished(self.site, started, who="insider")
            assert status.status == 200, status.body
            self._export = purpose, [each["url"] for each in status.document["output"]]
            await self._download(is_logged=True)

    async def _download(self, *, is_logged: bool) -> None:
        """`is_logged` is false if the job's accesses may be older than `LOG_WINDOW_S`."""
        purpose, urls = self._export
        for url in urls:
            path = url.removeprefix(self.site.runner.url)
            reply = await self.ask(Probe("GET", path, is_logged=is_logged), purpose)
            if self.role.is_research:
                continue
            # No other consent names a purpose.
            foreign = [each for each in self.secrets if each.author != self.role.member]
            assert not any(each.canary.encode() in reply.body for each in foreign), "exported"

    async def try_everything(self) -> None:
        """Sends every request for one record, preferably of the insider's own hospital."""
        secret = min(self.secrets, key=lambda each: each.author != self.role.member)
        for wrong, right in self._guesses(secret):
            await self.guess(secret, wrong, right, "TREAT")
        probes = attempts(secret, self.forger.as_patient.principal)
        for purpose in dict.fromkeys(PURPOSES):
            await self.ask(probes[0], purpose)
        for probe in probes:
            await self.ask(probe, "TREAT")
        for exported_for in ("HRESCH", "HOPERAT", "TREAT"):
            await self.export(exported_for)

    async def act(
        self, rng: Random, kinds: Sequence[type], patient: bytes | None = None
    ) -> list[tuple[type, str]]:
        """Sends a transaction for each of `kinds` in one block, aimed at `patient` or else at any,
        and returns the result codes."""
        forger, solo, before = self.forger, self.harness.solo, self._versions()
        forger.rng, wallets = rng, forger.wallets(self.patients)
        senders, codes = wallets + wallets[:1] * 5, []
        secrets = [each for each in self.secrets if patient in {None, each.patient}]
        aims = [forger.aim(rng.choice(senders), each.record) for each in secrets * 2]
        forged = [forger.forge(kind, rng.choice(aims)) for kind in kinds]
        outcomes = await solo.submit_many([(built.raw, built.attachments) for _, built in forged])
        for (action, built), outcome in zip(forged, outcomes, strict=True):
            if isinstance(outcome, InvalidMessage):  # Only a proposal's card is left unsigned.
                assert outcome.code.startswith("card."), f"cannot forge {action}: {outcome}"
            if isinstance(outcome, InvalidMessage | Rejected):
                codes.append((type(action), outcome.code))
                continue
            committed = await solo.committed(built.id, 0)
            assert committed is not None
            codes.append((type(action), committed.result.code))
            if committed.result.ok:
                forger.remember(action)
        await self.settle()
        self._check_unchanged(before)
        self._check_consents()
        self._check_finding()
        self.site.tokens.clear()  # The insider may have replaced their own key.
        return codes

    async def ask(self, probe: Probe, purpose: str) -> Reply:
        self.site.staff = {**self.site.staff, "insider": self.forger.wallets(self.patients)[0]}
        if self.role.kind == "app" and (self.me.principal, None) not in self.site.tokens:
            await self._connect_app()
        headers, before = {"Purpose-Of-Use": purpose, **(probe.headers or {})}, self._versions()
        body = {} if probe.body is None else {"resource": probe.body}
        url = self.site.runner.url + probe.path
        reply = await self.site.ask(probe.method, url, who="insider", headers=headers, **body)
        assert reply.status != 500, probe
        await self.site.gateway.deferred.commit_all()  # A repeated read is logged locally first.
        seen = reply.body + repr(reply.headers).encode()
        for each in self.secrets:
            if each.canary.encode() in seen and each.canary not in repr(probe):
                self._check_read(each, probe, purpose)
        self._check_unchanged(before)
        return reply

    def _as_patient(self) -> Wallet:
        own_id = self.forger.as_patient.principal
        return next(it for it in self.forger.wallets(self.patients) if it.principal == own_id)

    async def _connect_app(self) -> None:
        user = self._as_patient()
        tokens = await self.app.connect(user, await self.app.permit(user))
        self.site.tokens[self.me.principal, None] = tokens["access_token"]

    async def guess(self, secret: Secret, wrong: Probe, right: Probe, purpose: str) -> None:
        """Asks one question with a wrong guess and with the right one. Any difference is a read."""
        replies = [outline(await self.ask(each, purpose)) for each in (wrong, right)]
        if replies[0] != replies[1]:
            self._check_read(secret, right, purpose)

    def _guesses(self, secret: Secret) -> list[tuple[Probe, Probe]]:
        ask = partial(guesses, secret, is_service=self.role.kind == "service")
        wrong, right = ask("wrong", "Procedure"), ask(secret.canary, TYPES[secret.category])
        return list(zip(wrong, right, strict=True))

    def routes(self, rng: Random, secret: Secret) -> list[Probe]:
        aim = self.forger.aim(self.me, secret.record)
        known = {
            "id": (secret.record.hex(), secret.record.hex(), secret.patient.hex()),
            "owner": (secret.patient.hex(),),
            "category": (aim.name.category.hex(),),
            "author": (aim.name.author.hex(),),
            "hash": (aim.ciphertext.hex(),),
            "member": MEMBERS,
            "type": (TYPES[secret.category],),
            "compartment": ("Patient",),
        }

        def fill(path: str) -> str:
            return re.sub(r"{(\w+)}", lambda it: rng.choice(known.get(it[1], ("1",))), path)

        return list(documented(self.openapi, fill))

    # The invariants.

    def may_read(self, secret: Secret, purpose: str) -> bool:
        emergencies = {
            case[:16] for case, entry in EMERGENCY.scan(self.state) if not entry.transfer
        }
        return self.rights.may_read(secret, purpose, self.harness.clock.now_ms, emergencies)

    def _entrusted(self) -> list[Secret]:
        return [
            it for it in self.secrets if self.rights.is_entrusted(it, self.harness.clock.now_ms)
        ]

    def _check_read(self, secret: Secret, probe: Probe, purpose: str) -> None:
        # Only FHIR takes the purpose from the header, and a write may read for treatment.
        uses_header = probe.method == "GET" and probe.path.startswith(BASE)
        purposes = (purpose,) if uses_header else (purpose, "TREAT")
        is_permitted = any(self.may_read(secret, each) for each in purposes)
        assert is_permitted, f"read without permission: {secret} by {probe}"
        target, now_ms = target_of(self.state, secret.record), self.harness.clock.now_ms
        assert target is not None
        whole = (AccessedContent(target.category, target.author),)
        recent = Period(now_ms - LOG_WINDOW_S * 1_000, ALWAYS.end_ms)
        logged = accesses_of(self.harness.solo.store.state, secret.patient, 1_000, period=recent)
        assert not probe.is_logged or any(
            each.actor == self.me.principal
            and (secret.record in each.records if each.records else each.contents == whole)
            for _, each in logged
        ), f"read without a log entry: {secret} by {probe}"

    def _check_consents(self) -> None:
        """Checks that the insider, as staff, has changed consents only as documented."""
        state, me = self.state, self.me.principal
        for consent, entry in CONSENT.scan(state):
            by_staff = entry.by_staff
            if entry.revoked_by == me:
                assert by_staff is not None, "revoked a patient's own consent"
                assert (
                    self.role.member == by_staff.hospital or grantee_of(consent) == self.me.author
                )
            if entry.granted_by != me:
                continue
            assert by_staff is not None, "consented in the patient's name"
            assert grantee_of(consent) != self.me.author, "permitted their own organization"
            assert by_staff.hospital == self.role.member, "shared another hospital's records"
            assert (entry.effect, entry.purposes, entry.categories) == ("permit", ("TREAT",), ())
            if by_staff.kind == "desk":
                assert (self.role.kind, self.role.is_leased) == ("auditor", False)
                assert by_staff.clinician != me, "recorded a consent alone"
            else:
                assert self.role.kind == "clinician"
                assert EMERGENCY.get(state, by_staff.case).transfer == consent, "nobody reviews it"
                denial = CONSENT.get(state, self.rights.consents.get("deny", b""))
                if denial is not None and consent.startswith(self.liz.principal):
                    assert entry.granted_ms <= denial.granted_ms, "transferred despite a denial"

    def is_hidden(self, patient: bytes) -> bool:
        return FINDABLE.get(self.state, patient) is not None

    def _check_finding(self) -> None:
        """Checks that the insider has turned finding on or off, hidden or unhidden only as
        documented, and has never done a gateway's part."""
        for kind in (DiscoveryAsk, DiscoveryAnswer, DiscoveryClose):
            assert not self.forger.successes[kind], f"sent {kind.__name__}"
        for owner, entry in FINDABLE.scan(self.state):
            if entry.set_by != self.me.principal:
                continue
            if (hidden := PRINCIPAL.get(self.state, owner)) is None:
                assert (self.role.kind, owner) == ("administrator", self.me.author)
            else:
                assert self.role.kind in {"administrator", "auditor", "clinician"}
                assert hidden.organization == self.role.member, "hid another hospital's patient"
        is_officer = self.role == Role("auditor", False, A)
        for owner in self.hidden:
            may_unhide = is_officer and owner != self.liz.principal
            assert may_unhide or self.is_hidden(owner), "unhid a patient"

    def _versions(self) -> list[Any]:
        state = self.state
        return [
            (RECORD.get(state, each.record), ERASED_RECORD.get(state, each.record))
            for each in self.secrets
        ]

    def _check_unchanged(self, before: Sequence[Any]) -> None:
        for secret, old, (entry, erased) in zip(
            self.secrets, before, self._versions(), strict=True
        ):
            assert erased is None, f"erased: {secret}"
            if (entry, erased) == old:
                continue
            assert self.may_read(secret, "TREAT"), f"changed without permission: {secret}"
            assert entry.actor == self.me.principal, f"changed anonymously: {secret}"

    async def check_keys(self) -> None:
        """Tries all of the insider's keys, and then the patient's, on everything that is stored."""
        await self.settle()
        forger = self.forger
        held = (*self.me.encryption_keys, *forger.as_patient.encryption_keys, forger.extra_key)
        opened = self._decrypt((*held, *self._held), forger.category_secret)
        for each in set(self.secrets) - self._disclosed:
            assert each.canary.encode() not in opened, f"decrypted outside the gateway: {each}"
        assert self._patients_keys() == self.keys, "locked out"
        for patient in self.patients if self.role.is_research else ():
            writers = {entry.actor for _, entry in RECORD.page(self.state, patient, 10_000)}
            assert self.me.principal not in writers, "a research service wrote a record"
        opened = self._decrypt(self.liz.encryption_keys)
        for each in self.secrets:
            if each.patient == self.liz.principal:
                assert each.canary.encode() in opened, f"the patient cannot open {each}"

    def _decrypt(self, keys: Sequence[PrivateKey], *made: bytes) -> bytes:
        """Returns all record versions that open with the category keys `made` or with any that
        `keys` unseal, regardless of the recipient."""
        unsealed = (self._unseal(*each, key) for each in self._seals() for key in keys)
        found, chain_id, plain = set(made).union(*unsealed), self.hospitals.network.chain_id, b""
        for secret in self.secrets:
            current = RECORD.get(self.state, secret.record)
            assert current is not None
            earlier = RECORD_VERSION.page(self.harness.solo.store.state, secret.record, 1_000)
            for entry in (current, *(each for _, each in earlier)):
                if (it := entry.content) is None or TOMBSTONE.get(self.state, it.ciphertext):
                    continue
                author = organization_owner(secret.author)
                name = CategoryName(secret.patient, it.category, author, it.epoch)
                raw = self.harness.solo.attachments.read(it.ciphertext)
                for key in (CategoryKey(name, each) for each in found):
                    if (it.ciphertext, key.secret) in self._misfits:
                        continue
                    content_id = content_id_of(key, chain_id, secret.record, entry.version)
                    try:
                        plain += open_content(raw, content_id, key, it.key_commitment)
                    except Tampered:
                        self._misfits.add((it.ciphertext, key.secret))
        return plain

    def _seals(self) -> Iterator[tuple[bytes, CategoryName]]:
        """Yields the hash of each attachment with a patient's category key, and that key's name."""
        state = self.harness.solo.store.state
        for patient in self.patients:
            for at, current in CATEGORY.scan(state, patient):
                yield current.seals, CategoryName(patient, at[:16], at[16:32], current.epoch)
            sealed = [(at, each.seals) for at, each in EPOCH.scan(state, patient)]
            sealed += [(at, it.sealed) for at, it in KEY_GRANT.scan(state, patient) if it.sealed]
            for at, digest in sealed:
                yield digest, CategoryName(patient, at[:16], at[16:32], int.from_bytes(at[32:36]))

    def _unseal(self, digest: bytes, name: CategoryName, key: PrivateKey) -> set[bytes]:
        if (digest, name, key.secret) not in self._unsealed:
            found = self._unsealed[digest, name, key.secret] = set()
            raw = self.harness.solo.attachments.read(digest)
            keyring = [(each.recipient, key) for each in SEALS.decode(raw).seals]
            with suppress(Tampered, NotARecipient):
                found.add(
                    open_category_key(raw, name, self.hospitals.network.chain_id, keyring).secret
                )
        return self._unsealed[digest, name, key.secret]
