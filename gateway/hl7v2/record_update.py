"""Applies what an HL7 v2 message says to the records that it is about."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from gateway.fhir import allergy_lists
from gateway.fhir.current import NOT_CURRENT, statuses
from gateway.fhir.names import Resource
from gateway.hl7v2.doses import with_doses
from gateway.hl7v2.implied import ENDED_DENIAL, HOLDERS, holds, implied, is_canceled, omitted_line
from gateway.hl7v2.matching import KEPT_DOSE, KEPT_TEXT
from gateway.hl7v2.message import Problem
from gateway.hl7v2.replay import Statement, is_newest, is_older_by_time, replay, without_history
from gateway.hl7v2.report_text import passage_of
from gateway.hl7v2.resources import (
    Converted,
    apply,
    is_older,
    is_same_but_for_times,
    is_withdrawn,
    stamped,
    times_of,
)

NOT_APPLIED: Final = Problem(
    "hl7v2.not_applied",
    "the message is older than a record whose history cannot be replayed, so that record was left "
    "as it is; compare the two, and add what the record lacks",
)
VISIT_RESUMED: Final = Problem(
    "hl7v2.visit_resumed",
    "the visit went on after a cancellation, which has withdrawn its diagnoses and measurements; "
    "restore those that still hold",
)
REFUTATION_UNDONE: Final = Problem(
    "hl7v2.refutation_undone",
    "the message has brought back an allergy or diagnosis that was refuted, or that staff had "
    "ended; check whether it holds, and correct it in the sending system if not",
)


class Target(NamedTuple):
    """A stored resource, marked with the time of the latest event about it. `history` has the
    statements that made it, if they are known and the message is too old to apply directly.
    `is_edit` means that this version came from a FHIR update."""

    resource: Resource
    history: Sequence[Statement] = ()
    is_edit: bool = False


class RecordUpdate:
    """Collects the changes that one message makes to its `targets`, which are keyed by temporary
    URN or, if the message omits them, by reference. `is_overruled` tells whether a statement would
    only undo a FHIR update."""

    def __init__(
        self,
        targets: Mapping[str, Target],
        is_overruled: Callable[[Converted, Mapping[str, str]], bool],
    ) -> None:
        self._targets, self._is_overruled = targets, is_overruled
        self._later: dict[str, Sequence[Statement]] = {}
        """The statements that follow the message, if known, for each record that has any."""
        self.writes: dict[str, Resource] = {}
        self.latest: list[Converted] = []
        """The statements, named or implied, that no later event has followed."""
        self.warnings: list[Problem] = []

    def apply(
        self,
        sent: Sequence[Statement],
        omitted: Mapping[str, Collection[str]],
        kept_lines: Mapping[str, Collection[str]],
    ) -> None:
        """Applies the statements of the message. `omitted` has the references of the stored members
        that it does not name, by the temporary URN of their visit, report or listed allergy.
        `kept_lines` has those of the results that a text may or may not replace."""
        for statement in sent:
            self._apply(statement)
        for holder in sent:
            if holder.converted.type in HOLDERS or holder.converted.placeholder in omitted:
                members = omitted.get(holder.converted.placeholder, ())
                self._apply_to_members(holder, sent, members)
                self._check_resumed(holder.converted, members)
        self._end_denials(sent)
        self._note_lines([statement.converted for statement in sent], kept_lines)
        for name, after in self.writes.items():
            if name in self._targets and _undoes_refutation(self._targets[name], after):
                self._warn(REFUTATION_UNDONE)

    def _apply(self, statement: Statement) -> None:
        converted = statement.converted
        if self._is_overruled(converted, statement.references):
            return
        target = self._targets.get(converted.placeholder, Target({}))
        stored, name = target.resource, converted.placeholder
        if is_newest(converted, stored):
            self._apply_directly(statement, stored)
        elif target.history:
            replayed = replay(target.history, statement, stored)
            self.writes |= replayed.writes
            self._later[name] = replayed.later
            self._check_doses(converted, replayed.preceding)
            if not is_older_by_time(converted, stored):
                self.latest.append(converted)
        elif is_older(converted, stored):
            writes, is_left_out = without_history(statement, stored)
            self.writes |= writes
            self._later[name] = ()
            if is_left_out:
                self._warn(NOT_APPLIED)
        else:  # Its status makes up for its time, as when a final result follows a resent one.
            self._apply_directly(statement, stored)

    def _apply_directly(self, statement: Statement, stored: Resource) -> None:
        self.writes |= apply(statement.converted, stored, statement.references)
        self.latest.append(statement.converted)
        self._check_doses(statement.converted, stored)

    def _check_doses(self, converted: Converted, before: Resource) -> None:
        if converted.fact.doses:
            _, is_unclear = with_doses({}, converted.fact.doses, before)
            if is_unclear:
                self._warn(KEPT_DOSE)

    def _warn(self, warning: Problem) -> None:
        if warning not in self.warnings:
            self.warnings.append(warning)

    def _apply_to_members(
        self, holder: Statement, sent: Sequence[Statement], omitted: Collection[str]
    ) -> None:
        for member in omitted:
            if not is_older_by_time(holder.converted, self._current(member)):
                self.latest += self._imply(holder, member)
        name = holder.converted.placeholder
        visit_or_report = self._current(name)
        is_late = name in self._later
        is_canceled_visit = holder.converted.type == "Encounter" and is_canceled(visit_or_report)
        if holder.converted.type == "AllergyIntolerance" or not (is_late or is_canceled_visit):
            return
        # Later messages could not say anything about the members that arrive only now.
        named = [other.converted for other in sent if holds(holder.converted, other.converted)]
        canceled = replace(holder.converted, changes={"status": "cancelled"})
        for member in (*(converted.placeholder for converted in named), *omitted):
            stated_at = times_of(self._current(member))
            for later in self._later.get(name, ()):
                if stated_at < times_of(stamped(later.converted, {})):
                    self._imply(later, member)
            is_overtaken = is_canceled(visit_or_report) and stated_at < times_of(visit_or_report)
            if is_overtaken or is_canceled_visit:
                self._imply(holder._replace(converted=canceled), member)

    def _check_resumed(self, visit: Converted, members: Collection[str]) -> None:
        """Warns if `visit` has outlasted a cancellation that withdrew some of its `members`. Only
        staff can tell whether those were the mistake, or only the admission was."""
        name = visit.placeholder
        if visit.type != "Encounter" or not members or is_canceled(self._current(name)):
            return
        had_cancellation = is_canceled(visit.changes) or is_canceled(self._targets[name].resource)
        if had_cancellation and any(is_withdrawn(self._current(member)) for member in members):
            self._warn(VISIT_RESUMED)

    def _note_lines(
        self, sent: Sequence[Converted], kept_lines: Mapping[str, Collection[str]]
    ) -> None:
        """Marks the lines of a text that its latest version omits, whichever arrived first."""
        outdated: set[bytes | None] = set()
        for text in sent:
            target = self._targets.get(text.placeholder, Target({}))
            if text.fact.text in ("whole", "part") and is_older(text, target.resource):
                outdated.add(passage_of(text))
            elif text.placeholder in kept_lines:
                self._note_omitted(text, kept_lines[text.placeholder])
        outdated.discard(None)
        for line in sent:
            if outdated and line.placeholder not in self._targets and passage_of(line) in outdated:
                self._note_omitted(line, [line.placeholder])

    def _note_omitted(self, text: Converted, names: Collection[str]) -> None:
        self._warn(KEPT_TEXT)
        for name in names:
            line = self._current(name)
            note = omitted_line(text, name, line) if line else None
            if note is not None and not self._is_overruled(note, {}):
                self._write(name, apply(note, line, {}).get(name, line))

    def _imply(self, holder: Statement, member: str) -> list[Converted]:
        """Applies and returns what `holder` says about `member`, if anything."""
        resource = self._current(member)
        said = implied(holder.converted, member, resource) if resource else None
        if said is None or self._is_overruled(said, {}):
            return []
        self._write(member, apply(said, resource, {}).get(member, resource))
        return [said]

    def _end_denials(self, sent: Sequence[Statement]) -> None:
        """Ends each "no known allergies" entry that a real allergy contradicts."""
        kind = "AllergyIntolerance"
        if not any(statement.converted.type == kind for statement in sent):
            return
        resources = {name: self._current(name) for name in (*self._targets, *self.writes)}
        allergies = {
            name: found for name, found in resources.items() if found["resourceType"] == kind
        }
        contradicted = allergy_lists.contradicted_categories(allergies.values())
        for name, allergy in allergies.items():
            is_contradicted = allergy_lists.denied_category(allergy) in contradicted
            if is_contradicted and allergy_lists.is_active(allergy):
                self._write(name, allergy | ENDED_DENIAL)

    def _current(self, name: str) -> Resource:
        return self.writes.get(name) or self._targets.get(name, Target({})).resource

    def _write(self, name: str, resource: Resource) -> None:
        target = self._targets.get(name)
        if target is not None and is_same_but_for_times(resource, target.resource):
            self.writes.pop(name, None)
        else:
            self.writes[name] = resource


def _undoes_refutation(target: Target, after: Resource) -> bool:
    """Returns whether `after` brings back an allergy or diagnosis that was refuted, or that staff
    have ended. A sender may report again what it has ended itself."""
    if after["resourceType"] not in ("AllergyIntolerance", "Condition"):
        return False
    old, new = statuses(target.resource), statuses(after)
    if "refuted" in old:
        return new.isdisjoint({"refuted", "entered-in-error"})
    return target.is_edit and not old.isdisjoint(NOT_CURRENT) and new.isdisjoint(NOT_CURRENT)
