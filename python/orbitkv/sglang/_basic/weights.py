"""Notices a change of the weights that no message to the scheduler has announced."""

from __future__ import annotations

from ..._client.errors import Error
from ..._identity.model_snapshot import SampleTimer, Snapshot, find_models
from ..._identity.weight_checksum import checksum


class Weights:
    """Every model in this process, because a backend has no public way to SGLang's."""

    def __init__(self) -> None:
        self.models = find_models()
        if not self.models:
            raise Error("basic mode cannot find the weights")
        self.checksum = checksum(self.models).hex()
        self._snapshot, self._timer = Snapshot(self.models, []), SampleTimer()

    def seem_changed(self) -> bool:
        """It compares samples. Call it in each step, in case a release updates them unannounced."""
        if not self._timer.is_due():
            return False
        with self._timer.sampling():
            return self._snapshot.has_other_members() or self._snapshot.has_other_samples()

    def are_original(self) -> bool:
        """It reads all of them."""
        return checksum(self.models).hex() == self.checksum
