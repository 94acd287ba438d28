"""Signs and checks the recovery statement that continues a chain without a quorum (ADR 0056).

The statement is a checkpoint whose block the survivors compute and sign offline. Each signer adds
that block to its vote record, and then neither votes nor signs another statement up to its height.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from chain.block import BLOCK, BLOCK_BYTES_MAX, Block, Header
from chain.certificate import COMMIT, RECOVERY_VIEW, Certificate, Commit, Seal, check_certificate
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.keys import Domain, SigningKey, payload, verify
from chain.lineage import Checkpoint, LineageStep, Recovery, recovered
from chain.transaction import Approval
from chain.validators import ValidatorSet
from client.genesis_file import MemberList
from consensus.messages import PreparedCertificate
from consensus.votes import VOTE_RECORD, VoteRecord
from ledger import queries
from ledger.governance.queries import suspended_members
from ledger.prepare import prepare
from ledger.state import decoded
from ledger.switch import is_switching
from node.blocks.authentication import check_prepared
from node.blocks.execution import Executor, InvalidBlock
from node.operator.errors import InvalidCheckpoint, InvalidStatement, RecoveryRefused
from node.validators.sets import check_store
from storage.protocols import Store
from storage.votes import StoredVotes, VoteStore


class Adopted(Record, frozen=True):
    """A block that a survivor had prepared when the quorum was lost. The lost validators may have
    committed it, so the recovery statement adopts it: the chain continues after this block."""

    block: Block
    prepared: PreparedCertificate
    certificate: Certificate


_SIGNED_HELP: Final = 'see "Complete a mistaken recovery" in docs/reference/lost-quorum.md'
_ADOPTED: Final = Codec[Adopted](Adopted, name="adopted", bytes_max=BLOCK_BYTES_MAX + (1 << 20))


class _Parent(NamedTuple):
    """The parent of the block that a recovery statement adds: its header, the validator set for the
    next height, and its state writes if it is not committed yet."""

    header: Header
    validators: ValidatorSet
    writes: dict[bytes, bytes | None]


def adopted_by(statement: MemberList) -> Adopted | None:
    """Returns the prepared but uncommitted block that a recovery statement keeps on the chain, if
    any. Raises `InvalidStatement` if that block is malformed."""
    try:
        return None if statement.adopted is None else _ADOPTED.decode(statement.adopted)
    except InvalidMessage as error:
        raise InvalidStatement(
            f"the adopted block is malformed: {error.code}", origin=error
        ) from None


def last_committed(statement: MemberList) -> tuple[int, bytes]:
    """Returns the height and hash of the last block that the signers of a recovery statement had
    committed."""
    adopted = adopted_by(statement)
    first = statement.checkpoint.header if adopted is None else adopted.block.header
    return first.height - 1, first.parent_hash


def record_seal(votes: VoteStore, statement: MemberList) -> None:
    """Durably notes in a stopped node's vote record that the node has signed `statement`. Call this
    before the result of `Survivor.sign` leaves the process. Raises `OSError` if the write fails."""
    stored = votes.load()
    record = replace(_record_in(stored), sealed=statement.checkpoint.header)
    votes.save(VOTE_RECORD.encode(record), stored.blocks)


def _record_in(votes: StoredVotes) -> VoteRecord:
    return VoteRecord(0, 0) if votes.record is None else VOTE_RECORD.decode(votes.record)


class Survivor:
    """Drafts, signs and checks recovery statements for the stopped node `me`, without changing its
    chain or vote record. The methods raise `RecoveryRefused` or `InvalidStatement`."""

    def __init__(self, me: str, genesis: Genesis, store: Store, votes: StoredVotes) -> None:
        tip = store.tip()
        assert tip is not None, "the store has no genesis block"
        self._me = me
        self._genesis = genesis
        self._store = store
        self._votes = votes
        self._record = _record_in(votes)
        self._tip = _Parent(tip.header, queries.validators(store.state), {})
        self._executor = Executor(genesis, store)

    def draft(self, gone: Collection[str], saved: MemberList | None, now_ms: int) -> MemberList:
        """Returns an unsigned recovery statement that declares the validators in `gone` lost. If
        this node has prepared a block, the chain continues after that block.

        `saved` is the member list in the node directory, which records any earlier recoveries.
        """
        adopted, prepared = None, self._prepared
        if prepared is not None:
            block = BLOCK.decode(self._votes.blocks[prepared.block_hash])
            adopted = Adopted(block, prepared, _unsigned(block.header))
        parent = self._parent(adopted)
        if unknown := set(gone) - {*self._tip.validators.members, *parent.validators.members}:
            raise InvalidStatement(f"not a validator: {', '.join(sorted(unknown))}")
        survivors = tuple(member for member in parent.validators.members if member not in gone)
        if unable := sorted(set(survivors) & set(suspended_members(self._store.state))):
            raise InvalidStatement(
                f"a suspended member has no active administrator to sign: {', '.join(unable)}",
                fix="declare it gone too",
            )
        # A signer cannot sign another block, so it must be able to draft the same one again.
        sealed = self._record.sealed_from(self._height + 1)
        time_ms = now_ms if sealed is None else sealed.timestamp_ms
        recovery = Recovery(replace(parent.header, timestamp_ms=time_ms), survivors, ())
        header = self._execute(parent, recovery)
        earlier = () if saved is None else saved.checkpoint.recoveries
        recoveries = (*earlier, replace(recovery, header=header))
        checkpoint = Checkpoint(self._genesis.hash, header, _unsigned(header), (), recoveries)
        return self._statement(checkpoint, adopted, parent)

    def sign(
        self,
        draft: MemberList,
        keys: Sequence[SigningKey],
        administrator: tuple[bytes, SigningKey],
        now_ms: int,
    ) -> MemberList:
        """Returns the recovery statement `draft` with two more signatures: by one of the node's
        consensus `keys`, and by an `administrator`, given as (principal ID, signing key). Pass the
        result to `record_seal` before anyone else can see it."""
        checkpoint, adopted, (principal, key) = draft.checkpoint, adopted_by(draft), administrator
        *earlier, recovery = checkpoint.recoveries
        if self._me not in recovery.survivors:
            raise InvalidStatement(f"the statement does not name {self._me} as a survivor")
        signature = key.sign(self._genesis.hash, Domain.RECOVERY, recovery.header.hash)
        others = (approval for approval in recovery.approvals if approval.principal != principal)
        recovery = replace(
            recovery, approvals=(*others, Approval(principal, key.public, signature))
        )
        self._check_record()
        self._check_seal(recovery.header)
        parent = self._check(draft, recovery)
        steps = [step.certificate for step in self._store.lineage_steps(self._height + 1)]
        if any(step.is_recovery and step.block_hash not in recovered(checkpoint) for step in steps):
            fix = "install the earlier statement on the node that starts the new one"
            raise InvalidStatement("the statement omits an earlier recovery", fix=fix)
        # Block time never goes back, so a date in the future would end consents early.
        drift_ms = queries.parameters(self._store.state).timestamp_drift_ms_max
        if recovery.header.timestamp_ms > max(now_ms + drift_ms, parent.header.timestamp_ms + 1):
            raise InvalidStatement("the statement is dated later than this machine's clock")
        if adopted is not None and self._me in self._tip.validators:
            sealed = self._seal(adopted.block.header, adopted.certificate, self._tip, keys)
            adopted = replace(adopted, certificate=sealed)
        sealed = self._seal(recovery.header, checkpoint.certificate, parent, keys)
        signed = replace(checkpoint, certificate=sealed, recoveries=(*earlier, recovery))
        statement = self._statement(signed, adopted, parent)
        try:
            statement.checkpoint.check_recoveries()
        except InvalidMessage:
            raise InvalidStatement("the statement cites an unknown earlier recovery") from None
        return statement

    def blocks_of(self, statement: MemberList) -> list[tuple[Block, Certificate]]:
        """Returns the blocks that this node must commit to install a verified recovery statement,
        with their certificates.

        There are none if `statement` is an ordinary checkpoint, if the node already has them, or if
        the node lacks earlier blocks too and will fetch them all from peers.
        """
        checkpoint, adopted = statement.checkpoint, adopted_by(statement)
        own = [
            recovery for recovery in checkpoint.recoveries if recovery.header == checkpoint.header
        ]
        if not own or not last_committed(statement)[0] <= self._height < checkpoint.header.height:
            return []
        blocks = [(Block(checkpoint.header, ()), checkpoint.certificate)]
        # After a crash between the two blocks, the adopted one is already committed.
        if adopted is None or self._tip.header == adopted.block.header:
            self._check(replace(statement, adopted=None), own[0])
            return blocks
        self._check(statement, own[0])
        certificate, validators = adopted.certificate, self._tip.validators
        try:
            check_certificate(certificate, validators, self._genesis.hash, recovered(checkpoint))
        except InvalidMessage as error:
            raise InvalidStatement(
                f"the adopted block is not signed: {error.code}", origin=error
            ) from None
        if replace(certificate, seals=()) != _unsigned(adopted.block.header):
            raise InvalidStatement("the adopted block has another block's certificate")
        return [(adopted.block, certificate), *blocks]

    def check_history(self, checkpoint: Checkpoint) -> None:
        """Raises `RecoveryRefused` if this node has committed a block that contradicts the
        `checkpoint` of a recovery statement."""
        try:
            check_store(self._store, checkpoint)
        except InvalidCheckpoint:
            raise RecoveryRefused(
                f"this node's chain, which ends at block {self._height}, contradicts the statement",
                fix=(
                    "keep data/ and attachments/, which may be the only copy of acknowledged "
                    "records, and tell the signers before they install the statement"
                ),
            ) from None

    @property
    def is_switching(self) -> bool:
        """Whether the next block is the first one after the retired rules."""
        return is_switching(decoded(self._store.state))

    @property
    def _height(self) -> int:
        return self._tip.header.height

    def _check(self, statement: MemberList, recovery: Recovery) -> _Parent:
        """Checks that a recovery statement continues from this node's tip, and discards no block
        that this node has prepared. Returns the parent of the block that the statement adds.
        `recovery` is the part of the statement that defines the added block."""
        if statement.checkpoint.genesis_hash != self._genesis.hash:
            raise InvalidStatement("the statement is for another network")
        height, block_hash = last_committed(statement)
        if (height, block_hash) != (self._height, self._tip.header.hash):
            raise RecoveryRefused(
                f"the statement continues from block {height}:{block_hash.hex()}, but this node's "
                f"last block is {self._height}:{self._tip.header.hash.hex()}"
            )
        adopted = adopted_by(statement)
        # Every quorum includes a survivor, so a committed block is in some survivor's vote record.
        prepared = self._prepared if self._me in recovery.survivors else None
        if prepared is not None and self._could_lose(prepared, statement.checkpoint, adopted):
            raise RecoveryRefused(
                f"this node has prepared block {height + 1} in view {prepared.view}, which is "
                "later than the statement's last block"
            )
        parent = self._parent(adopted)
        if not self._execute(parent, recovery) == recovery.header == statement.checkpoint.header:
            raise InvalidStatement("the statement's block differs from what this node computes")
        return parent

    def _could_lose(
        self, prepared: PreparedCertificate, checkpoint: Checkpoint, adopted: Adopted | None
    ) -> bool:
        """Returns whether a quorum could decide the `prepared` block, although the statement with
        this `checkpoint` and `adopted` block discards it."""
        header, seals = checkpoint.header, checkpoint.certificate.seals
        if adopted is not None:
            header, seals = adopted.block.header, adopted.certificate.seals
            if prepared.block_hash == header.hash or prepared.view <= adopted.prepared.view:
                return False
        # Prepares that earlier signers had sent can make this node prepare after they have signed.
        # They will never send a Commit, so only the remaining validators could decide the block.
        signed = payload(self._genesis.hash, Domain.RECOVERY, _sealed_bytes(header))
        validators = self._tip.validators
        signatures = {
            seal.validator: seal.signature for seal in seals if seal.validator != self._me
        }
        silent = sum(
            validator.member in signatures
            and verify(validator.public_key, signatures[validator.member], signed)
            for validator in validators
        )
        return validators.n - silent >= validators.quorum

    def _check_record(self) -> None:
        """Raises `RecoveryRefused` if the vote record is lost or ahead of the stored chain, because
        the last block that this node prepared is then unknown."""
        if self._votes.condition != "ok":
            raise RecoveryRefused(
                f"this node's vote record is {self._votes.condition}, so it may have prepared a "
                "block that it no longer knows",
                fix="if losing that block is acceptable, run medlock votes accept-loss --dir DIR",
            )
        if self._record.height > self._height + 1:
            raise RecoveryRefused(
                f"this node has voted at height {self._record.height}, but its last block is only "
                f"{self._height}"
            )

    def _check_seal(self, header: Header) -> None:
        """Raises `RecoveryRefused` if this node has signed a statement for an undecided height, and
        `header` is not that statement's block."""
        sealed = self._record.sealed_from(self._height + 1)
        if sealed is not None and sealed != header:
            raise RecoveryRefused(
                f"this node has already signed the statement {sealed.height}:{sealed.hash.hex()}",
                why="two statements for one height could fork the chain",
                fix=f"complete that statement; {_SIGNED_HELP}",
            )

    @property
    def _prepared(self) -> PreparedCertificate | None:
        return self._record.prepared if self._record.height == self._height + 1 else None

    def _parent(self, adopted: Adopted | None) -> _Parent:
        if adopted is None:
            return self._tip
        (tip, validators, _), block = self._tip, adopted.block
        parameters = queries.parameters(self._store.state)
        try:
            # Only a quorum's Prepares show that the transactions' signatures were verified.
            check_prepared(block, adopted.prepared, validators, self._genesis.hash)
            prepared = [prepare(raw, parameters) for raw in block.transactions]
            executed = self._executor.replay(tip, validators, block, prepared)
        except (InvalidMessage, InvalidBlock) as error:
            raise InvalidStatement(f"the adopted block is invalid: {error.code}") from None
        return _Parent(block.header, executed.validators, dict(executed.writes))

    def _execute(self, parent: _Parent, recovery: Recovery) -> Header:
        header, validators, writes = parent
        try:
            return self._executor.recover(header, validators, recovery, writes).block.header
        except InvalidMessage as error:
            raise InvalidStatement(
                f"the statement is invalid: {error.cause or error.code}", origin=error
            ) from None

    def _seal(
        self, header: Header, so_far: Certificate, parent: _Parent, keys: Sequence[SigningKey]
    ) -> Certificate:
        """Signs the `header` of a block that a recovery statement adds or adopts after `parent`,
        with this node's current key among `keys`. Returns a certificate with that signature and
        those in `so_far`."""
        key = next((key for key in keys if key.public == parent.validators.key(self._me)), None)
        if key is None:
            fix = "restore keys/node.keys from the latest backup"
            raise RecoveryRefused("this node lacks its current consensus key", fix=fix)
        signed = _sealed_bytes(header)
        seals = {seal.validator: seal for seal in so_far.seals}
        seals[self._me] = Seal(self._me, key.sign(self._genesis.hash, Domain.RECOVERY, signed))
        return replace(
            _unsigned(header), seals=tuple(seals[validator] for validator in sorted(seals))
        )

    def _statement(
        self, checkpoint: Checkpoint, adopted: Adopted | None, parent: _Parent
    ) -> MemberList:
        """Builds a recovery statement from `checkpoint`, adding the lineage and the member list
        from this node's store. `parent` is the `adopted` block, if any, or else the tip."""
        lineage = self._store.lineage_steps(self._height + 1)
        if adopted is not None and parent.validators != self._tip.validators:
            lineage += (
                LineageStep(parent.header, adopted.certificate, parent.validators.encode()),
            )
        raw = None if adopted is None else _ADOPTED.encode(adopted)
        members = queries.members(self._store.state)
        return MemberList(replace(checkpoint, lineage=lineage), members, raw)


def _sealed_bytes(header: Header) -> bytes:
    return COMMIT.encode(Commit(header.height, RECOVERY_VIEW, header.hash))


def _unsigned(header: Header) -> Certificate:
    return Certificate(header.height, RECOVERY_VIEW, header.hash, ())


def check_peers(
    seen: Mapping[str, Any],
    me: str,
    statement: MemberList | None,
    gone: Collection[str] = (),
    *,
    installing: bool = False,
) -> None:
    """Raises `RecoveryRefused` if what a running node knows about its peers rules out a recovery
    statement, for example because a quorum is reachable or a peer has a later block.

    `seen` is the response of `GET /v1/consensus`. If `statement` is None, checks the statement that
    the node `me` would draft to declare the members in `gone` lost. If `installing`, validators
    that have already installed the statement are ignored.
    """
    reached = {
        validator["member"]: validator for validator in seen["validators"] if validator["connected"]
    }
    codes = {reason["code"] for reason in seen["reasons"]}
    if installing and "quorum.recovered" in codes:
        # Validators that have installed the statement are no longer at this node's height.
        reached = {
            member: validator
            for member, validator in reached.items()
            if validator["height"] == seen["height"]
        }
    if statement is None:
        height = seen["height"]
    else:
        height, _ = last_committed(statement)
        gone = reached.keys() - {me, *statement.checkpoint.recoveries[-1].survivors}
    is_first = statement is None and "votes.sealed" not in codes
    if len(reached) >= seen["quorum"]:
        raise RecoveryRefused(
            f"this node can reach a quorum: {', '.join(reached)}",
            fix="run medlock why-stalled, and remove lost validators by vote"
            if is_first
            else _SIGNED_HELP,
        )
    for member, voter in reached.items():
        if member in gone:
            fix = "use --gone only for members whose nodes will never run again"
            raise RecoveryRefused(
                f"{member} is not gone: its node is running", fix=fix if is_first else _SIGNED_HELP
            )
        if (voter["height"] or 0) > height:
            raise RecoveryRefused(f"{member} has committed a block after block {height}")
    if is_first:
        _check_signers(
            [validator for validator in seen["validators"] if validator["member"] not in gone],
            me,
            height,
        )


def _check_signers(survivors: Sequence[Mapping[str, Any]], me: str, height: int) -> None:
    """Raises `RecoveryRefused` unless all `survivors` seem able to sign the statement that `me`
    would draft after block `height`. Once `me` has signed, it cannot draft another one."""
    view = next(
        (survivor["prepared_view"] for survivor in survivors if survivor["member"] == me), None
    )
    for voter in survivors:
        member, prepared = voter["member"], voter["prepared_view"]
        if member != me and not (voter["connected"] and voter["height"] == height):
            raise RecoveryRefused(
                f"{member} must sign too, but its node has not reported block {height}",
                fix="start its node and let it catch up, or pass --gone for it",
            )
        if prepared is not None and (view is None or view < prepared):
            raise RecoveryRefused(
                f"{member} has prepared block {height + 1} in view {prepared}, which is later than "
                "the statement's last block"
            )
