"""Errors that stop a command. Each says what went wrong, why, and how to fix it.

Their numbers, codes and exit codes are stable, because scripts and runbooks use them.
"""

# ruff: noqa: N818 - named after the condition, like `Rejected` and `Busy`

import os
from collections.abc import Mapping
from enum import IntEnum
from pathlib import Path
from shlex import quote
from typing import Final

from chain.errors import Kind, MedlockError
from storage.errors import StoreBusy, StoreExists, StoreProblem

DEBUG_VARIABLE: Final = "MEDLOCK_DEBUG"
"""The environment variable that makes an unexpected error print its full traceback."""


class Exit(IntEnum):
    """Exit codes of the process."""

    OK = 0
    CHECK_FAILED = 1
    USAGE = 2
    CONFIG = 3
    UNREACHABLE = 4
    DENIED = 5
    NO_QUORUM = 6
    INTEGRITY = 7
    INTERRUPTED = 130


class OperatorError(MedlockError):
    """Base class for errors that the person running the command can act on.

    Subclasses define the default messages, which the arguments override, and the `number` under
    which the documentation lists them. An error that rewords another one, its `origin`, keeps that
    error's code and field.
    """

    number: str
    why: str
    is_private = True
    details: Mapping[str, object] = frozendict()
    """Extra fields to include when a command prints this error as JSON (`--json`)."""

    def __init__(
        self,
        cause: str | None = None,
        *,
        why: str | None = None,
        fix: str | None = None,
        origin: MedlockError | None = None,
    ) -> None:
        source = origin or self
        super().__init__(source.code, cause or "", fix or "", source.field)
        self.why = why or self.why
        self.exit_code = Exit(self.kind.exit_code)

    def __str__(self) -> str:
        return f"[{self.number}] {self.cause}"

    def document(self) -> dict[str, object]:
        """Returns the error as the JSON object that a command prints with `--json`."""
        names = ("code", "field", "number", "cause", "why", "fix", "exit_code")
        return {"error": {name: getattr(self, name) for name in names} | dict(self.details)}


class NotANodeDirectory(OperatorError):
    number, code, kind = "E001", "directory.not_a_node", Kind.MISCONFIGURED
    cause = "not a node directory"
    why = "a node needs the node.toml and keys/ that `medlock init` creates"
    fix = "check --dir, or run medlock init --org NAME --role ROLE --dir DIR"


class UnreadableConfig(OperatorError):
    number, code, kind = "E002", "config.unreadable", Kind.MISCONFIGURED
    cause = "cannot read the configuration file"
    why = "node.toml must be a valid TOML 1.0 file"
    fix = "correct the reported line; see configs/node.toml for an example"


class UnknownSetting(OperatorError):
    number, code, kind = "E003", "config.unknown_setting", Kind.MISCONFIGURED
    cause = "unknown configuration key"
    why = "unknown keys are rejected because they are usually typos"
    fix = "run medlock config show --dir DIR to list the valid keys"


class InvalidSetting(OperatorError):
    number, code, kind = "E004", "config.invalid_setting", Kind.MISCONFIGURED
    cause = "invalid configuration value"
    why = "the value does not have the type or range that the setting requires"
    fix = "correct the value; medlock config show --origin shows where it is set"


class DevelopmentOnlySetting(OperatorError):
    number, code, kind = "E005", "config.development_only", Kind.MISCONFIGURED
    cause = "a development setting is used on a production node"
    why = "clock offsets, added latency and cut links are for tests and endanger a real network"
    fix = "remove the setting; use development = true only on a disposable node"


class InvalidGenesis(OperatorError):
    number, code, kind = "E006", "genesis.unusable", Kind.MISCONFIGURED
    cause = "the genesis file is missing or invalid"
    why = "every node in a network must start from the same genesis file"
    fix = (
        "get genesis.json from a member, copy it into the directory, and compare the fingerprint "
        "that medlock genesis show prints with theirs"
    )


class GenesisMismatch(OperatorError):
    number, code, kind = "E007", "genesis.other_keys", Kind.MISCONFIGURED
    cause = "the genesis file does not match the keys in this directory"
    why = "a node must belong to a member of the consortium"
    fix = "use the genesis.json of this organization's consortium"


class AlreadyExists(OperatorError):
    number, code, kind = "E008", "directory.not_empty", Kind.MISCONFIGURED
    cause = "the directory is not empty"
    why = "Medlock never overwrites keys"
    fix = "choose another --dir, or move this directory away"


class KeysUnavailable(OperatorError):
    number, code, kind = "E009", "keys.locked", Kind.MISCONFIGURED
    cause = "cannot unlock the keys"
    why = "the keys are encrypted with a passphrase"
    fix = "set keys.passphrase_file or keys.passphrase_command in node.toml"


class InsecurePermissions(OperatorError):
    number, code, kind = "E010", "file.not_private", Kind.MISCONFIGURED
    cause = "a private file is accessible to other users"
    why = "keys must be accessible only to their owner"
    fix = "run chmod 600 on the file"


class CannotListen(OperatorError):
    number, code, kind = "E011", "listener.cannot_bind", Kind.MISCONFIGURED
    cause = "cannot listen on the address"
    why = "another process is using the port, or the address does not belong to this machine"
    fix = "stop that process, or choose another port for that `listen` setting in node.toml"


class TlsRequired(OperatorError):
    number, code, kind = "E012", "listener.tls_required", Kind.MISCONFIGURED
    cause = "the API would be exposed to the network without TLS"
    why = "tokens and transactions would be sent unencrypted"
    fix = "listen on 127.0.0.1, or set api.tls_certificate and api.tls_key"


class InvalidMemberCard(OperatorError):
    number, code, kind = "E013", "card.unusable", Kind.MISCONFIGURED
    cause = "invalid member card"
    why = "a card is valid only exactly as `medlock init` wrote it to card.json"
    fix = "ask the member to send the card again"


class DirectoryInUse(OperatorError):
    number, code, kind = "E014", "directory.in_use", Kind.MISCONFIGURED
    cause = "the data directory is in use"
    why = "LevelDB allows one process per directory"
    fix = "run medlock stop --dir DIR, or choose another --dir"


class AssertionsDisabled(OperatorError):
    number, code, kind = "E015", "python.assertions_disabled", Kind.MISCONFIGURED
    cause = "Python is running with assertions disabled"
    why = "Medlock relies on assertions to detect its own bugs before they corrupt the ledger"
    fix = "start without -O and without PYTHONOPTIMIZE"


class FileUnusable(OperatorError):
    number, code, kind = "E016", "file.unusable", Kind.MISCONFIGURED
    cause = "cannot access a file or directory"
    why = "the operating system reported an error"
    fix = "check that the path exists, that you have permission, and that the disk has free space"


class StoreOfOtherNetwork(OperatorError):
    number, code, kind = "E017", "store.other_genesis", Kind.MISCONFIGURED
    cause = "the store belongs to another network"
    why = "data/ was created from a different genesis file"
    fix = "use the genesis file that this node joined with"


class MalformedFile(OperatorError):
    number, code, kind = "E018", "file.malformed", Kind.INVALID
    cause = "a file has an unexpected format"
    why = "the command cannot parse the file"
    fix = "check that you passed the right file and that it has not been edited"


class NotADevelopmentNode(OperatorError):
    number, code, kind = "E019", "node.not_development", Kind.MISCONFIGURED
    cause = "this node does not accept development commands"
    why = "links can be cut only on nodes that set development = true"
    fix = "set development = true in its node.toml and restart it; never do this in production"


class NodeUnreachable(OperatorError):
    number, code, kind = "E020", "api.unreachable", Kind.UNAVAILABLE
    cause = "cannot connect to the node"
    why = "nothing is listening at that address, or the network blocks the connection"
    fix = "check --api, start the node with medlock run --dir DIR, or see medlock testnet ps"


class NodeNotRunning(OperatorError):
    number, code, kind = "E021", "node.not_running", Kind.UNAVAILABLE
    cause = "no node is running in this directory"
    why = "no process has locked the directory"
    fix = "medlock run --dir DIR"


class UnexpectedResponse(OperatorError):
    number, code, kind = "E022", "command.unexpected_response", Kind.UNAVAILABLE
    cause = "the server is not a Medlock node"
    why = "the response does not match the Medlock API"
    fix = "pass the node's own address to --api"


class NodeBusy(OperatorError):
    number, code, kind = "E023", "command.node_busy", Kind.UNAVAILABLE
    cause = "the node cannot accept the request right now"
    why = "a queue is full, or the node is catching up"
    fix = "try again; a transaction is committed only once, however often it is sent"


class FileLimitTooLow(OperatorError):
    number, code, kind = "E024", "process.file_limit", Kind.MISCONFIGURED
    cause = "the open file limit is too low"
    why = "the node reserves file descriptors for its vote record, store and peers"
    fix = "raise the limit with ulimit -n, or with LimitNOFILE= in the systemd unit"


class InvalidRegisteredKeys(OperatorError):
    number, code, kind = "E025", "client_keys.unusable", Kind.MISCONFIGURED
    cause = "invalid client key file"
    why = "DIR/clients/<principal>.jwks.json must contain a JWK Set of public P-384 or RSA keys"
    fix = (
        "correct the reported field or remove the file; see docs/reference/fhir-auth.md for the "
        "format"
    )


class ConsensusKeyNotLoaded(OperatorError):
    number, code, kind = "E026", "keys.not_loaded", Kind.MISCONFIGURED
    cause = "the running node has not loaded its new consensus key"
    why = "a node reads its keys only at startup"
    fix = "restart the node (medlock stop --dir DIR, medlock run --dir DIR), then announce it again"


class NewerStoreFormat(OperatorError):
    number, code, kind = "E027", "store.too_new", Kind.MISCONFIGURED
    cause = "this store was written by a newer version of Medlock"
    why = "this version cannot read the newer storage format"
    fix = "install the Medlock version that wrote the store, or a later one"


class DiskFull(OperatorError):
    number, code, kind = "E028", "disk.full", Kind.MISCONFIGURED
    cause = "the disk is full"
    why = "a node that cannot record its votes must not vote"
    fix = "free disk space; if the node must be running for that, delete DIR/reserve first"


class ObsoleteStoreFormat(OperatorError):
    number, code, kind = "E029", "store.too_old", Kind.MISCONFIGURED
    cause = "this data is too old for this version of Medlock"
    why = (
        "a development build wrote this data, even if it had a release's version number; no "
        "release converts such data, and nothing is damaged"
    )
    fix = (
        "keep the data, and use it with the build that wrote it; to use this version, start a new "
        "network in another directory"
    )


class NotAuthorized(OperatorError):
    number, code, kind = "E030", "command.denied", Kind.DENIED
    cause = "the node denied the request"
    why = "the wallet's principal is unknown, suspended, or not allowed to do this"
    fix = "pass an authorized wallet to --as, or ask your organization's administrator"


class WalletLocked(OperatorError):
    number, code, kind = "E031", "wallet.locked", Kind.DENIED
    cause = "cannot unlock the wallet"
    why = "the passphrase is wrong, or the file was modified"
    fix = "supply the passphrase with MEDLOCK_PASSPHRASE_FILE, --passphrase-fd or at the prompt"


class RecordDenied(OperatorError):
    number, code, kind = "E032", "key.not_sealed_to_us", Kind.DENIED
    cause = "this wallet has no key for the record"
    why = "only the patient and the authoring organization can decrypt a record without a key grant"
    fix = "pass the patient's or the author's wallet to --as"


class TransactionRejected(OperatorError):
    number, code, kind = "E033", "command.transaction_rejected", Kind.REJECTED
    cause = "the ledger rejected the transaction"
    why = "the transaction breaks a ledger rule; the attempt may be recorded as evidence"
    fix = "correct the reported field and try again"


class NotFound(OperatorError):
    number, code, kind = "E034", "command.not_found", Kind.MISSING
    cause = "not found"
    why = "the requested entry is not on the chain at this node's current height"
    fix = "check the ID, or try again if medlock status shows that the node is catching up"


class RequestRejected(OperatorError):
    number, code, kind = "E035", "command.request_rejected", Kind.INVALID
    cause = "the node rejected the request"
    why = "the request is not valid for this API"
    fix = "correct the reported field and try again"


class WrongGateway(OperatorError):
    number, code, kind = "E036", "command.wrong_gateway", Kind.DENIED
    cause = "this node cannot read or write records for the wallet's owner"
    why = (
        "staff must read and write through their own organization's gateway, which has the keys "
        "and logs each read; nothing was logged or written"
    )
    fix = "use one of your organization's gateway nodes with --api URL or --node NAME"


class UpgradeRequired(OperatorError):
    number, code, kind = "E037", "software.too_old", Kind.MISCONFIGURED
    cause = "this chain requires a newer version of Medlock"
    why = (
        "the members activated a rules version that this software does not support; nothing is "
        "damaged"
    )
    fix = "upgrade Medlock and restart the node; it will continue with the same store"


class RulesRetired(OperatorError):
    number, code, kind = "E039", "software.too_new", Kind.MISCONFIGURED
    cause = "these blocks require an earlier version of Medlock"
    why = "a release does not execute all earlier versions of the rules; nothing is damaged"
    fix = (
        "go back to the release that wrote these blocks, and run each release in turn until its "
        "rules are active; if the network already has newer rules, you can instead move data/ away "
        "and run medlock chain import"
    )


class SwitchRefused(OperatorError):
    number, code, kind = "E086", "software.switch_refused", Kind.MISCONFIGURED
    cause = "this node cannot switch to version 2 of the rules yet"
    why = (
        "this software cannot execute version 1, so all members must switch after the same block; "
        "nothing is damaged"
    )
    fix = (
        "remove switch_after and run Medlock 0.1.0rc1 until all members can stop at the same "
        "block. If the others have already switched, move data/ away and run medlock chain import"
    )


class InvalidCheckpoint(OperatorError):
    number, code, kind = "E038", "checkpoint.unusable", Kind.MISCONFIGURED
    cause = "the checkpoint cannot be used"
    why = "a checkpoint must be complete, and must follow from this network's genesis file"
    fix = (
        "get a new checkpoint from a member that you trust, with medlock chain checkpoint; for a "
        "node, delete DIR/members.json, and run medlock node find-peers if it has lost its chain"
    )


class CommitTimeout(OperatorError):
    number, code, kind = "E040", "transaction.timeout", Kind.OUTCOME_UNKNOWN
    cause = "timed out waiting for the commit"
    why = "a quorum of validators must be connected and agree"
    fix = (
        "run medlock why-stalled to see which votes are missing; the transaction may still commit, "
        "so check its outcome before you run the command again (medlock receipt get ID)"
    )


class NetworkNotReady(OperatorError):
    number, code, kind = "E041", "network.not_ready", Kind.OUTCOME_UNKNOWN
    cause = "timed out waiting for the network"
    why = "a node did not start, or too few validators are connected"
    fix = "check medlock testnet ps and medlock testnet logs NODE"


class StopTimeout(OperatorError):
    number, code, kind = "E042", "process.stop_timeout", Kind.OUTCOME_UNKNOWN
    cause = "the process did not stop in time"
    why = "the process was asked to stop but is still running"
    fix = "run medlock testnet kill NODE, or kill -9 the process"


class ResponseTimeout(OperatorError):
    number, code, kind = "E043", "api.timeout", Kind.OUTCOME_UNKNOWN
    cause = "the node did not respond in time"
    why = "the node is busy or paused, or the network is slow"
    fix = "try again with a longer --timeout; medlock testnet ps shows which nodes are running"


class KeyGrantTimeout(OperatorError):
    number, code, kind = "E044", "key.not_granted", Kind.OUTCOME_UNKNOWN
    cause = "timed out waiting for the record's key"
    why = (
        "the access was logged, but the author's node has not granted the key yet; it may be "
        "down, or there may be no quorum"
    )
    fix = "check the author's node with medlock status, then try again"


class VerificationFailed(OperatorError):
    number, code, kind = "E050", "command.verification_failed", Kind.CORRUPT
    cause = "verification failed"
    why = "a hash or a signature does not match"
    fix = "do not trust this data; download it again from another member's node"


class StoreCorrupt(OperatorError):
    number, code, kind = "E051", "store.damaged", Kind.CORRUPT
    cause = "the store is damaged"
    why = "the data on disk differs from what was written"
    fix = "medlock inspect --dir DIR reports the damage and the command that repairs it"


class VoteRecordIntact(OperatorError):
    number, code, kind = "E054", "votes.intact", Kind.CONFLICT
    cause = "the vote record is not lost"
    why = (
        "only a node that abstains after losing its vote record needs this override; any other "
        "could vote twice"
    )
    fix = (
        "start the node normally with medlock run --dir DIR; if the directory was restored from a "
        "copy, first run medlock votes forget --dir DIR"
    )


class NoTestnet(OperatorError):
    number, code, kind = "E060", "testnet.missing", Kind.USAGE
    cause = "no test network found"
    why = "the directory was not created by `medlock testnet up`"
    fix = "run medlock testnet up, or check --dir"


class UnknownNode(OperatorError):
    number, code, kind = "E061", "testnet.unknown_node", Kind.USAGE
    cause = "no node has that name"
    why = "the name must be one of those in `medlock testnet ps`"
    fix = "run medlock testnet ps to list the nodes"


class TestnetExists(OperatorError):
    number, code, kind = "E062", "testnet.exists", Kind.USAGE
    cause = "the test network already exists with different settings"
    why = "the number of validators, the seed and the latency are fixed at creation"
    fix = "run medlock testnet down --purge, or choose another --dir"


class InvalidArgument(OperatorError):
    number, code, kind = "E070", "command.invalid_argument", Kind.USAGE
    cause = "an argument is missing or invalid"
    why = "the command cannot run with these arguments"
    fix = "medlock COMMAND --help"


class OtherHistory(OperatorError):
    number, code, kind = "E071", "chain.other_history", Kind.CORRUPT
    cause = "other members have certified a history that differs from this node's"
    why = "validators were restored from older copies and voted again, so the chain has forked"
    fix = (
        "keep data/ and attachments/, which may hold the only copy of acknowledged records, and "
        "agree with the other members on one history (docs/reference/disasters.md#resolve-a-fork)"
    )


class AttachmentsOfOtherHistory(OperatorError):
    number, code, kind = "E072", "attachments.other_history", Kind.CORRUPT
    cause = "attachments/ and data/ belong to different histories"
    why = (
        "it comes from another network, or from before the members restored older copies, so "
        "it may hold content that no erasure would reach"
    )
    fix = "move DIR/attachments out of DIR and start the node; it fetches the attachments again"


class Diverged(OperatorError):
    number, code, kind = "E073", "chain.diverged", Kind.CORRUPT
    cause = "this node cannot reproduce a certified block"
    why = "its state or its software differs from that of the validators that certified the block"
    fix = (
        "compare the software version with the other members. If it is the same, move DIR/data "
        "out of DIR and start the node, which then resyncs from its peers"
    )


class BackupUnreadable(OperatorError):
    number, code, kind = "E074", "backup.unreadable", Kind.CORRUPT
    cause = "cannot open the backup"
    why = "the passphrase is wrong, or the file was changed"
    fix = "pass the passphrase that the backup was created with, or use another copy of the file"


class BackupOutdated(OperatorError):
    number, code, kind = "E075", "backup.lacks_key", Kind.INVALID
    cause = "the backup lacks a current key"
    why = "the key was replaced after the backup was made, or the backup is of another node"
    fix = (
        "make a new backup, or look for a newer one. If the node is lost and there is none, "
        'restore this one and follow "A backup is older than a key replacement" in '
        "docs/reference/key-recovery.md"
    )


class BackupIncomplete(OperatorError):
    number, code, kind = "E078", "backup.incomplete", Kind.INVALID
    cause = (
        "the backup has the keys and the configuration, but lacks the gateway's staff names, named "
        "queries and subscriptions"
    )
    why = "the gateway's database could not be read when the backup was made"
    fix = "keep this file for its keys, and make a whole backup once the database works"


class NewerFile(OperatorError):
    number, code, kind = "E076", "file.too_new", Kind.MISCONFIGURED
    cause = "a newer version of Medlock wrote this file"
    why = "this version could misread the file, so it has not used it"
    fix = (
        "install the version that wrote the file, or a later one; if there is no newer version, "
        "the file is damaged, so use another copy"
    )


class LibraryUnavailable(OperatorError):
    number, code, kind = "E077", "python.library_unavailable", Kind.MISCONFIGURED
    cause = "cannot load a library"
    why = "a Python package, or a system library that it needs, is missing or damaged"
    fix = (
        "install the missing system library (on Debian, libstdc++.so.6 is in libstdc++6), or "
        "install Medlock again in a new virtual environment"
    )


class InvalidSimulation(OperatorError):
    # For `medlock simulate`, this kind's exit status means that nothing was tested.
    number, code, kind = "E080", "simulator.cannot_run", Kind.UNAVAILABLE
    cause = "cannot run the simulation with these arguments"
    why = "the simulator rejects arguments that are unknown or have no effect"
    fix = (
        "see docs/internals/simulator.md for the options, and docs/internals/scenarios.md for "
        "the format"
    )


class ChainExists(OperatorError):
    number, code, kind = "E081", "chain.exists", Kind.MISCONFIGURED
    cause = "the node already has a chain"
    why = "an import never overwrites blocks, because they could be the only copy"
    fix = "start the node, which syncs the missing blocks; or move DIR/data away and import again"


class DownloadInterrupted(OperatorError):
    number, code, kind = "E082", "chain.download_interrupted", Kind.UNAVAILABLE
    cause = "the download of the chain was interrupted"
    why = "the other node stopped sending, or sent too slowly"
    fix = "run the command again, with the same node or with another member's"


class ValidatorKeepsAll(OperatorError):
    number, code, kind = "E088", "config.validator_keeps_all", Kind.MISCONFIGURED
    cause = 'this node is a validator, but storage.keep is "own"'
    why = "a validator must store all content, because other nodes fetch it from there"
    fix = (
        'set keep = "all" under [storage] in node.toml. If the members have removed the validator, '
        "change it back once the node has caught up"
    )


class ObjectStoreDenied(OperatorError):
    number, code, kind = "E090", "objects.denied", Kind.MISCONFIGURED
    cause = "the object store denied access"
    why = "the credentials are wrong or lack a permission, or the bucket does not exist"
    fix = "check storage.objects and storage.objects_credentials_file, then restart the node"


class BucketKeepsObjects(OperatorError):
    number, code, kind = "E091", "objects.retained", Kind.MISCONFIGURED
    cause = "the bucket keeps deleted objects"
    why = "with versioning or object lock, erased documents would stay readable"
    fix = (
        "set storage.objects to a bucket that supports conditional writes and never had versioning "
        "or object lock; copy the objects to it first, if there are any, and delete the old bucket"
    )


class PrefixTaken(OperatorError):
    number, code, kind = "E092", "objects.taken", Kind.MISCONFIGURED
    cause = "another node uses this prefix of the object store"
    why = "each node must keep its own copies, and confirm on its own that it has erased them"
    fix = "give each node its own PREFIX in storage.objects"


class ObjectsLeftBehind(OperatorError):
    number, code, kind = "E093", "objects.left", Kind.MISCONFIGURED
    cause = "storage.objects does not lead to this node's objects"
    why = "the node could neither serve nor erase the documents that it has moved there"
    fix = (
        "restore the setting; DIR/objects has its first value. To give up that store, move "
        "DIR/objects and DIR/attachments away and start the node. Delete them and the objects only "
        "once it has fetched all content from its peers"
    )


class UploadsUnconditional(OperatorError):
    number, code, kind = "E094", "objects.unconditional", Kind.MISCONFIGURED
    cause = "the object store does not support conditional uploads"
    why = "without them, a delayed upload could bring back an erased document"
    fix = (
        "upgrade the store, or set storage.objects to one that supports them, such as Amazon S3, "
        "SeaweedFS or a MinIO release from after August 2025; copy the objects to it first, if "
        "there are any"
    )


class InternalError(OperatorError):
    number, code, kind = "E099", "command.unexpected", Kind.INTERNAL
    cause = "an unexpected error occurred"
    why = "this is a bug in Medlock"
    fix = f"run again with {DEBUG_VARIABLE}=1 to get a traceback, and report it"


class ImportIncomplete(OperatorError):
    number, code, kind = "E150", "import.incomplete", Kind.INVALID
    cause = "some of the input was rejected"
    why = "an import lists what it cannot read or store, and stores everything else"
    fix = "correct what is listed and run the same command again, which stores nothing twice"


class NoTemporarySpace(OperatorError):
    number, code, kind = "E151", "import.no_space", Kind.MISCONFIGURED
    cause = "cannot write the import's temporary file"
    why = "an import sorts its input on disk, in about twice the input's uncompressed size"
    fix = "free some space, or set TMPDIR to a larger disk, and run the same command again"


class RecoveryRefused(OperatorError):
    number, code, kind = "E084", "quorum.unsafe_recovery", Kind.CONFLICT
    cause = "this node cannot take part in the recovery"
    why = "the recovery could fork the chain, or lose a block that may have been acknowledged"
    fix = (
        "let the surviving nodes run until they are at the same height, then sign a new statement, "
        "starting on the node that has prepared the latest block"
    )


class InvalidStatement(OperatorError):
    number, code, kind = "E085", "quorum.invalid_statement", Kind.MISCONFIGURED
    cause = "the recovery statement cannot be used"
    why = (
        "a statement must follow from this network's chain, and be signed by the administrators "
        "of all survivors, who must be at least half of the validators"
    )
    fix = "get the statement again from its signers, or sign a new one with medlock quorum sign"


ERRORS: Final = {error.number: error for error in OperatorError.__subclasses__()}
assert len(ERRORS) == len(OperatorError.__subclasses__()), "two errors have the same number"

OBJECT_ERRORS: Final = {
    error.code: error
    for error in (
        ObjectStoreDenied,
        BucketKeepsObjects,
        PrefixTaken,
        ObjectsLeftBehind,
        UploadsUnconditional,
    )
}
"""The operator error for each code of an `ObjectStoreProblem` that retrying cannot solve."""
_TREE_CODES: Final = ("store.tree_lost", "store.tree_damaged", "store.journal_damaged")
_STORE_ERRORS: Final = {
    error.code: error for error in (StoreOfOtherNetwork, NewerStoreFormat, ObsoleteStoreFormat)
}


def listen_error(address: str, error: OSError) -> OperatorError:
    """Returns the `CannotListen` error for a failure to bind to `address`."""
    # Name resolution errors have negative numbers, which `os.strerror` does not know.
    reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
    return CannotListen(f"cannot listen on {address}: {reason}")


def store_error(problem: StoreProblem, directory: str | Path = "DIR") -> OperatorError:
    """Converts a storage problem to an error with the exact command that repairs `directory`."""
    cause = f"{problem.cause} ({problem.code})"
    match problem:
        case StoreBusy():
            return DirectoryInUse(cause, origin=problem)
        case StoreExists():
            return AlreadyExists(cause, origin=problem)
    if problem.code in _STORE_ERRORS:
        return _STORE_ERRORS[problem.code](cause)
    return StoreCorrupt(cause, fix=_repair(problem, quote(str(directory))), origin=problem)


def _repair(problem: StoreProblem, directory: str) -> str:
    """Returns the advice for a damaged store. It deletes nothing, because a stopped node cannot
    know whether another copy exists."""
    is_attachments = problem.code.startswith("attachments.") or problem.file.startswith("index")
    folder = f"{directory}/attachments" if is_attachments else f"{directory}/data"
    # Without -T, the folder would land inside one from an earlier repair, which is then imported.
    move = f"`mv -T {folder} {folder}.damaged`"
    if problem.code in _TREE_CODES:
        return (
            f"run {move}, and then `medlock chain import {folder}.damaged --dir {directory}`, "
            "which rebuilds the state tree and needs no peer"
        )
    return (
        f"keep {folder}, which may be the only copy. If another member's node is up to date, run "
        f"{move} and start this node, which fetches everything again. The steps, also without such "
        "a node, are in docs/reference/runbooks.md#repair-a-damaged-store"
    )
