"""Every code that the rules of governance refuse with; see `ledger.codes`."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.explanation import Explanation

GOVERNANCE_REJECTIONS: Final[Mapping[str, Explanation]] = MappingProxyType(
    {
        "handover.missing": Explanation(
            "The leaving member has not sealed its present keys to the successor, or has replaced "
            "this offer.",
            "Have its operator run medlock consortium organization hand-over, then vote again. "
            "If it cannot, open a proposal with --loss.",
        ),
        "handover.not_accepted": Explanation(
            "The successor has not confirmed that it can open the keys of the leaving member.",
            "Its gateway does that by itself, and its log says why if it cannot. Vote again "
            "afterwards.",
        ),
        "handover.not_party": Explanation(
            "Only an administrator or service of the leaving member offers its keys, and only one "
            "of the successor accepts them.",
            "Check that the proposal names a successor, and who signs.",
        ),
        "handover.other_key": Explanation(
            "The offer names an encryption key that the leaving member does not have on the "
            "ledger.",
            "Hand the keys over again, from the wallet that has the present one.",
        ),
        "node.certificate_taken": Explanation(
            "The node of another member has this certificate.",
            "Announce the certificate that medlock init made for this node.",
        ),
        "node.key_taken": Explanation(
            "The node of another member has this consensus key.",
            "Generate a key for this node; two members cannot vote with the same key.",
        ),
        "node.not_administrator": Explanation(
            "Only an administrator can announce the node of an organization.",
            "Have an administrator sign.",
        ),
        "organization.exists": Explanation(
            "An organization with this id is a member, or was one.",
            "Nothing to do if it is the same one. Another organization needs another id.",
        ),
        "organization.former": Explanation(
            "The organization is a former member: a vote has released it from the consortium, for "
            "good.",
            "Turn to its successor; medlock consortium organization list names it. To come back, it needs a "
            "new id and a new admission.",
        ),
        "organization.has_goods": Explanation(
            "The organization has goods in its custody, for which nobody would be responsible.",
            "Have it ship, dispense or destroy them first, and capture these events.",
        ),
        "organization.has_seat": Explanation(
            "The organization is a validator.",
            "Remove its seat first, with medlock consortium validator remove.",
        ),
        "organization.has_shipments": Explanation(
            "Shipments from or to the organization are under way.",
            "Have each received, or taken back by its sender.",
        ),
        "organization.id_taken": Explanation(
            "A principal has the id that would name this organization as an owner.",
            "Make a card with another id, and ask the member that enrolled this principal why it "
            "did.",
        ),
        "organization.suspended": Explanation(
            "The transaction is signed or co-signed for a suspended organization, which can only "
            "attest erasures and hand its keys to a successor.",
            "Wait until the members lift the suspension by a vote.",
        ),
        "organization.too_many": Explanation(
            "The consortium has had the maximum number of members.",
            "No further organization can join this network.",
        ),
        "organization.unknown": Explanation(
            "No member has this id.",
            "Check the id; GET /v1/members lists them.",
        ),
        "parameters.not_changeable": Explanation(
            "No parameter that a vote can change has this name.",
            "medlock consortium parameters show lists them. The rules change by medlock consortium rules activate; "
            "state_buckets never changes.",
        ),
        "parameters.out_of_range": Explanation(
            "With this value the chain could stop: it is outside its limits, or does not fit "
            "another parameter.",
            "medlock consortium parameters show has the limits. timeout_ms_max is at least timeout_base_ms, "
            "and block_weight_max at least transaction_weight_max.",
        ),
        "proposal.concerned": Explanation(
            "A member cannot vote on a proposal that concerns it.",
            "Leave the vote to the other members.",
        ),
        "proposal.ended": Explanation(
            "The proposal is decided, or its time is over.",
            "Read the result, and open a new proposal if it is still needed.",
        ),
        "proposal.exists": Explanation(
            "A proposal with this id already exists.",
            "Generate a new random id.",
        ),
        "proposal.no_change": Explanation(
            "The proposal would change nothing: what it asks for is already so, or decided.",
            "Nothing to do.",
        ),
        "proposal.not_administrator": Explanation(
            "Only administrators open proposals and vote, for their organization.",
            "Have an administrator sign.",
        ),
        "proposal.too_few_voters": Explanation(
            "Too few members can vote on this to decide it: the member concerned and suspended "
            "members cannot vote, and at least two must agree.",
            "Reinstate suspended members first.",
        ),
        "proposal.unknown": Explanation(
            "No proposal has this id.",
            "Check the id, or open the proposal first.",
        ),
        "proposal.voted_already": Explanation(
            "The member has already voted on this proposal, and a vote is final.",
            "Nothing to do: the first vote counts.",
        ),
        "readiness.other_key": Explanation(
            "The readiness is signed with a key that is not the one with which this member votes, "
            "or will vote.",
            "Fetch it from the node again; GET /v1/members shows the key that the ledger expects.",
        ),
        "readiness.other_member": Explanation(
            "The transaction has the readiness of a member that is not needed for this decision.",
            "Add that of the candidate to admit a validator, that of the remaining validators to "
            "remove one, that of the validators to activate rules, that of your own node to "
            "announce it, and none otherwise.",
        ),
        "readiness.repeated": Explanation(
            "The transaction has the readiness of a member twice.",
            "Add it once.",
        ),
        "readiness.stale": Explanation(
            "The readiness of the node is more than ten minutes from block time or, for the new "
            "key of a validator, the node has not caught up with the chain.",
            "Let the node catch up, check its clock, and fetch its readiness again.",
        ),
        "rules.not_next": Explanation(
            "Versions of the rules are activated one after the other.",
            "Activate the version after the active one, and wait for its first block; medlock "
            "consortium rules show has both.",
        ),
        "rules.not_ready": Explanation(
            "The deciding vote does not show that all validators have this version of the rules, "
            "or a quorum of them if the activation is forced.",
            "medlock consortium rules show says who has to upgrade. Then vote again, with --ask URL for each "
            "validator. If some cannot upgrade, propose the activation with --forced.",
        ),
        "successor.not_agreed": Explanation(
            "This vote would decide the proposal, but the successor has not voted for it.",
            "Wait for the successor's vote, and vote again if yours is still needed.",
        ),
        "successor.other": Explanation(
            "Only the successor of a former member gives out its keys.",
            "Sign for the successor; medlock consortium organization list names it.",
        ),
        "successor.suspended": Explanation(
            "A suspended organization cannot be a successor.",
            "Reinstate it first, or name another member.",
        ),
        "successor.unsuitable": Explanation(
            "A successor is another member with the same role; hospitals and clinics can succeed "
            "each other.",
            "Name such a member, or say what is lost.",
        ),
        "validator.last": Explanation(
            "The last validator cannot be removed, because nobody could decide blocks.",
            "Admit another validator first.",
        ),
        "validator.no_node": Explanation(
            "The organization has not announced a node.",
            "Have its administrator announce the node first.",
        ),
        "validator.not_ready": Explanation(
            "The deciding vote does not show that the candidate, or a quorum of the remaining "
            "validators, is ready.",
            "Let their nodes catch up, and vote again with their answers to GET /v1/readiness. An "
            "urgent removal can be proposed as forced.",
        ),
        "validator.suspended": Explanation(
            "A suspended organization cannot become a validator.",
            "Reinstate it first.",
        ),
        "validator.too_many": Explanation(
            "The consortium has the maximum number of validators.",
            "Remove one first.",
        ),
    }
)
