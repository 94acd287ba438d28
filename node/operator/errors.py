"""Errors reported to an operator when a command cannot continue: one table of codes, causes and
fixes.

A code is stable, because scripts and runbooks refer to it. Must not know which command is running.
"""

from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from shlex import quote
from typing import Final

from storage.errors import StoreBusy, StoreExists, StoreProblem

DEBUG_VARIABLE: Final = "MEDLOCK_DEBUG"
"""If set in the environment, an unexpected error prints its full traceback."""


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


@dataclass(frozen=True, slots=True)
class Explained:
    """`cause` is the first line; a raised error may replace it with a more specific one."""

    exit_code: Exit
    cause: str
    why: str
    fix: str


def _config(cause: str, why: str, fix: str) -> Explained:
    return Explained(Exit.CONFIG, cause, why, fix)


ERRORS: Final[dict[str, Explained]] = {
    "E001": _config(
        "this is not a node directory",
        "a node lives in a directory that `medlock init` made, with node.toml and keys/",
        "medlock init --org NAME --role ROLE --dir DIR, or give the right --dir",
    ),
    "E002": _config(
        "the configuration file cannot be read",
        "node.toml is TOML 1.0",
        "correct the line that is named; configs/node.toml is an example that loads",
    ),
    "E003": _config(
        "unknown configuration key",
        "an unknown key is usually misspelt",
        "medlock config show --dir DIR lists every key",
    ),
    "E004": _config(
        "a configuration value is refused",
        "every value has a type and a range",
        "medlock config show --origin says where the value comes from",
    ),
    "E005": _config(
        "a development switch is set, and this is not a development node",
        "clock offsets, latency and cut links are for tests and endanger a real network",
        "remove the switch; only a throw-away node sets development = true",
    ),
    "E006": _config(
        "the genesis file is missing or cannot be used",
        "every node of a network starts from the same genesis file",
        "copy the consortium's genesis.json into the directory; medlock genesis create makes one. "
        "A network of an earlier development version has to be created anew",
    ),
    "E007": _config(
        "genesis and the keys of this directory do not belong together",
        "a node runs for a member of the consortium",
        "use the genesis.json of the consortium that this organization is a member of",
    ),
    "E008": _config(
        "the directory is not empty",
        "init never overwrites keys",
        "choose another --dir",
    ),
    "E009": _config(
        "the keys cannot be opened",
        "they are encrypted with a passphrase",
        "name its file: keys.passphrase_file in node.toml, or MEDLOCK_KEYS_PASSPHRASE_FILE",
    ),
    "E010": _config(
        "a private file can be read by others",
        "only the owner may have access to keys",
        "chmod 600 the file that is named",
    ),
    "E011": _config(
        "cannot listen on the address",
        "another process uses it, or it is not an address of this machine",
        "choose another port in node.toml (api.listen, p2p.listen)",
    ),
    "E012": _config(
        "the API would be open to the network without TLS",
        "tokens and transactions would be sent unencrypted",
        "listen on 127.0.0.1, or set api.tls_certificate and api.tls_key",
    ),
    "E013": _config(
        "a member card is refused",
        "a card counts only as `medlock init` wrote it into card.json",
        "ask the member for the card again",
    ),
    "E014": _config(
        "the data directory is in use",
        "LevelDB allows one process per directory",
        "medlock stop --dir DIR, or choose another --dir",
    ),
    "E015": _config(
        "Python runs with assertions disabled",
        "assertions protect the ledger and detect faults in Medlock itself",
        "start without -O and without PYTHONOPTIMIZE",
    ),
    "E016": _config(
        "a file or directory cannot be used",
        "the operating system refused",
        "check that it exists, who owns it, and that the disk has free space",
    ),
    "E017": _config(
        "the store belongs to another network",
        "data/ was made from another genesis file",
        "use the genesis file with which this node joined",
    ),
    "E018": Explained(
        Exit.CHECK_FAILED,
        "a file has an unexpected form",
        "this command cannot read it",
        "give a file that Medlock, or the software named, wrote",
    ),
    "E019": _config(
        "this node does not accept development commands",
        "links are cut only on a throw-away node: node.toml sets development = true there",
        "set development = true in its node.toml, never on a real network, and restart it",
    ),
    "E020": Explained(
        Exit.UNREACHABLE,
        "the node does not answer",
        "nothing listens there, or the network does not let the connection through",
        "medlock testnet ps, medlock run --dir DIR, or give the right --api",
    ),
    "E021": Explained(
        Exit.UNREACHABLE,
        "no node runs in this directory",
        "no process holds its lock",
        "medlock run --dir DIR",
    ),
    "E022": Explained(
        Exit.UNREACHABLE,
        "what answers there is not a Medlock node",
        "the reply is not what the API describes",
        "give the node's own --api address",
    ),
    "E023": Explained(
        Exit.UNREACHABLE,
        "the node cannot accept this now",
        "a queue is full, or the node is catching up",
        "try again; the same transaction commits once however often it is sent",
    ),
    "E024": _config(
        "the limit for open files is too low",
        "votes, the store and peers need open files, however many clients connect",
        "raise the limit: ulimit -n, or LimitNOFILE= of the service",
    ),
    "E025": _config(
        "a file of registered keys is refused",
        "DIR/clients/<principal>.jwks.json holds a JWK Set of public P-384 and RSA keys",
        "correct the named field, or remove the file; docs/fhir.md says what it may contain",
    ),
    "E026": _config(
        "the running node does not have the key that it is to vote with",
        "a node reads its keys when it starts",
        "medlock stop --dir DIR, medlock run --dir DIR, then announce again",
    ),
    "E027": _config(
        "a later release of Medlock wrote this store",
        "what it has written since cannot be read by this one",
        "install that release, or a later one",
    ),
    "E028": _config(
        "the disk is full",
        "a node that cannot write what it says must not vote",
        "make room on the disk; where that needs the node, delete DIR/reserve first",
    ),
    "E029": _config(
        "a development version of Medlock wrote this store",
        "formats have changed since, and stores from before the first release are not converted",
        "start a new network; for a test network: medlock testnet down --purge",
    ),
    "E030": Explained(
        Exit.DENIED,
        "the node refuses this caller",
        "the wallet's principal is unknown, suspended, or not allowed to do this",
        "use --as with a wallet that may, or ask the organization's administrator",
    ),
    "E031": Explained(
        Exit.DENIED,
        "the wallet cannot be opened",
        "wrong passphrase, or the file was changed",
        "give the right passphrase: MEDLOCK_PASSPHRASE_FILE, --passphrase-fd or the prompt",
    ),
    "E032": Explained(
        Exit.DENIED,
        "this wallet has no key for the record",
        "only the patient and the author organization can decrypt a record",
        "use --as with the patient's or the author's wallet",
    ),
    "E033": Explained(
        Exit.CHECK_FAILED,
        "the ledger rejected the transaction",
        "it breaks a rule; the attempt may be kept on the chain as evidence",
        "correct what the code and the field name",
    ),
    "E034": Explained(
        Exit.CHECK_FAILED,
        "not found",
        "not found on the chain at this node's height",
        "check the id; a node that is catching up may find it later (medlock status)",
    ),
    "E035": Explained(
        Exit.CHECK_FAILED,
        "the node refused the request",
        "the API does not accept such a request",
        "correct what the code and the field name",
    ),
    "E036": Explained(
        Exit.DENIED,
        "this node does not open records for the wallet's owner",
        "staff read through the gateway of their own organization, which has the keys and logs who "
        "reads; nothing was logged now",
        "use a node of your organization that runs a gateway: --api URL, or --node NAME",
    ),
    "E037": _config(
        "this chain needs a later release of Medlock",
        "the members have activated a version of the rules that this release does not have; "
        "nothing is damaged",
        "install that release and start the node again: it continues with the same store",
    ),
    "E040": Explained(
        Exit.NO_QUORUM,
        "not committed in time",
        "a quorum of validators has to be connected and to agree",
        "medlock why-stalled tells which votes are missing; sending again is harmless",
    ),
    "E041": Explained(
        Exit.NO_QUORUM,
        "the network is not ready in time",
        "a node did not start, or no quorum is connected",
        "medlock testnet ps and medlock testnet logs NODE show which and why",
    ),
    "E042": Explained(
        Exit.NO_QUORUM,
        "the process did not stop in time",
        "it was asked to stop but is still running",
        "medlock testnet kill NODE, or kill -9 the pid that is named",
    ),
    "E043": Explained(
        Exit.NO_QUORUM,
        "the node did not answer in time",
        "it is busy or paused, or the network is slow",
        "try again with a longer --timeout; medlock testnet ps shows what runs",
    ),
    "E044": Explained(
        Exit.NO_QUORUM,
        "the key was not released in time",
        "the access is logged, and the author's node answers it by sealing its key to the reader; "
        "it may be down, or its quorum may be",
        "try again; medlock status of the author's node shows whether it runs",
    ),
    "E050": Explained(
        Exit.INTEGRITY,
        "the proof does not hold",
        "a hash or a signature is wrong",
        "do not rely on it; fetch it again from another member's node",
    ),
    "E051": Explained(
        Exit.INTEGRITY,
        "the store is damaged",
        "the data on disk is not what was written",
        "medlock inspect --dir DIR names what is damaged, and the command that repairs it",
    ),
    "E052": Explained(
        Exit.INTEGRITY,
        "the vote record is damaged or missing",
        "a node that forgot its votes could vote twice",
        "medlock inspect --dir DIR; the node abstains until that is safe; where too few others "
        "vote, medlock votes accept-loss --dir DIR",
    ),
    "E053": Explained(
        Exit.INTEGRITY,
        "this node computes a different state than the quorum signed",
        "its store or its software differs from the others'",
        "stop it, keep its directory, compare versions, and report it",
    ),
    "E054": Explained(
        Exit.CHECK_FAILED,
        "the vote record is not lost",
        "an override is for a node that abstains; this one would vote twice",
        "leave it as it is: medlock run --dir DIR",
    ),
    "E060": Explained(
        Exit.USAGE,
        "there is no test network",
        "`medlock testnet up` writes its state into the directory",
        "medlock testnet up, or give the right --dir",
    ),
    "E061": Explained(
        Exit.USAGE,
        "there is no node with that name",
        "nodes are named as in `medlock testnet ps`",
        "medlock testnet ps",
    ),
    "E062": Explained(
        Exit.USAGE,
        "the test network exists with other settings",
        "number of validators, seed and latency are fixed when it is made",
        "medlock testnet down --purge, or choose another --dir",
    ),
    "E070": Explained(
        Exit.USAGE,
        "an argument is missing or refused",
        "the command needs it to know what to do",
        "medlock COMMAND --help",
    ),
    "E080": Explained(
        Exit.UNREACHABLE,  # `medlock simulate` counts in its own way: 4 is "nothing was tested"
        "the simulation cannot be run with these arguments",
        "an argument that is not understood, or has no effect, would test nothing",
        "docs/simulator.md explains the command and its files",
    ),
    "E099": Explained(
        Exit.CHECK_FAILED,
        "an unexpected error occurred",
        "this is a fault in Medlock",
        f"run again with {DEBUG_VARIABLE}=1 for the trace, and report it",
    ),
}


_LEARNT_AGAIN: Final = "the node then learns it again from its peers"
_REPAIRS: Final = {
    "store": f"rm -r {{dir}}/data ({_LEARNT_AGAIN})",
    "mark": f"rm -r {{dir}}/data ({_LEARNT_AGAIN})",
    "attachments.missing": f"rm -r {{dir}}/data ({_LEARNT_AGAIN}, with all attachments)",
    # Attachments of committed blocks are asked for while the blocks are learnt, and never later.
    "attachments": f"rm -r {{dir}}/attachments {{dir}}/data ({_LEARNT_AGAIN})",
}
"""How each kind of damage is mended, by the beginning of its code. Never by an old copy of the
whole directory: it would bring back an old vote record, and the node could vote twice."""
_STORE_CODES: Final = {
    "store.other_genesis": "E017",
    "store.too_new": "E027",
    "store.too_old": "E029",
}


class OperatorError(Exception):
    """An error with a code, a cause, a reason and a fix.

    `cause`, `why` and `fix` replace the table's sentences where the raiser has more specific ones.
    None of them contains clinical content, keys or passphrases.
    """

    def __init__(
        self,
        code: str,
        cause: str | None = None,
        *,
        why: str | None = None,
        fix: str | None = None,
    ) -> None:
        entry = ERRORS[code]
        self.code = code
        self.cause = cause or entry.cause
        self.why = why or entry.why
        self.fix = fix or entry.fix
        self.exit_code = entry.exit_code
        super().__init__(f"[{code}] {self.cause}")

    def document(self) -> dict[str, object]:
        """What `--json` prints."""
        return {
            "error": {
                "code": self.code,
                "cause": self.cause,
                "why": self.why,
                "fix": self.fix,
                "exit_code": int(self.exit_code),
            }
        }


def of_store(problem: StoreProblem, directory: str | Path = "DIR") -> OperatorError:
    """What an operator is told of `problem` in the node's `directory`, with the exact command."""
    cause = f"{problem.description} ({problem.code})"
    match problem:
        case StoreBusy():
            return OperatorError("E014", cause)
        case StoreExists():
            return OperatorError("E008", cause)
    if problem.code in _STORE_CODES:
        return OperatorError(_STORE_CODES[problem.code], cause)
    repair = _REPAIRS.get(problem.code) or _REPAIRS[problem.code.partition(".")[0]]
    return OperatorError("E051", cause, fix=repair.format(dir=quote(str(directory))))
