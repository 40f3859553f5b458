"""Notices new weights and other edits of the model, which no hook of vLLM reports."""

from __future__ import annotations

import contextlib
import logging
import multiprocessing
import weakref
from collections.abc import Iterator
from typing import Any

import torch
from torch.utils.hooks import RemovableHandle

from ..._client.errors import Error
from ..._identity.code_identity import describe_code, identity_of_ranks
from ..._identity.model_edits import ModelEdits, Writer
from ..._identity.model_snapshot import SampleTimer, Snapshot, find_models
from ..._identity.weight_checksum import checksum
from ..._identity.weight_signs import versions_of


class Weights:
    """Every model in this process, because a connector has no public way to vLLM's.

    The program can free a model of its own, which counts as a change.
    """

    def __init__(self, is_built_in: bool) -> None:
        models = find_models()
        if not models:
            raise Error("basic mode cannot find the weights")
        self.code = identity_of_ranks([describe_code(models, is_built_in)], 1)
        self._models = [weakref.ref(each, self._give_up) for each in models]
        self._checksum, self._edits = checksum(models), ModelEdits(models)
        # vLLM's own processes are children. Any other can write to the model between two steps.
        self.is_exposed = multiprocessing.parent_process() is None
        self._timer = SampleTimer()
        self._is_verified = False  # Before the first transfer, the scheduler cannot see a reset.
        self._has_run = False  # Only a forward pass shows which buffers are scratch memory.
        self._has_changed_buffers = False
        self.have_changed = False  # It stays true.
        self._next_hook = RemovableHandle.next_id
        self._snapshot: Snapshot | None = None
        self._record(models)

    @property
    def are_original(self) -> bool:
        return not self.have_changed and not self._has_changed_buffers

    def suspect(self) -> None:
        """The engine has been idle, which is when programs update it."""
        self._timer.expire()

    def check(self, starts_requests: bool = False) -> None:
        """Call it in each step that starts a request or a transfer, and in all if `is_exposed`."""
        models, snapshot = _alive(self._models), self._snapshot
        if snapshot is None:
            return
        with self._giving_up_on_failure():
            if not self._is_verified or self._have_signs(models, snapshot, starts_requests):
                self._verify(models)

    def after_pass(self) -> None:
        if self._has_run or self.have_changed:
            return
        self._has_run, models = True, _alive(self._models)
        with self._giving_up_on_failure():
            self._edits.note(models, Writer.ENGINE)
            self._has_changed_buffers = False
            self.have_changed = bool(self._edits.checksum(models))
            self._record(models)

    @contextlib.contextmanager
    def _giving_up_on_failure(self) -> Iterator[None]:
        try:
            yield
        except Exception:  # A model can have layers and tensors of any kind.
            logging.getLogger("orbitkv").warning("OrbitKV cannot inspect the model", exc_info=True)
            self._give_up(None)

    def _verify(self, models: list[Any]) -> None:
        self.have_changed = checksum(models) != self._checksum
        if not self._has_run:  # vLLM's warm-up may have changed them.
            self._edits.note(models, Writer.UPDATE)
            self._has_changed_buffers = bool(self._edits.differences(models))
        elif self._edits.checksum(models):
            self.have_changed = True
        self._record(models)
        self._is_verified = True

    def _record(self, models: list[Any]) -> None:
        self._snapshot = None
        if not self.have_changed:
            constants = self._edits.constants(models).values()
            self._snapshot = Snapshot(models, [c for c in constants if torch.is_tensor(c)])

    def _give_up(self, _model: object) -> None:
        self.have_changed, self._snapshot = True, None

    def _have_signs(self, models: list[Any], snapshot: Snapshot, starts_requests: bool) -> bool:
        if snapshot.has_other_members() or (starts_requests and snapshot.lacks_counters):
            return True
        is_due = self._timer.is_due() or self.is_exposed
        # PyTorch numbers the hooks of the whole process.
        if not is_due and RemovableHandle.next_id == self._next_hook:
            return versions_of(snapshot.tensors) != snapshot.signs.versions
        self._next_hook = RemovableHandle.next_id
        with self._timer.sampling():
            return snapshot.has_other_samples() or self._edits.has_other_fields(models)


def _alive(references: list[weakref.ref[Any]]) -> list[Any]:
    return [found for each in references if (found := each()) is not None]
