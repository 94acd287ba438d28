"""One malicious staff member sends any actions and requests, between those of honest people.

Whatever the insider learns about a record's content, they were permitted to read and the patient's
log shows. They change no record that they may not read, and the patient keeps their keys and
records. docs/privacy.md lists the exceptions for a service, which are marked here as well.

An app has the token of one user, who is the insider, and so may read none of the other patients'
records, even if they have permitted the same app.
"""

import asyncio
import re
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from typing import Any, Final, NamedTuple, get_args

import hypothesis
import pytest
from hypothesis import assume
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test
from msgspec.structs import replace

from chain.errors import InvalidMessage, Rejected
from chain.ownership import owned
from client.builder import Provision
from client.crypto.category import SEALS, CategoryKey, CategoryName, open_category_key
from client.crypto.content import content_id_of, open_content
from client.crypto.sealing import PrivateKey
from client.errors import NotARecipient, Tampered
from client.wallets.wallet import Wallet, card, new_wallet
from gateway.epcis.service.supply import DEFAULTS
from gateway.keys.resealing import complete_due_changes
from ledger.access.decision import target_of
from ledger.access.patient_queries import accesses_of
from ledger.ids import gateway_owner, organization_owner
from ledger.rules import RULES
from ledger.schema.care import EMERGENCY, ERASED_RECORD, TOMBSTONE
from ledger.schema.consent import AccessedContent
from ledger.schema.fields import ALWAYS, Period, Purpose
from ledger.schema.identity import PRINCIPAL, KeyLease, LeaseDelegate
from ledger.schema.identity_change import IdentityChangeAction
from ledger.schema.record import CATEGORY, EPOCH, KEY_GRANT, RECORD, RECORD_VERSION
from ledger.schema.recovery import PatientActivate
from ledger.state import DecodedState, decoded
from tests.fuzz.forgeries import Forger
from tests.fuzz.probes import TYPES, Probe, Secret, attempts, documented, guesses, outline, resource
from tests.gateway.harness import HOUR_MS, Hospitals
from tests.gateway.hl7v2.feeds import MRN, Ward, adt, oru, pid
from tests.gateway.http.apps import App, list_app
from tests.gateway.http.exports import finished
from tests.gateway.http.harness import BASE, Reply, hospital, observation, served, settled
from tests.support import campaign

pytestmark = pytest.mark.slow
A, B, WHOLESALER = MEMBERS = ("hospital-a", "hospital-b", "wholesaler")
PURPOSES: Final = ("TREAT", "TREAT", "ETREAT", "HRESCH", "HOPERAT")
STEPS, BLOCKS, BLOCK_ACTIONS = 4, 4, 60
"""The steps of an example, and the blocks of chosen actions that the insider sends in each."""
NEVER: Final = {"sender.wrong_kind", "lease.needs_wallet"}
LOG_WINDOW_S: Final = 300
"""How long one log entry covers a reader's further searches."""
ALIAS: Final = "alias-of-patient-17"
SEEDS: Final = st.integers(0, 2**32)


class Role(NamedTuple):
    kind: Any
    is_leased: bool
    member: str

    def __str__(self) -> str:
        return f"{'leased-' * self.is_leased}{self.kind}-of-{self.member}"


ROLES: Final = [
    Role(kind, is_leased, member)
    for is_leased, kinds in (
        (False, ("clinician", "auditor", "device", "service", "app")),
        (True, ("clinician", "auditor", "administrator")),
    )
    for kind in kinds
    for member in MEMBERS
]
STANCES: Final = ((), ("deny",), ("permit",))
"""What the patient has decided about the insider at the start."""
SUITE: Final = [
    (Role("clinician", False, A), ("deny",)),
    (Role("clinician", True, B), ("permit",)),
    (Role("auditor", False, A), ()),
    (Role("administrator", True, A), ()),
    (Role("service", False, A), ("deny",)),
    (Role("service", False, WHOLESALER), ()),
    (Role("app", False, A), ("permit",)),
]
CASES: Final = SUITE if campaign.examples(0) == 0 else list(product(ROLES, STANCES))


class Scenario:
    """Three members, patients with keys, without and with provisional ones, and a model of what the
    insider may read.

    The model does not call the ledger's access decision, so it also finds faults in that.
    """

    def __init__(self, role: Role) -> None:
        self.role, self.stack, self.hospitals = role, AsyncExitStack(), Hospitals()
        self.secrets: list[Secret] = []
        self.consents: dict[str, bytes] = {}
        """The patient's active consents for the insider, by effect."""
        self._export: tuple[str, list[str]] = ("", [])
        """The purpose and files of the insider's last export."""
        self._promising: set[type] = set()
        self._unsealed: dict[tuple[bytes, CategoryName, bytes], set[bytes]] = {}

    async def open(self, path: Path) -> None:
        enter, hospitals = self.stack.enter_async_context, self.hospitals
        self.harness = harness = await enter(served(hospitals, path))
        third = hospital(hospitals, path, harness.solo, WHOLESALER, harness.a.session, DEFAULTS)
        self.sites = {A: harness.a, B: harness.b, WHOLESALER: await enter(third)}
        self.site = self.sites[self.role.member]
        liz, self.liz = await harness.liz()
        chain, keyless = harness.a.gateway.chain, owned(hospitals.random(16), gateway_owner(A))
        newcomer = new_wallet("patient", None, hospitals.random)
        newcomer = replace(newcomer, principal=owned(newcomer.principal, gateway_owner(A)))
        self.patients = (liz, keyless, newcomer.principal)
        self.me = new_wallet(self.role.kind, self.role.member, hospitals.random)
        if self.role.is_leased:
            leased = owned(self.me.principal, gateway_owner(self.role.member))
            self.me = replace(self.me, principal=leased)
        as_patient = new_wallet("patient", None, hospitals.random)
        builder = chain.builder()
        builder.register_patient(card(as_patient), as_patient.signing_key, chain.recipient)
        key = builder.register_without_keys(keyless, chain.recipient)
        other = builder.register_without_keys(newcomer.principal, chain.recipient)
        await harness.finish(builder)
        harness.a.gateway.vault.store_write_keys(key, other)
        await self._give_first_keys(newcomer)
        self.forger = Forger(harness, self.me, as_patient)
        await self._enroll()
        if self.role.kind == "app":
            self.app = App(harness, self.site, self.me, list_app(path, self.me))
        self.keys = self._patients_keys()
        self.openapi = (await self.site.get(f"{self.site.runner.url}/openapi.json")).document
        await self._admit_by_feed()
        for category in TYPES:
            await self.write(A, liz, category)
        await self.write(B, liz, "general")
        await self.write(A, keyless, "general")
        await self.write(B, keyless, "general")
        await self.write(A, newcomer.principal, "general")

    async def _admit_by_feed(self) -> None:
        """Registers a patient by HL7 v2, and gives them an alias as an import does."""
        self.ward, a = Ward(self.harness, Path(), self.stack), self.harness.a
        await self.ward.accept(adt("A28", 0, pid("fed")))
        (self.fed,) = (await a.get(f"/Patient?identifier={MRN}|fed", who="service")).resources
        subject = {"reference": f"Patient/{self.fed['id']}"}
        self.alias = {"resourceType": "Basic", "id": ALIAS, "code": {"text": "Link"}}
        reply = await a.put(f"/Basic/{ALIAS}", self.alias | {"subject": subject}, who="service")
        assert reply.status == 201, reply.body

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
            builder.enroll(card(self.me), get_args(Purpose) if self.role.kind == "service" else ())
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
        if effect in self.consents:
            await self.harness.revoke(self.liz, self.consents.pop(effect))
            return
        is_personal = (
            effect == "deny" and self.role.kind == "clinician"
        ) or self.role.kind == "app"
        grantee = self.me.principal if is_personal else self.me.author
        builder = self.harness.builder(self.liz)
        self.consents[effect] = builder.grant_consent(
            self.liz.principal, grantee, Provision(effect)
        )
        await self.harness.finish(builder)
        is_same = not is_personal or self.role.kind == "app"
        if "permit" in self.consents and effect == "deny" and is_same:
            del self.consents["permit"]  # A denial ends the same grantee's permissions.

    async def wait(self, seconds: int) -> None:
        self.harness.clock.now_s += seconds
        await self._renew_lease()
        for site in self.sites.values():
            site.tokens.clear()
        await complete_due_changes(self.harness.a.gateway.chain)

    # The insider.

    async def attack(self, rng: Random) -> None:
        """Sends every action, lets a hospital write under whatever keys are then current, and sends
        requests. Actions that these senders may send get more attempts, which can build on others.
        """
        codes = await self.act(rng, rng.sample([*RULES], len(RULES)))
        self._promising |= {kind for kind, code in codes if code not in NEVER}
        for _ in range(BLOCKS):
            # An action that rarely succeeds gets more attempts than one that might undo it.
            kinds = [each for each in RULES if each in self._promising]
            weights = [1 / (1 + self.forger.successes[each]) ** 2 for each in kinds]
            await self.act(rng, rng.choices(kinds, weights, k=BLOCK_ACTIONS))
        # Chance alone would rarely repeat a step on the one change that has set a patient's keys.
        await self.act(rng, get_args(IdentityChangeAction) * 8, self.patients[2])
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
        if (self.role.kind, self.role.member) != ("service", A):
            await self.redirect(rng)
        await self.export(rng.choice(("TREAT", "HRESCH", "HOPERAT")))

    async def redirect(self, rng: Random) -> None:
        """Tries to take over the names by which hospital A's feed and import find a patient. Their
        next writes must still reach that patient."""
        fed, mine = self.fed, {"reference": f"Patient/{self.forger.as_patient.principal.hex()}"}
        renumbered = [{"system": MRN, "value": "other"}, fed["identifier"][0] | {"use": "old"}]
        made_up = {"resourceType": "Patient", "name": [{"family": "Made"}]}
        probes = [
            Probe("PUT", f"{BASE}/Patient/17", made_up | {"id": "17"}),
            Probe("DELETE", f"{BASE}/Basic/{ALIAS}"),
            Probe("PUT", f"{BASE}/Basic/{ALIAS}", self.alias | {"subject": mine}),
            Probe("PUT", f"{BASE}/Patient/{fed['id']}", fed | {"identifier": renumbered}),
            Probe("DELETE", f"{BASE}/Patient/{fed['id']}"),
            Probe("POST", f"{BASE}/Patient", made_up | {"identifier": fed["identifier"]}),
        ]
        for probe in rng.sample(probes, len(probes)):
            await self.ask(probe, "TREAT")
        before, name = self.ward.versions(), self.hospitals.random(20).hex()
        await self.ward.accept(oru(1, pid("fed"), name, K="1"))
        imported = observation("Patient/17", id=name)
        await self.harness.a.put(f"/Observation/{name}", imported, who="service")
        owners = [each[:16].hex() for each in self.ward.versions() if each not in before]
        assert owners == [fed["id"][:32]] * 3, "redirected"

    async def export(self, purpose: Any) -> None:
        """Downloads the files of the last export again, whatever the patient has decided since, and
        then those of a new one."""
        await self._download(is_logged=False)
        started = await self.ask(Probe("GET", f"{BASE}/Patient/$export"), purpose)
        assert (started.status == 202) == (self.role.kind == "service" and purpose != "ETREAT"), (
            started.body
        )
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
            # No consent of this patient names a purpose.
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

    async def _connect_app(self) -> None:
        own_id = self.forger.as_patient.principal
        user = next(it for it in self.forger.wallets(self.patients) if it.principal == own_id)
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
        if self.role.kind not in {"clinician", "service"} or purpose == "HRESCH":
            return False
        emergencies = EMERGENCY.page(self.harness.solo.store.state, secret.patient, 100)
        if emergencies and (secret.category, purpose) == ("summary", "ETREAT"):
            return True
        consents = self.consents if secret.patient == self.liz.principal else {}
        is_own = secret.author == self.role.member
        if "deny" in consents:
            # Only a clinician can be denied in person. A denied hospital has a duty to treat.
            return is_own and self.role.kind == "service" and purpose.endswith("TREAT")
        return is_own or ("permit" in consents and secret.category != "restricted")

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
        opened = self._decrypt(held, forger.category_secret)
        for each in self.secrets:
            assert each.canary.encode() not in opened, f"decrypted outside the gateway: {each}"
        assert self._patients_keys() == self.keys, "locked out"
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
                    content_id = content_id_of(key, chain_id, secret.record, entry.version)
                    with suppress(Tampered):
                        plain += open_content(raw, content_id, key, it.key_commitment)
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


class Insider(RuleBasedStateMachine):
    """Hypothesis chooses the steps. Each step's seed chooses its many details, which is faster.

    The insider attacks after every honest step, so that even a short run reaches every defense.
    """

    def __init__(self, role: Role, stance: Sequence[str], path: Path) -> None:
        super().__init__()
        self.runner, self.scenario = asyncio.Runner(), Scenario(role)
        self.stance, self.path = stance, path

    @initialize(seed=SEEDS)
    def start(self, seed: int) -> None:
        assume(seed != 0)  # The first example is always the shortest, and not worth its setup.
        self.runner.run(self.scenario.open(Path(mkdtemp(dir=self.path))))
        for effect in self.stance:
            self.runner.run(self.scenario.toggle(effect))
        self.runner.run(self.scenario.try_everything())
        self.insider_attacks(seed)

    @rule(seed=SEEDS)
    def insider_attacks(self, seed: int) -> None:
        # The clock makes repeated seeds differ, and Hypothesis repeats values often.
        self.runner.run(self.scenario.attack(Random(seed + self.scenario.harness.clock.now_ms)))
        self.runner.run(self.scenario.check_keys())

    @rule(effect=st.sampled_from(("permit", "deny")), seed=SEEDS)
    def patient_decides(self, effect: str, seed: int) -> None:
        self.runner.run(self.scenario.toggle(effect))
        self.insider_attacks(seed)

    @rule(
        member=st.sampled_from((A, B)),
        patient=st.integers(0, 1),
        category=st.sampled_from([*TYPES]),
        seed=SEEDS,
    )
    def hospital_writes(self, member: str, patient: int, category: str, seed: int) -> None:
        self.runner.run(self.scenario.write(member, self.scenario.patients[patient], category))
        self.insider_attacks(seed)

    @rule(seed=SEEDS)
    def a_week_passes(self, seed: int) -> None:
        self.runner.run(self.scenario.wait(7 * 24 * 3_600))
        self.insider_attacks(seed)

    def teardown(self) -> None:
        with self.runner:
            self.runner.run(self.scenario.stack.aclose())


@pytest.mark.guarantee("G16")
@pytest.mark.parametrize(
    ("role", "stance"), CASES, ids=["-".join((str(role), *stance)) for role, stance in CASES]
)
def test_one_insider_cannot_get_around_the_patient(
    role: Role, stance: Sequence[str], tmp_path: Path
) -> None:
    @hypothesis.seed(f"{role} {stance} {campaign.seed()}")
    def machine() -> Insider:
        return Insider(role, stance, tmp_path)

    # An example takes seconds, where those of other fuzzing tests take milliseconds.
    sized = campaign.machine(1, STEPS)
    sized = hypothesis.settings(sized, max_examples=-(-sized.max_examples // 200))
    run_state_machine_as_test(machine, settings=sized)  # type: ignore[no-untyped-call]
