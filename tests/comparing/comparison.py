"""Runs one sequence through an interface and through the reference."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace

from cluster import wait_until

from comparing import faults, intended
from comparing.adapters import AdapterLost
from comparing.calls import ON_OPEN_FILES, OUTSIDER, READING, Answer, Call
from comparing.snapshots import Snapshot, is_between, mismatch, snapshot
from comparing.stage import Stage

RECOVERY_SECONDS = 20
# Calls of which a fault may leave a part.
WRITING = frozenset({"write", "append", "write_file", "append_file", "create_file", "put_file", "copy"})
DIVISIBLE = WRITING | {"makedirs", "remove_tree"}
# fsspec makes missing folders first, and replaces a file in one step.
DIVISIBLE_IN_FSSPEC = DIVISIBLE | {"open", "touch", "move"}
WRITING_IN_FSSPEC = WRITING - {"write_file", "create_file", "put_file"}


@dataclass
class Difference(Exception):
    """Differences of one `kind` probably have one cause."""

    kind: str
    description: str


class Finished(Exception):
    """A call has done a permitted part of its work, so the reference cannot follow."""


def compare(stage: Stage, calls: Sequence[Call], after_each_call: bool = False) -> Difference | None:
    """The first difference. Trees are compared at the end, or `after_each_call`."""
    comparison = Comparison(stage, with_acls=any(call.name == "set_default_acl" for call in calls))
    try:
        difference = comparison.run(calls, after_each_call)
        if difference and stage.has_faults:
            # Its callers may never recover.
            raise difference
        comparison.clean_up()
    except AdapterLost as error:
        stage.close()
        return Difference(f"{comparison.last.name}: the adapter is lost", f"{comparison.last}: {error}")
    except Difference as error:
        stage.close()
        return error
    return difference


class Comparison:
    def __init__(self, stage: Stage, with_acls: bool) -> None:
        self.stage, self.with_acls, self.folder = stage, with_acls, stage.new_folder()
        self.local = stage.reference[OUTSIDER].root + self.folder
        # The caller and the reference's inode number of each open slot.
        self.open_files: dict[int, tuple[int, int]] = {}
        self.open_modes: dict[int, str] = {}
        # Open slots without a write, and those of them that an engine's crash may have forgotten: docs/limits.md.
        self.unwritten: set[int] = set()
        self.forgotten: set[int] = set()
        self.umasks: set[int] = set()
        self.evicted: set[int] = set()
        self.last = Call("connect")

    def run(self, calls: Sequence[Call], after_each_call: bool) -> Difference | None:
        fault = None
        try:
            for wanted in calls:
                if wanted.name == "fault":
                    fault = wanted
                elif (call := self.stage.interface.fitted(wanted)) and self._is_defined(call):
                    if call.caller == OUTSIDER or call.name == "umask":
                        self._step(call, None)
                    else:
                        self._step(call, fault)
                        fault = None
                    if after_each_call:
                        self._compare_trees(f"after {call.name}")
            self._compare_trees("at the end")
        except Difference as difference:
            return difference
        except Finished:
            pass
        return None

    def clean_up(self) -> None:
        """Leaves the adapters as the next sequence expects them."""
        self._close_all()
        for caller in self.umasks:
            self._on_both_sides(Call("umask", caller, permissions=0o022))
        if self.stage.has_faults:
            self._recover()

    def _case(self, call: Call) -> intended.Case:
        inodes = frozenset(inode for _, inode in self.open_files.values())
        return intended.Case(call, self.local, inodes, self.open_modes.get(call.slot, ""))

    def _is_defined(self, call: Call) -> bool:
        # The open that the generator has meant may have been left out, so that an earlier file has the slot.
        if call.name in ("write", "append") and (call.name == "append") != ("a" in self.open_modes.get(call.slot, "")):
            return False
        if call.name in ON_OPEN_FILES:
            return call.slot in self.open_files and self.open_files[call.slot][0] == call.caller
        # Local file systems disagree on what `chattr` means for a file that is open.
        return all(map(self._stays_inside, call.paths)) and not (call.name == "chattr" and self._case(call).is_open)

    def _stays_inside(self, path: str) -> bool:
        """Links and `..` must not lead a call out of the folder of its sequence."""
        place = self.local
        for name in path.split("/"):
            place = (
                os.path.realpath(f"{place}/{name}") if name == ".." or os.path.islink(f"{place}/{name}") else f"{place}/{name}"
            )
            if not f"{place}/".startswith(f"{self.local}/"):
                return False
        return True

    def _step(self, call: Call, fault: Call | None) -> None:
        rows = intended.rows_for(self.stage.interface.name, self._case(call)) if call.caller != OUTSIDER else []
        if not all(row.is_compared for row in rows):
            return
        if call.name == "open" and call.slot in self.open_files:
            self._close(call.slot)
        elif call.name == "umask":
            self.umasks.add(call.caller)
        self.last = call
        got = self._ask_tested(call, fault)
        self._note_use(call, got, fault)
        is_forgotten = call.name in ON_OPEN_FILES and call.slot in self.forgotten
        if call.name == "close":
            del self.open_files[call.slot]
        elif any(got.error in row.errors.split() for row in rows):
            return
        local_call = next((replace(call, name=row.instead) for row in rows if row.instead), call)
        if self.stage.has_faults and got.error and (is_forgotten or not got.means_absent) and call.caller != OUTSIDER:
            return self._follow_failure(local_call, got)
        before = self._local_tree() if got.error and any(row.may_do_less for row in rows) else None
        expected = self._ask_reference(local_call)
        if call.name == "open" and not (got.error and expected.error):
            # A failed open is closed too, which adapters refuse without harm.
            inode = 0 if expected.error else os.stat(self._case(call).path.rstrip("/")).st_ino
            self.open_files[call.slot], self.open_modes[call.slot] = (call.caller, inode), call.mode
        is_excused = got.error and expected.error and any(row.may_fail_otherwise for row in rows)
        if not is_excused or got.error == "ENOENT" and all(os.path.exists(f"{self.local}/{path}") for path in call.paths):
            self._compare_answers(call, expected, got)
        if before:
            self._compare_partial_work(call, before)

    def _note_use(self, call: Call, got: Answer, fault: Call | None) -> None:
        if call.name == "open":
            self.unwritten.add(call.slot)
            self.forgotten.discard(call.slot)
        if fault and fault.mode == "kill":
            self.forgotten |= self.unwritten
        if call.name in ("write", "append") and call.length and not got.error:
            self.unwritten.discard(call.slot)
            self.forgotten.discard(call.slot)

    def _ask_tested(self, call: Call, fault: Call | None) -> Answer:
        adapter = self.stage.tested[call.caller]
        if not fault:
            return adapter.ask(call, self.folder)
        faults.inject(self.stage.engine, fault, adapter, lambda: adapter.send(call, self.folder))
        answer = adapter.receive()
        if fault.mode == "evict":
            self.evicted = {0, 1}
        wait_until("the outsider works", self._outsider_can_change, RECOVERY_SECONDS)
        return answer

    def _outsider_can_change(self) -> bool:
        """An evicted mount may still answer lookups from its cache."""
        try:
            os.utime(self.stage.tested[OUTSIDER].root)
        except OSError:
            return False
        return True

    def _ask_reference(self, call: Call) -> Answer:
        return self.stage.reference[call.caller].ask(call, self.folder)

    def _on_both_sides(self, call: Call) -> None:
        self.stage.tested[call.caller].ask(call, self.folder)
        self._ask_reference(call)

    def _close(self, slot: int) -> None:
        self._on_both_sides(Call("close", self.open_files.pop(slot)[0], slot))

    def _close_all(self) -> None:
        for slot in list(self.open_files):
            self._close(slot)

    def _compare_answers(self, call: Call, expected: Answer, got: Answer) -> None:
        if got.meaning(call) != expected.meaning(call):
            kind = f"{call.name}: {got.error or 'success'} instead of {expected.error or 'success'}"
            if not got.error and not expected.error:
                kind = f"{call.name}: another result"
            message = f" ({got.payload.decode(errors='replace')[:200]})" if got.error and got.payload else ""
            raise Difference(kind, f"{call} gives {got.meaning(call)}{message} instead of {expected.meaning(call)}")

    def _local_tree(self) -> Snapshot:
        return snapshot(self.local, self.with_acls)

    def _tested_tree(self) -> Snapshot:
        try:
            return snapshot(self.stage.tested[OUTSIDER].root + self.folder, self.with_acls)
        except OSError as error:
            raise Difference(f"a mount cannot read the tree: {error.strerror}", ascii(error)) from None

    def _compare_trees(self, when: str) -> None:
        if found := mismatch(self._local_tree(), self._tested_tree()):
            raise Difference(f"{when}: {found[0]}", found[1])

    def _compare_partial_work(self, call: Call, before: Snapshot) -> None:
        after = self._local_tree()
        # fsspec's local file system ends a removal at its first error, so the order of its listing decides what stays.
        is_unordered = call.name == "remove_tree" and self.stage.interface.is_fsspec
        if after == before and not is_unordered:
            return
        if not (differing := mismatch(after, found := self._tested_tree())):
            return
        if not is_between(before, {} if is_unordered else after, found, tears_files=False):
            raise Difference(f"after a refused {call.name}: {differing[0]}", differing[1])
        raise Finished

    def _follow_failure(self, call: Call, got: Answer) -> None:
        """A call that failed during faults may or may not have happened. The tree tells whether the reference has to make it."""
        if call.name == "close":
            self._ask_reference(call)
        # No tree shows what a failed write has done to a removed file.
        if call.name in ON_OPEN_FILES - READING:
            self.stage.tested[call.caller].ask(Call("close", slot=call.slot))
        self._recover()
        if call.name not in READING and call.name != "close":
            self._follow_change(call, got)
        if self.evicted or call.name in ON_OPEN_FILES - READING:
            self._close_all()
        self.evicted = set()

    def _follow_change(self, call: Call, got: Answer) -> None:
        before, found = self._local_tree(), self._tested_tree()
        if found == before:
            return
        self._ask_reference(call)
        if call.name == "open":
            self._ask_reference(Call("close", call.caller, call.slot))
        after = self._local_tree()
        if not (differing := mismatch(after, found)):
            return
        divisible, writing = (DIVISIBLE_IN_FSSPEC, WRITING_IN_FSSPEC) if self.stage.interface.is_fsspec else (DIVISIBLE, WRITING)
        # The reference's call may be a substitute.
        if self.last.name in divisible and is_between(before, after, found, self.last.name in writing):
            raise Finished
        raise Difference(f"after a failed {call.name}: {differing[0]}", f"{call} gives {got.error}, and then {differing[1]}")

    def _recover(self) -> None:
        """Waits until both callers work again. Only handles that an administrator has evicted are opened again for that."""
        for caller in (0, 1):
            if caller in self.evicted and self.stage.interface.way == "handle":
                self._await(caller, Call("connect"))
            self._await(caller)

    def _await(self, caller: int, call: Call | None = None) -> None:
        # A mount may answer a listing from its cache. A name that is new to it takes a request.
        answers: list[Answer] = []

        def works() -> bool:
            answers.append(self.stage.tested[caller].ask(call or Call("list", path=f"probe-{os.urandom(8).hex()}"), self.folder))
            return answers[-1].error == ("" if call else "ENOENT")

        try:
            wait_until("the caller works", works, RECOVERY_SECONDS)
        except TimeoutError:
            kind = f"no recovery{' after an eviction' * bool(self.evicted)}: {answers[-1].error}"
            raise Difference(kind, f"caller {caller} still gets {answers[-1]} after {RECOVERY_SECONDS} s") from None
