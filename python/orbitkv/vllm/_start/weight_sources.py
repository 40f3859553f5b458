"""Identifies a model's weights by what vLLM's loader has read, or else by what is in memory.

Loaders take different files from one folder, so each but the default one is part of the identity.
So is a checkpoint other than the one that vLLM would choose.

A checksum of the memory depends on how the weights are divided and packed, so files allow more
sharing. An engine with a fingerprint spares itself their hash wherever that loses nothing.
"""

from __future__ import annotations

import enum
import functools
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from ..._adapter.options import Options
from ..._client.errors import Error
from ..._identity.checkpoints import other_checkpoint
from ..._identity.file_changes import hold_folder
from ..._identity.label import Label
from ..._identity.model import (
    digest,
    digest_of_files,
    identify_weights,
    model_digest,
    model_folder,
    unused_files,
)
from ..._portable.format import EXACT
from .._common.hubs import from_modelscope
from .settings import has_draft_layers

if TYPE_CHECKING:
    from .._internals.engine import Engine, LoadedWeights, Repository

_PLAIN_FORMATS = ("auto", "hf", "safetensors", "fastsafetensors", "instanttensor", "mistral", "pt")
# With other methods, vLLM's kernels can keep weights or scales outside the model's parameters.
_QUANTIZATIONS_IN_PARAMETERS = (None, "fp8")


class Loader(enum.Enum):
    """What it reads. The values are part of identities."""

    DEFAULT = "default"  # one checkpoint in the model's folder
    STREAMER = "runai_streamer"  # every safetensors file there, whatever the index says
    SHARDED = "sharded_state"  # for each rank, the files there that match a pattern
    TENSORIZER = "tensorizer"  # a named file for each rank
    OTHER = "other"  # a bucket, another process, or files that we do not know


class WeightSource(NamedTuple):
    config: Any  # the VllmConfig
    model: Any  # the ModelConfig of the target or of the draft
    load: Any  # its LoadConfig
    repositories: Sequence[Repository] = ()  # that the default loader has read besides

    @property
    def loader(self) -> Loader:
        name = self.load.load_format
        if self.model.model_weights:  # a bucket; the model's folder has only its configuration
            return Loader.OTHER
        if name in _PLAIN_FORMATS:
            return Loader.DEFAULT
        if name == "runai_streamer":
            return Loader.STREAMER
        is_sharded = name in ("sharded_state", "runai_streamer_sharded")
        # Another pattern could match files that the folder's digest leaves out.
        if is_sharded and re.fullmatch(r"([^/]*\.safetensors)?", self._pattern()):
            return Loader.SHARDED
        if name == "tensorizer" and "://" not in self._tensorizer_uri():
            return Loader.TENSORIZER
        return Loader.OTHER

    def identify(self, options: Options, engine: Engine | None, label: Label | None = None) -> str:
        ways = [functools.partial(self._in_memory, engine)]
        if self.uses_files(options, engine):
            ways.insert(0, functools.partial(self._in_files, options, label))
        return identify_weights(self._name(), options.model_fingerprint, *ways)

    def uses_files(self, options: Options, engine: Engine | None) -> bool:
        if self.loader is Loader.OTHER:
            return False
        if not options.model_fingerprint or engine is None or options.share != EXACT:
            return True
        if self._is_quantized() or self._has_unseen_experts():
            return True
        return self._gap_in(engine.loaded_weights(False, False)) is not None

    def other_checkpoint(self) -> list[str]:
        """The files that the default loader has read, unless "auto" reads the same."""
        if self.loader is not Loader.DEFAULT:
            return []
        try:
            folder = self._folder()
        except (OSError, ValueError):
            return []  # Then the files do not identify the weights.
        return other_checkpoint(folder, self.load.load_format, "auto")

    def _name(self) -> str:
        return str(self.model.model_weights or self.model.model)

    # Files.

    def _in_files(self, options: Options, label: Label | None) -> str:
        after_ns = configured_ns(self.config)
        if after_ns is None:
            raise Error("VllmConfig.instance_id does not say when vLLM loaded the files")
        if self.loader is Loader.TENSORIZER:
            return self._with_loader(digest_of_files(self._tensorizer_files(), after_ns, label))
        name, checkpoint = self._local_name(), self.other_checkpoint()
        revision, originals = self.model.revision, options.share == EXACT
        contents = model_digest(name, revision, self.load.download_dir, after_ns, originals, label)
        others = [
            self._identify_repository(each, after_ns, originals)
            for each in self._other_repositories()
        ]
        if checkpoint or others:
            return digest([contents, checkpoint, others])
        return self._with_loader(contents)

    def _local_name(self) -> str:
        """A folder, or a model in the Hugging Face cache."""
        name, revision = self._name(), self.model.revision
        if self.loader is Loader.DEFAULT:  # The other loaders do not know ModelScope.
            return from_modelscope(name, revision) or name
        if self.loader is Loader.STREAMER:
            folder = model_folder(name, revision, self.load.download_dir)
            # Of two tensors with one name, the one that arrives last would count.
            if others := set(folder.glob("*.safetensors")).intersection(unused_files(folder)):
                raise Error(f"runai_streamer also loads {min(others)}, which is not in the index")
        return name

    def _folder(self) -> Path:
        return model_folder(self._local_name(), self.model.revision, self.load.download_dir)

    def _other_repositories(self) -> list[Repository]:
        """The digest of the model's own covers its subfolders."""
        if self.loader is not Loader.DEFAULT:
            return []
        own = self.model.model, self.model.revision
        return [each for each in self.repositories if (each.name, each.revision) != own]

    def _identify_repository(
        self, repository: Repository, after_ns: int, originals: bool
    ) -> list[object]:
        name, revision, subfolder, prefix = repository
        name, downloads = from_modelscope(name, revision) or name, self.load.download_dir
        folder = model_folder(name, revision, downloads) / subfolder
        checkpoint = other_checkpoint(folder, self.load.load_format, "auto")
        contents = model_digest(name, revision, downloads, after_ns, originals)
        return [prefix, subfolder, contents, checkpoint]

    def _with_loader(self, contents: str) -> str:
        loader, parallel = self.loader, self.config.parallel_config
        if loader is Loader.DEFAULT:
            return contents
        if loader is Loader.STREAMER:
            return digest([loader.value, contents])
        ranks = [parallel.tensor_parallel_size, parallel.pipeline_parallel_size]
        pattern = self._pattern() if loader is Loader.SHARDED else ""
        return digest([loader.value, contents, ranks, pattern, self._experts()])

    def _experts(self) -> list[object]:
        """These flags decide which experts a rank takes its tensors for."""
        if not self.model.is_moe:
            return []
        parallel = self.config.parallel_config
        placement = parallel.expert_placement_strategy
        return [parallel.enable_expert_parallel, placement, parallel.data_parallel_size]

    def _pattern(self) -> str:
        return str((self.load.model_loader_extra_config or {}).get("pattern") or "")

    def _tensorizer_uri(self) -> str:
        extra = self.load.model_loader_extra_config
        given = extra["tensorizer_config"] if isinstance(extra, dict) else vars(extra)
        return str(given.get("tensorizer_uri") or f"{given.get('tensorizer_dir')}/model.tensors")

    def _tensorizer_files(self) -> list[Path]:
        uri, ranks = self._tensorizer_uri(), self.config.parallel_config.tensor_parallel_size
        if ranks > 1 and "%" in uri:
            return [Path(uri % rank) for rank in range(ranks)]
        return [Path(uri)]

    # Memory.

    def _in_memory(self, engine: Engine | None) -> str:
        if engine is None:
            raise Error("a checksum in memory needs vLLM's EngineCore")
        is_collective = self._has_unseen_experts()
        # The data-parallel ranks wait for each other, so only their common flags may lead here.
        if is_collective and (
            self.loader is not Loader.OTHER or self.config.parallel_config.enable_elastic_ep
        ):
            raise Error("a checksum in memory would miss the experts of other data-parallel ranks")
        ranks = engine.loaded_weights(self._is_quantized(), is_collective)
        if gap := self._gap_in(ranks):
            raise Error(f"a checksum in memory may miss {gap}")
        return digest([Loader.OTHER.value, [rank.checksum for rank in ranks], self._experts()])

    def _gap_in(self, ranks: Sequence[LoadedWeights]) -> str | None:
        if getattr(self.config, "engram_config", None) is not None:
            return "Engram tables"
        for rank in ranks:
            if rank.hidden is not None:
                return repr(rank.hidden)
        if len(weight_sources(self.config)) > 1 and not any(rank.has_draft for rank in ranks):
            return "the draft model"
        return None

    def _is_quantized(self) -> bool:
        """The target's identity may stand for its draft too."""
        methods = (source.model.quantization for source in weight_sources(self.config))
        return any(method not in _QUANTIZATIONS_IN_PARAMETERS for method in methods)

    def _has_unseen_experts(self) -> bool:
        has_experts = any(source.model.is_moe for source in weight_sources(self.config))
        return has_experts and self.config.parallel_config.data_parallel_size > 1


def weight_sources(vllm_config: Any, repositories: Sequence[Repository] = ()) -> list[WeightSource]:
    """The target's, and then the draft's if there is one."""
    target = WeightSource(
        vllm_config, vllm_config.model_config, vllm_config.load_config, repositories
    )
    speculation = vllm_config.speculative_config
    if not has_draft_layers(vllm_config):
        return [target]
    model, load = speculation.draft_model_config, speculation.draft_load_config
    return [target, WeightSource(vllm_config, model or target.model, load or target.load)]


def hold_folders(vllm_config: Any) -> None:
    """Call it before vLLM loads the models."""
    if after_ns := configured_ns(vllm_config):
        for source in weight_sources(vllm_config):
            hold_folder(source.model.model, after_ns)


def is_built_in(vllm_config: Any) -> bool:
    """Whether vLLM runs neither the target nor the draft through transformers."""
    return not any(each.model.using_transformers_backend() for each in weight_sources(vllm_config))


def has_separate_draft(vllm_config: Any) -> bool:
    """An MTP head is in the target's files, so the target's identity describes it."""
    target, *drafts = weight_sources(vllm_config)
    if not drafts:
        return False
    if drafts[0].model.model != target.model.model:
        return True
    for name in ("revision", "quantization"):
        if getattr(vllm_config.speculative_config, name) not in (None, getattr(target.model, name)):
            return True
    if target.loader is Loader.DEFAULT:
        return False  # Stored blocks have identities without the draft's loader.
    return drafts[0].load is not target.load


def configured_ns(vllm_config: Any) -> int | None:
    """When vLLM completed its configuration, which is before it loaded any weights."""
    if nanoseconds := re.match(r"\d{19}", vllm_config.instance_id):
        return int(nanoseconds.group())
    return None
