"""What each reason for not being ready, and each warning, means for an operator.

The manual's reference of these codes is generated from this module, so the texts are Markdown.
"""

from collections.abc import Mapping
from typing import Final

from node.health.condition import Code
from node.health.warnings import WarningCode

REASONS: Final[Mapping[Code, str]] = {
    "member.not_admitted": (
        "The node's organization is not a member yet, or no member has reached the node since its "
        "admission."
    ),
    "member.former": "A vote has removed the node's organization from the consortium.",
    "store.damaged": (
        "A request has found damage in the node's store, and got a 500 response with this code. "
        "The cause names the file. [Repair it](docs/reference/runbooks.md#repair-a-damaged-store)."
    ),
    "votes.lost": "The node abstains because its vote record is lost.",
    "votes.sealed": (
        "The node does not vote, because it has signed a "
        "[recovery statement](docs/reference/lost-quorum.md#recover-from-a-lost-quorum) that is "
        "not installed yet."
    ),
    "votes.unknown": (
        "The node abstains because peers have votes under its key that its vote record lacks. The "
        "record is an old copy, or another node uses the same key."
    ),
    "quorum.out_of_reach": "The node is connected to too few validators.",
    "quorum.recovered": (
        "The other members have "
        "[recovered from a lost quorum](docs/reference/lost-quorum.md#recover-from-a-lost-quorum), "
        "and this node lacks their statement."
    ),
    "chain.behind": "The node is catching up.",
    "chain.recovering": (
        "The node's chain is new or was restored, and no quorum has "
        "[confirmed it](docs/reference/waiting.md#handle-a-node-that-is-behind) yet."
    ),
    "transactions.stalled": (
        "The node has pending transactions, and nothing has been committed for 20 timeouts."
    ),
    "clock.jumped": (
        "The validator [abstains](docs/reference/clocks.md), because its clock has jumped forward "
        "by more than an hour."
    ),
    "clock.differs": (
        "The node's clock differs from its peers' clocks by more than the allowed drift."
    ),
    "proposal.rejected": (
        "The node rejected a block that a quorum then decided. The cause gives the rejection code."
    ),
    "attachments.missing": (
        "The node has been missing attachments of committed blocks for some time."
    ),
    "gateway.database": (
        "The gateway cannot use its "
        "[database](docs/reference/gateway.md#troubleshoot-database-failures). The cause gives the "
        "database's own code."
    ),
    "gateway.foreign_key": (
        "The ledger names an organization key that is not in the service wallet. The gateway "
        "opens no epochs, and therefore writes no records, until the wallet is restored or the "
        "key is [replaced](docs/keys.md)."
    ),
    "gateway.behind": (
        "The gateway is indexing earlier blocks after a start or a restore, or the Patients after "
        "an [upgrade](docs/reference/indexes.md#while-the-index-is-rebuilt). Searches and writes "
        "get 503."
    ),
    "gateway.stalled": (
        "A block consumer is behind the tip and has not advanced for a minute, although the node "
        "has a quorum. The cause names the consumer. The patient webhook and FHIR subscriptions "
        "are exempt."
    ),
    "replica.keys_outdated": (
        "The member has replaced a key, and this replica needs it: see "
        "[Replace keys](docs/reference/replica-rules.md#replace-keys). It serves no data "
        "meanwhile."
    ),
    "replica.removed": "This replica is not on its member's list. It serves no data.",
}

WARNINGS: Final[Mapping[WarningCode, str]] = {
    "api.certificate": "The API's TLS certificate has expired, or expires within 14 days.",
    "backup.missing": "No [backup](docs/backups.md#make-a-backup) of this node has been made.",
    "backup.outdated": (
        "A file in `DIR/keys`, or the setting `storage.objects`, has changed since the last backup."
    ),
    "chain.ahead": (
        "Block time is ahead of the node's clock, so [nothing expires](docs/reference/clocks.md)."
    ),
    "chain.other_history": (
        "A peer sent a valid certificate for another block at one of this node's heights. "
        "[Resolve the fork](docs/reference/disasters.md#resolve-a-fork). The warning lasts until "
        "the node restarts."
    ),
    "checkpoint.unsaved": (
        "The node cannot save its [checkpoint](docs/reference/checkpoints.md) in "
        "`DIR/members.json`, and keeps trying."
    ),
    "disk.low": "The disk is nearly full, so the node rejects new records and supply events.",
    "disk.scarce": "The disk is [filling up](docs/reference/runbooks.md#free-a-full-disk).",
    "emergency.review_overdue": (
        "An emergency that this member opened or must review is overdue for review. A privacy "
        "officer finds it with `medlock emergency list`, with or without `--opened`."
    ),
    "erasure.withheld": (
        "The member attests no erasures, because they do not reach some content. That is the "
        "content of lost blocks, or of a declared [object store](docs/reference/object-store.md) "
        "that `storage.objects` does not name."
    ),
    "gateway.custodians": (
        "This hospital has no usable key custodians, or cannot split some keys. Others cannot "
        "newly open those records while its node is down."
    ),
    "gateway.damaged_row": (
        "The gateway has found a row in its database that it cannot decode. "
        "[Repair it](docs/reference/gateway.md#repair-a-damaged-row)."
    ),
    "gateway.failures": "The gateway has failed to process actions on the chain, and retries them.",
    "gateway.inbox": (
        "An entry has waited in [the inbox](docs/inbox.md) for over a day. A record may lack what "
        "was sent, such as a critical result."
    ),
    "gateway.key_shares": (
        "This member is a key custodian, and another member gave it a wrong share."
    ),
    "gateway.local_log": (
        "The gateway cannot commit the reads in its "
        "[local log](docs/reference/gateway.md#repair-the-local-log)."
    ),
    "gateway.old_database": (
        "The gateway uses PostgreSQL, but its former SQLite database still exists. No erasure "
        "reaches that file, so the member attests none until it is gone."
    ),
    "gateway.patient_systems": (
        "A hospital or clinic has not named the systems of its patient numbers, or the setting "
        "still has an example."
    ),
    "gateway.service_key": "The ledger rejects the gateway's signing key.",
    "gateway.subscriptions": (
        "The receiver of an EPCIS or "
        "[FHIR subscription](docs/reference/fhir-subscriptions.md#when-something-fails) is "
        "failing."
    ),
    "gateway.superseded": (
        "A [second gateway](docs/reference/gateway.md#never-copy-a-gateway) writes for this "
        "member, so this one has stopped writing."
    ),
    "gateway.time_zone": (
        "An [HL7 v2 sender](docs/hl7v2.md#configure-a-sender) has no `time_zone`, so its times "
        "without a UTC offset get `AE`."
    ),
    "gateway.webhook": (
        "The patient webhook does not accept notifications. `medlock status` has the cause under "
        "`gateway.patient_webhook`."
    ),
    "replica.down": (
        "A replica of this member does not report. The member attests no erasures until it returns "
        "or is removed."
    ),
    "replica.duplicate": (
        "Two machines run with the same replica number. The member attests no erasures until one "
        "of them has been stopped for a minute."
    ),
    "replica.contended": (
        "Several replicas keep taking the writing from each other. Nothing is lost, but check the "
        "[load balancer](docs/replicas.md#set-up-the-load-balancer)."
    ),
    "replica.differs": (
        "Another replica has other settings, staff names, apps or client keys, so an answer can "
        "depend on the replica that gives it."
    ),
    "keys.administrator_wallet": (
        "An administrator's wallet is in `DIR/keys`. "
        "[Move it off the server](docs/production.md#go-live-checklist)."
    ),
    "keys.passphrase_stored": "The keys' passphrase is in the node's directory.",
    "keys.readable": (
        "Other users can read the file in `api.tls_key`, or a `node.toml` that has the database's "
        "password. A file of another owner, such as root, may be readable by its group."
    ),
    "node.address": (
        "Peers on other machines cannot reach the node, because it has announced a loopback "
        "address or listens only on one."
    ),
    "objects.failing": (
        "The node cannot use its [object store](docs/reference/object-store.md). It still votes, "
        "but cannot read moved documents or attest erasures. Or the chain does not name the store "
        "yet, so no documents move."
    ),
    "peer.other_genesis": (
        "A peer uses a different genesis file. The warning shows both fingerprints."
    ),
    "peer.other_version": (
        "A peer's software has no wire protocol version in common with this node."
    ),
    "proposal.open": (
        "This member has not voted on an open proposal. A member that "
        "[misses votes](docs/reference/proposals.md#suspend-members-that-do-not-vote) can be "
        "suspended."
    ),
    "proposals.not_accepted": (
        "The validators did not decide several consecutive blocks that this node proposed, for "
        "example because its link was slow. The warning ends when they decide one, or after ten "
        "minutes."
    ),
    "quorum.at_risk": (
        "One more failure would stop the chain, or it has stopped. The warning names the "
        "validators that are disconnected, behind, abstaining, without their key, or reporting a "
        "wrong clock. A network of fewer than four validators does not warn while all of them "
        "vote."
    ),
    "software.too_old": "The members have activated rules that this software version lacks.",
    "supply.view_failing": (
        "The supply view's process has ended, or its disk is full or failing. The node keeps "
        "voting and retries. Queries about goods are marked as behind."
    ),
    "supply.view_rebuilding": (
        "The [supply view](docs/reference/supply-rules.md#how-the-view-is-kept) was missing, "
        "damaged or from other rules. Until it is rebuilt, the scanner approves nothing, and other "
        "queries about goods answer 503."
    ),
    "validator.equivocated": (
        "A validator has signed conflicting votes. The evidence, and therefore the warning, is "
        "permanent."
    ),
    "validator.missing_key": (
        "This validator does not have its current consensus key, usually because it was restored "
        "from an old backup."
    ),
    "validator.own_content": 'This validator does not vote, because `storage.keep` is `"own"`.',
}
